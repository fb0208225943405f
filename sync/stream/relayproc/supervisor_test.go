package relayproc

import (
	"log/slog"
	"net/netip"
	"os"
	"strings"
	"testing"

	"headgate/gateway/model"
	"headgate/gateway/snapshot"
	"headgate/sync/stream/relay"
)

// The stream process is not running, so sending the table fails. After the tolerated number of failures, the Supervisor must report the
// stream in the namespace "shop" as not served, and the stream in "greedy" as over its quota. It must store the table all the same.
func TestReportsProblemsWhenStreamProcessIsDown(t *testing.T) {
	dir := t.TempDir()
	config := Config{Dir: dir, File: dir + "/streams.json", Log: slog.New(slog.DiscardHandler)}
	// Each allowed client network counts as one entry against the namespace's quota of maxEntries. The stream itself counts too, so a
	// stream with maxEntries networks exceeds the quota.
	stream := func(namespace string, networkCount int) relay.Stream {
		return relay.Stream{
			Key:     relay.Key{Kind: "Service", Namespace: namespace, Name: "db", Transport: model.TCP},
			Sources: make([]netip.Prefix, networkCount),
		}
	}
	snap := &snapshot.Snapshot{
		Services: []*snapshot.Service{{Namespace: "shop", Name: "db", UID: "u"}},
	}
	supervisor := New(config)
	supervisor.desired = newDesiredTable(relay.Table{Streams: []relay.Stream{stream("greedy", maxEntries), stream("shop", 0)}})
	for range toleratedFailures {
		supervisor.syncOnce(t.Context())
	}
	if got := supervisor.Problems(snap); len(got) > 0 {
		t.Errorf("problems were reported while the process may still be restarting: %v", got)
	}
	supervisor.syncOnce(t.Context())
	<-supervisor.Changed()
	// Only the Service in "shop" is in the snapshot, so the problem of "greedy" has no UID.
	messagesByUID := map[string]string{}
	for _, p := range supervisor.Problems(snap) {
		messagesByUID[p.Object.UID] = p.Message
	}
	if message := messagesByUID["u"]; !strings.Contains(message, "does not answer") {
		t.Errorf("the problem of shop is %q, want it to say that the process does not answer", message)
	}
	if message := messagesByUID[""]; !strings.Contains(message, "namespace greedy have too many") {
		t.Errorf("the problem of greedy is %q, want it to report the exceeded quota", message)
	}

	// A new Supervisor loads the stored table, as it does after a restart of the daemon.
	stored := New(config).desired
	if stored.hash != supervisor.desired.hash {
		t.Errorf("the stored table differs from the desired table: %s", stored.encoded)
	}
	// The stream of "greedy" was dropped, so Streams[0] is the stream of "shop". Its empty list of networks allows no client, whereas nil
	// would allow every client.
	if stored.Streams[0].Sources == nil {
		t.Errorf("an empty list of client networks became nil: %s", stored.encoded)
	}

	// A configuration without any streams removes the file and ends the problems.
	supervisor.Apply(t.Context(), &model.Model{})
	supervisor.syncOnce(t.Context())
	if _, err := os.Stat(config.File); err == nil {
		t.Error("without streams, the file remains")
	}
	if got := supervisor.Problems(snap); len(got) > 0 {
		t.Errorf("without streams, problems remain: %v", got)
	}
}
