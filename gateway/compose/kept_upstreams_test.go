package compose

import (
	"testing"

	"headgate/gateway/model"
)

func TestKeptUpstreamsAreBuiltWithoutARoute(t *testing.T) {
	b := New(Options{Sources: ourIngresses()})
	s := snapshotWithHealthCheck()
	s.Ingresses = nil
	b.KeepUpstreams([]model.UpstreamID{"n/s/80#0a1b2c", "n/s/80#tcp4", "n/deleted/80", "/login.example/443#url", "junk"})
	m := b.Build(s, testNow).Model
	for id, peers := range map[model.UpstreamID]int{"n/s/80": 3, "n/s/80#tcp4": 3, "n/deleted/80": 0} {
		if u := m.UpstreamNamed(id); u.ID != id || len(u.Peers) != peers {
			t.Errorf("%s: got %q with %d peers, want %d", id, u.ID, len(u.Peers), peers)
		}
	}
	if m.Upstreams.Len() != 3 {
		t.Errorf("%d upstreams, want 3", m.Upstreams.Len())
	}
	b.KeepUpstreams(nil)
	if r := b.Build(s, testNow); r.Model.Upstreams.Len() != 0 || len(r.Problems) != 0 {
		t.Errorf("%d upstreams and the problems %v remain", r.Model.Upstreams.Len(), r.Problems)
	}
}
