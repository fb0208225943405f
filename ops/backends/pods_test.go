package backends_test

import (
	"context"
	"errors"
	"net/netip"
	"slices"
	"testing"

	"headgate/gateway/compose"
	"headgate/gateway/model"
	"headgate/gateway/reach"
	"headgate/gateway/snapshot"
	"headgate/internal/health"
	"headgate/internal/sorted"
	"headgate/ops/backends"
	"headgate/sync/nginx/luapush"
)

type ejectingProxy struct{}

func (ejectingProxy) View(context.Context, string) (luapush.UpstreamPeers, error) {
	return luapush.UpstreamPeers{Peers: []luapush.PeerView{{Address: "10.0.0.2:80", EjectedMs: 4000}}}, nil
}

func (ejectingProxy) Overview(context.Context) (luapush.Overview, error) {
	return luapush.Overview{}, errors.New("away")
}

func nonePassing(model.UpstreamID) map[string]bool { return nil }

// The pods get the addresses 10.0.0.1 and up, and only the first three are endpoints of the upstream. The pod "failing" has the address
// that ejectingProxy has ejected. "sick" fails its health check. "far" is ready, but the proxy does not connect to it. "starting" is not
// ready. Every state but "up" must come with a reason, and the pods in the worst state must be listed first.
func TestPodsHaveStateAndReason(t *testing.T) {
	upstream := &model.Upstream{ID: "shop/web/80"}
	backend := &reach.Backend{BackendSettings: reach.BackendSettings{Upstream: upstream.ID}}
	slice := &snapshot.EndpointSlice{Service: snapshot.Key{Namespace: "shop", Name: "web"}}
	const peerCount = 3
	// "well" has two addresses, and must be listed once.
	for i, pod := range []string{"well", "failing", "sick", "far", "starting", "well"} {
		address := netip.AddrPortFrom(netip.AddrFrom4([4]byte{10, 0, 0, byte(i + 1)}), 80)
		slice.Endpoints = append(slice.Endpoints, snapshot.Endpoint{Addresses: []netip.Addr{address.Addr()}, Pod: pod, Ready: pod != "starting"})
		backend.Endpoints = append(backend.Endpoints, reach.Endpoint{Address: address})
		if i < peerCount {
			upstream.Peers = append(upstream.Peers, model.Peer{Address: address, Down: pod == "sick"})
		}
	}
	built := &compose.Result{Model: &model.Model{Upstreams: sorted.Of(upstream)}, Backends: sorted.Of(backend)}
	objects := &snapshot.Snapshot{EndpointSlices: sorted.Of(slice)}
	_, pods, err := backends.Pods(t.Context(), ejectingProxy{}, nonePassing, built, objects, "shop/web")
	var got []string
	for _, p := range pods {
		got = append(got, p.Name+" "+string(p.State))
		hasReason := p.Why != ""
		wantReason := p.State != backends.Up
		if hasReason != wantReason {
			t.Errorf("exactly the pods that are not up must have a reason: %+v", p)
		}
	}
	want := []string{"sick down", "failing ejected", "far unused", "starting not ready", "well up"}
	if err != nil || !slices.Equal(got, want) {
		t.Errorf("%q, %v; want %q", got, err, want)
	}
}

func TestAHealthCheckIsEvidenceOnlyOnceItHasSucceeded(t *testing.T) {
	address := netip.MustParseAddrPort("10.0.0.1:80")
	upstream := &model.Upstream{ID: "shop/web/80", Peers: []model.Peer{{Address: address}}, Check: &model.HealthCheck{}}
	built := &compose.Result{Model: &model.Model{Upstreams: sorted.Of(upstream)}}
	for passes, want := range map[bool]health.Tone{false: health.Neutral, true: health.Good} {
		passing := func(model.UpstreamID) map[string]bool { return map[string]bool{address.String(): passes} }
		_, pods, err := backends.Pods(t.Context(), ejectingProxy{}, passing, built, nil, "shop/web")
		if err != nil || pods[0].Verdict.Tone != want {
			t.Errorf("the check passes: %v; got %+v, %v; want %s", passes, pods, err, want)
		}
	}
}

// Upstream "c" has no endpoints, one of the two endpoints of "b" is down, and "a" is healthy.
func TestWorstUpstreamsComeFirstEvenIfProxyIsDown(t *testing.T) {
	got := backends.ListWorstFirst(t.Context(), ejectingProxy{}, []*model.Upstream{
		{ID: "a", Peers: []model.Peer{{}}}, {ID: "b", Peers: []model.Peer{{}, {Down: true}}}, {ID: "c"},
	})
	if len(got) != 3 || got[0].Upstream != "c" || got[1].Upstream != "b" {
		t.Errorf("got %+v, want the order c, b, a", got)
	}
}

// The clusters blue and green both have a pod at 10.0.0.1. The proxy connects to blue's pod directly, and reaches green's through a
// NodePort, which is listed without a pod name. The two pods must not be confused. Green's pod itself has the state "indirect".
func TestPodsOfClustersWithTheSameAddress(t *testing.T) {
	sharedAddress := netip.MustParseAddrPort("10.0.0.1:80")
	upstream := &model.Upstream{
		ID: "shop/web/80", Peers: []model.Peer{{Address: sharedAddress}, {Address: netip.MustParseAddrPort("192.0.2.1:30080"), Cluster: 1}},
		Clusters: &model.Clusters{Shares: []model.ClusterShare{{Name: "blue", Weight: 3}, {Name: "green", Weight: 1}}},
	}
	built := &compose.Result{Model: &model.Model{Upstreams: sorted.Of(upstream)}}
	withPod := func(clusterName, podName string) *snapshot.Snapshot {
		settings := reach.BackendSettings{Upstream: upstream.ID, Cluster: clusterName}
		built.Backends = built.Backends.With(&reach.Backend{BackendSettings: settings, Endpoints: []reach.Endpoint{{Address: sharedAddress}}})
		return &snapshot.Snapshot{EndpointSlices: sorted.Of(&snapshot.EndpointSlice{
			Service:   snapshot.Key{Namespace: "shop", Name: "web"},
			Endpoints: []snapshot.Endpoint{{Addresses: []netip.Addr{sharedAddress.Addr()}, Pod: podName, Ready: true}},
		})}
	}
	s := withPod("", "old") // Blue is the home cluster, which supplies the routes. Its backends have an empty cluster name.
	s.Clusters = []*snapshot.Cluster{{Name: "blue", Home: true}, {Name: "green", Objects: withPod("green", "new")}}
	service, pods, err := backends.Pods(t.Context(), ejectingProxy{}, nonePassing, built, s, "shop/web")
	var got []string
	for _, p := range pods {
		got = append(got, p.Cluster+"/"+p.Name+" "+string(p.State))
	}
	if want := []string{"blue/old up", "green/ up", "green/new indirect"}; err != nil || !slices.Equal(got, want) {
		t.Errorf("%q, %v; want %q", got, err, want)
	}
	if len(service.Clusters) != 2 || service.Clusters[1].Percent != 25 {
		t.Errorf("the shares are %+v, want a quarter for green", service.Clusters)
	}
}
