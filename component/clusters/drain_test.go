package clusters

import (
	"net/netip"
	"strings"
	"testing"
	"time"

	"headgate/component"
	"headgate/gateway/compose"
	"headgate/gateway/forward"
	"headgate/gateway/model"
	"headgate/gateway/reach"
	"headgate/gateway/snapshot"
	"headgate/internal/sorted"
)

// A Kubernetes cluster is drained when no gateway host sends traffic to it any more. In each case, the first of two hosts reports some
// activity, and the second is idle. The key is the expected reason why the cluster is still in use, or "" if it is drained.
//
// A request keeps the cluster in use for 3 seconds, and one of a sticky session for the time that is passed to summarizeDrain, here one
// minute.
func TestOneHostKeepsAClusterFromDraining(t *testing.T) {
	for want, host := range map[string]HostDrain{
		"":                                 {LastRequest: new(4.0), LastSession: new(61.0)},
		"it cannot be asked":               {Error: "it cannot be asked"},
		"open requests and connections: 2": {Connections: 2},
		"requests in the last 3s":          {LastRequest: new(0.0)},
		"requests of sticky sessions in the last 1m0s": {LastRequest: new(59.0), LastSession: new(59.0)},

		"idle keepalive connections, which end after upstreamKeepAlive.timeout": {IdleConnections: 1},

		"connections in the kernel: 1, to dns/resolver (udp)": {KernelConnections: 1, KernelServices: []string{"dns/resolver (udp)"}},
	} {
		d := summarizeDrain("blue", []HostDrain{host, {}}, time.Minute)
		got := strings.Join(d.Hosts[0].Left, "; ")
		wantDrained := want == ""
		if got != want || d.Drained != wantDrained {
			t.Errorf("drained: %t with %q left, want %q", d.Drained, got, want)
		}
	}
}

// Waiting for a cluster to drain is pointless while it still gets new traffic. The home cluster, which defines the routes, also keeps
// the traffic of Services that only it serves. The key is a part of the expected reason, or "" for none.
func TestClustersThatNeverDrain(t *testing.T) {
	// The Service auth/login has one endpoint, in the home cluster.
	login := &reach.Backend{
		BackendSettings: reach.BackendSettings{Service: snapshot.Key{Namespace: "auth", Name: "login"}}, Endpoints: []reach.Endpoint{{}},
	}
	r := &compose.Result{Model: &model.Model{}, Backends: sorted.Of(login)}
	for want, cluster := range map[string]*snapshot.Cluster{
		"":                          {Share: snapshot.Share{Standby: true}},
		"a share of the traffic":    {Share: snapshot.Share{Weight: 1}},
		"a share of namespace shop": {NamespaceShares: map[string]snapshot.Share{"blog": {}, "shop": {Weight: 1}}},
		"only the primary cluster blue serves auth/login": {Name: "blue", Home: true},
	} {
		got := whyNeverDrains(r, cluster)
		unexpectedReason := want == "" && got != ""
		if unexpectedReason || !strings.Contains(got, want) {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}

// The kernel forwards one connection to each of three addresses. All three are pods of the cluster blue, and one of them is terminating.
// The third address also exists in the cluster green. The gateway uses it for green, so its connection must not count for blue.
func TestKernelFlowsCountForTheirCluster(t *testing.T) {
	ready := netip.MustParseAddrPort("10.0.0.1:80")
	terminating := netip.MustParseAddrPort("10.0.0.2:80")
	sharedWithGreen := netip.MustParseAddrPort("10.0.0.3:80")
	slice := &snapshot.EndpointSlice{Ports: []snapshot.EndpointPort{{Number: 80}}}
	var counters forward.Stats
	for _, pod := range []netip.AddrPort{ready, terminating, sharedWithGreen} {
		slice.Endpoints = append(slice.Endpoints, snapshot.Endpoint{Addresses: []netip.Addr{pod.Addr()}})
		counters.AddActive(pod)
	}
	stream := &model.Stream{Namespace: "shop", Name: "db", Address: netip.MustParseAddrPort("192.0.2.1:80"), Transport: model.TCP}
	// A peer is an endpoint that gets new traffic, so the terminating pod is not listed. Peer.Cluster is an index into Shares: 1 is green.
	served := &model.Model{Streams: []*model.Stream{stream}, Upstreams: sorted.Of(&model.Upstream{
		Peers:    []model.Peer{{Address: ready}, {Address: sharedWithGreen, Cluster: 1}},
		Clusters: &model.Clusters{Shares: []model.ClusterShare{{Name: "blue"}, {Name: "green"}}},
	})}
	blueAddresses := backendAddresses(&component.Sync{
		// The empty backend is in the home cluster, and has the same (empty) Service name as the slice. So the slice counts as in use.
		Result:  &compose.Result{Model: served, Backends: sorted.Of(&reach.Backend{})},
		Objects: &snapshot.Snapshot{EndpointSlices: sorted.Of(slice)},
	}, &snapshot.Cluster{Name: "blue", Home: true})

	statsByStream := map[forward.Key]forward.Stats{forward.KeyOf(stream): counters}
	var h HostDrain
	h.countKernelFlows(served, statsByStream, blueAddresses)
	if h.KernelConnections != 2 || strings.Join(h.KernelServices, ", ") != "shop/db (tcp)" {
		t.Errorf("blue has %+v, want 2 connections of shop/db", h)
	}
}
