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

// No stream process is running in this test. After the tolerated number of failed syncs, the stream in "shop" is reported as not
// served, and the stream in "greedy" as over its quota. The table is stored all the same. An empty model then clears the file and the
// problems.
func TestReportsProblemsWhenStreamProcessIsDown(t *testing.T) {
	dir := t.TempDir()
	config := Config{Dir: dir, File: dir + "/streams.json", Log: slog.New(slog.DiscardHandler)}
	stream := func(namespace string, sources int) relay.Stream {
		return relay.Stream{
			Key: relay.Key{Kind: "Service", Namespace: namespace, Name: "db", Transport: model.TCP}, Sources: make([]netip.Prefix, sources),
		}
	}
	snap := &snapshot.Snapshot{
		Services: []*snapshot.Service{{Meta: snapshot.Meta{Key: snapshot.Key{Namespace: "shop", Name: "db"}, UID: "u"}}},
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
	byUID := map[string]string{}
	for _, p := range supervisor.Problems(snap) {
		byUID[p.Object.UID] = p.Message
	}
	if message := byUID["u"]; !strings.Contains(message, "does not answer") {
		t.Errorf("the problem of shop is %q, want it to say that the process does not answer", message)
	}
	if message := byUID[""]; !strings.Contains(message, "namespace greedy have too many") {
		t.Errorf("the problem of greedy is %q, want it to report the exceeded quota", message)
	}

	// A new Supervisor loads the stored table, as it does after a restart of the daemon.
	stored := New(config).desired
	if stored.hash != supervisor.desired.hash {
		t.Errorf("the stored table differs from the desired table: %s", stored.encoded)
	}
	if stored.Streams[0].Sources == nil {
		t.Errorf("an empty list of client networks became nil: %s", stored.encoded)
	}

	supervisor.Apply(t.Context(), &model.Model{})
	supervisor.syncOnce(t.Context())
	if _, err := os.Stat(config.File); err == nil {
		t.Error("without streams, the file remains")
	}
	if got := supervisor.Problems(snap); len(got) > 0 {
		t.Errorf("without streams, problems remain: %v", got)
	}
}
