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
	if !strings.Contains(byUID["u"], "does not answer") || !strings.Contains(byUID[""], "namespace greedy have too many") {
		t.Errorf("problems: %v", byUID)
	}
	if stored := New(config).desired; stored.hash != supervisor.desired.hash || stored.Streams[0].Sources == nil {
		t.Errorf("the next daemon reads %s", stored.encoded)
	}

	supervisor.Apply(t.Context(), &model.Model{})
	supervisor.syncOnce(t.Context())
	if _, err := os.Stat(config.File); err == nil || len(supervisor.Problems(snap)) > 0 {
		t.Errorf("without streams, the file or problems remain: %v", supervisor.Problems(snap))
	}
}
