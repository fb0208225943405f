package symptoms_test

import (
	"testing"
	"time"

	"headgate/gateway/model"
	"headgate/gateway/snapshot"
	"headgate/internal/sorted"
	"headgate/ops/symptoms"
)

func TestOnlyAServiceWhosePodsStayUnreadyIsReported(t *testing.T) {
	for name, c := range map[string]struct {
		slices [][]snapshot.Endpoint
		peers  []model.Peer
		want   int
	}{
		"no pod is ready":             {slices: [][]snapshot.Endpoint{{{}, {}}, {{}}}, want: 1},
		"scaled to zero":              {slices: [][]snapshot.Endpoint{{}}},
		"being scaled to zero":        {slices: [][]snapshot.Endpoint{{{Terminating: true}}}},
		"a ready pod in one slice":    {slices: [][]snapshot.Endpoint{{{}}, {{Ready: true}}, {{}}}},
		"another cluster has the pod": {slices: [][]snapshot.Endpoint{{{}}}, peers: []model.Peer{{}}},
	} {
		objects := &snapshot.Snapshot{}
		for i, endpoints := range c.slices {
			slice := &snapshot.EndpointSlice{Service: snapshot.Key{Namespace: "shop", Name: "web"}, Endpoints: endpoints}
			slice.Key = snapshot.Key{Namespace: "shop", Name: string(rune('a' + i))}
			objects.EndpointSlices = objects.EndpointSlices.With(slice)
		}
		m := &model.Model{Upstreams: sorted.Of(
			&model.Upstream{ID: "shop/web/80", Peers: c.peers}, &model.Upstream{ID: "shop/web/443", Peers: c.peers},
		)}
		var restarted, unready symptoms.UnreadyServices
		start := time.Now()
		restarted.Observe(start, m, objects)
		if got := restarted.Conditions(start); len(got) != c.want {
			t.Errorf("%s: got %v right after a restart, want %d conditions", name, got, c.want)
		}
		unready.Observe(start, &model.Model{}, &snapshot.Snapshot{})
		unready.Observe(start, m, objects)
		almost := start.Add(symptoms.UnreadyGracePeriod - time.Second)
		unready.Observe(almost, m, objects)
		if got := unready.Conditions(almost); len(got) > 0 {
			t.Errorf("%s: got %v within the grace period", name, got)
		}
		if got := unready.Conditions(almost.Add(time.Second)); len(got) != c.want {
			t.Errorf("%s: got %v, want %d conditions", name, got, c.want)
		}
		unready.Observe(almost, &model.Model{}, objects)
		if got := unready.Conditions(almost.Add(time.Hour)); len(got) > 0 {
			t.Errorf("%s: got %v for a Service that no route uses", name, got)
		}
	}
}
