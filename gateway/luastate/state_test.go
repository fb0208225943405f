package luastate

import (
	"fmt"
	"maps"
	"reflect"
	"slices"
	"testing"

	"headgate/gateway/model"
	"headgate/test/kit/seed"
)

// A state of several runs answers as its plain list would, and a changed upstream makes one new run.
func TestStatesShareTheRunsThatStay(t *testing.T) {
	random := seed.Rand(t)
	m := &model.Model{}
	for i := range 3*runLength + 7 {
		m.Upstreams = m.Upstreams.With(&model.Upstream{ID: model.UpstreamID(fmt.Sprintf("u%04d", i))})
	}
	e := NewEncoder()
	last := e.Encode(m)
	for turn := range 40 {
		before := last.Objects()
		id := m.Upstreams.Slice()[random.IntN(m.Upstreams.Len())].ID
		pointer, wantRuns := "upstream/"+string(id), 1
		if turn%5 == 0 {
			m.Upstreams, wantRuns = m.Upstreams.Without(id.SortKey()), len(last.runs)
		} else {
			m.Upstreams = m.Upstreams.With(&model.Upstream{ID: id, Peers: []model.Peer{peerOf(fmt.Sprintf("10.0.0.%d:80", turn), 1)}})
		}
		next := e.Encode(m)
		if !reflect.DeepEqual(next, NewEncoder().Encode(m)) || !slices.Equal(before, last.Objects()) {
			t.Fatalf("turn %d: the state differs from a fresh one, or the last one has changed", turn)
		}
		if made := slices.DeleteFunc(slices.Clone(next.runs), func(r *run) bool { return slices.Contains(last.runs, r) }); len(made) > wantRuns {
			t.Errorf("turn %d: %d new runs, want at most %d", turn, len(made), wantRuns)
		}
		var changed []replacement
		last.EachChange(next, func(old, next *Object) { changed = append(changed, replacement{old, next}) })
		if want := []replacement{{last.Find(pointer), next.Find(pointer)}}; !slices.Equal(changed, want) {
			t.Errorf("turn %d: the changes are %v, want %v", turn, changed, want)
		}
		got := map[string]struct{}{}
		for _, o := range before {
			got[o.Hash] = struct{}{}
		}
		want := maps.Clone(got)
		for _, o := range next.Objects() {
			delete(want, o.Hash)
		}
		if next.RemoveNamed(got); !maps.Equal(got, want) {
			t.Errorf("turn %d: no object names %v, want %v", turn, got, want)
		}
		last = next
	}
}
