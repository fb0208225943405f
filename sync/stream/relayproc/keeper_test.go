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
func TestWithoutTheProcess(t *testing.T) {
	dir := t.TempDir()
	c := Config{Dir: dir, File: dir + "/streams.json", Log: slog.New(slog.DiscardHandler)}
	stream := func(namespace string, sources int) relay.Stream {
		return relay.Stream{Key: relay.Key{Kind: "Service", Namespace: namespace, Name: "db", Transport: model.TCP}, Sources: make([]netip.Prefix, sources)}
	}
	s := &snapshot.Snapshot{Services: []*snapshot.Service{{Meta: snapshot.Meta{Key: snapshot.Key{Namespace: "shop", Name: "db"}, UID: "u"}}}}
	k := New(c)
	k.want = desire(relay.Table{Streams: []relay.Stream{stream("greedy", maxEntries), stream("shop", 0)}})
	for range toleratedFailures {
		k.look(t.Context())
	}
	if got := k.Problems(s); len(got) > 0 {
		t.Errorf("problems were reported while the process may still be restarting: %v", got)
	}
	k.look(t.Context())
	<-k.Changed()
	// Only the Service in "shop" is in the snapshot, so the problem of "greedy" has no UID.
	byUID := map[string]string{}
	for _, p := range k.Problems(s) {
		byUID[p.Object.UID] = p.Message
	}
	if !strings.Contains(byUID["u"], "does not answer") || !strings.Contains(byUID[""], "namespace greedy have too many") {
		t.Errorf("problems: %v", byUID)
	}
	if stored := New(c).want; stored.hash != k.want.hash || stored.Streams[0].Sources == nil {
		t.Errorf("the next daemon reads %s", stored.encoded)
	}

	k.Apply(t.Context(), &model.Model{})
	k.look(t.Context())
	if _, err := os.Stat(c.File); err == nil || len(k.Problems(s)) > 0 {
		t.Errorf("without streams, the file or problems remain: %v", k.Problems(s))
	}
}
