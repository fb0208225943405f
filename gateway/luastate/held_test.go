package luastate

import (
	"os"
	"slices"
	"testing"

	"github.com/google/go-cmp/cmp"

	"headgate/gateway/model"
	"headgate/internal/sorted"
)

// The test encodes a small model, and counts its contents from the encoded objects alone. The routes come from the Ingresses d/a and d/b.
func TestSum(t *testing.T) {
	draining := peerOf("10.0.0.2:80", 1)
	draining.Draining = true
	other := route(model.PathExact, "/b")
	other.Source.Name = "b"
	state := NewEncoder().Encode(&model.Model{
		Hosts: []*model.Host{
			{Name: "", Routes: []*model.Route{route(model.PathPrefix, "/")}},
			{Name: "a.test", Routes: []*model.Route{other, route(model.PathPrefix, "/")}},
		},
		Upstreams: sorted.Of(&model.Upstream{ID: "d/a/80", Peers: []model.Peer{peerOf("10.0.0.1:80", 1), draining}}),
	})
	pointers, bodies := map[string]string{}, map[string][]byte{}
	for _, o := range state.Objects() {
		pointers[o.Pointer], bodies[o.Hash] = o.Hash, o.Body
	}
	read := func(hash string) ([]byte, error) {
		if body, known := bodies[hash]; known {
			return body, nil
		}
		return nil, os.ErrNotExist
	}
	want := Held{Hosts: 2, Routes: 3, Upstreams: 1, Peers: 2, Ingresses: []Owner{{"d", "a"}, {"d", "b"}}}
	got, err := Sum(pointers, read)
	if diff := cmp.Diff(want, got); diff != "" || err != nil {
		t.Errorf("%v (-want +got):\n%s", err, diff)
	}
	// If a host's JSON is missing, Summarize returns an error, but still counts everything else.
	delete(bodies, pointers["host/a.test"])
	got, err = Sum(pointers, read)
	if err == nil || got.Hosts != 2 || !slices.Equal(got.Ingresses, []Owner{{"d", "a"}}) {
		t.Errorf("without a body: %+v, %v", got, err)
	}
}
