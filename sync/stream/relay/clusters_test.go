package relay

import (
	"net/netip"
	"slices"
	"testing"
	"time"

	"headgate/gateway/model"
	"headgate/internal/sorted"
)

const (
	noAffinity      = 0
	noStickyClients = 0
)

// twoClusterBackend returns a backend whose peers (endpoints) are in two clusters: peers 0 to 2 in "blue", and peer 3 in "green". Blue's
// weight is 100 minus green's weight.
func twoClusterBackend(green model.ClusterShare, affinity time.Duration) Backend {
	green.Name = "green"
	shares := []model.ClusterShare{{Name: "blue", Weight: 100 - green.Weight}, green}
	u := &model.Upstream{ID: "u", ClientIP: affinity, Clusters: &model.Clusters{Shares: shares}} // ClientIP is the affinity's timeout
	const blueIndex, greenIndex = 0, 1
	for i, cluster := range []uint8{blueIndex, blueIndex, blueIndex, greenIndex} {
		u.Peers = append(u.Peers, model.Peer{Address: numberedAddr(i), Weight: 1, Cluster: cluster})
	}
	// Convert the upstream to the relay's own format by building a table with a single stream.
	table := TableOf(&model.Model{Streams: []*model.Stream{{Upstream: u.ID, Retry: true}}, Upstreams: sorted.Of(u)})
	return table.Streams[0].allBackends()[0]
}

// Each key is green's share of the traffic. Each value is the number of clients, out of 600, that each of the four peers should get.
func TestClustersShareConnections(t *testing.T) {
	var b balancer
	for green, want := range map[model.ClusterShare][4]int{
		{Weight: 0}:     {200, 200, 200, 0},
		{Standby: true}: {200, 200, 200, 0},
		{Weight: 10}:    {180, 180, 180, 60},
		{Weight: 100}:   {0, 0, 0, 600},
	} {
		b.update(twoClusterBackend(green, noAffinity), noStickyClients)
		if _, got := pickFor600Clients(&b, time.Now()); got != want {
			t.Errorf("green has %+v: the peers get %v, want %v", green, got, want)
		}
	}
}

// The client tries one peer after the other, as if all of them failed. The table maps green's share to the index of the attempt that should
// reach green's peer. -1 means never: a cluster with weight 0 gets retries only if it is a standby.
func TestRetriesReachAnotherCluster(t *testing.T) {
	for green, wantAttempt := range map[model.ClusterShare]int{
		{Weight: 1}:     1, // the first retry switches to the other cluster
		{Standby: true}: 2, // a standby is used after two failures, because one failure may be the fault of a single pod
		{Weight: 0}:     -1,
	} {
		var b balancer
		backend := twoClusterBackend(green, noAffinity)
		b.update(backend, noStickyClients)
		var anyClientIP clientKey
		var tried []netip.AddrPort
		for backend.hasUntried(tried) {
			p, found := b.pick(anyClientIP, tried, time.Now())
			if !found {
				t.Fatalf("green has %+v: no peer after %v", green, tried)
			}
			tried = append(tried, p)
		}
		greenPeer := numberedAddr(3)
		if slices.Index(tried, greenPeer) != wantAttempt {
			t.Errorf("green has %+v: the tries are %v, want green at index %d", green, tried, wantAttempt)
		}
	}
}

// When all weight moves to green, clients with session affinity stay with their blue peers until the affinity expires.
func TestAffinitySurvivesAWeightChange(t *testing.T) {
	var b balancer
	const maxStickyClients = 1000 // enough for all 600 clients
	now := time.Now()
	// At first, the backend has only the three blue peers.
	b.update(Backend{Affinity: time.Hour, Peers: peersAt(numberedAddr(0), numberedAddr(1), numberedAddr(2))}, maxStickyClients)
	before, _ := pickFor600Clients(&b, now)
	b.update(twoClusterBackend(model.ClusterShare{Weight: 100}, time.Hour), maxStickyClients)
	// The clients must keep their peers. The balancer must also keep listing the blue peers, because the relay ends the UDP sessions of a peer
	// that is not listed.
	if after, _ := pickFor600Clients(&b, now); !slices.Equal(before, after) || !b.has(numberedAddr(0)) {
		t.Error("a shift has moved bound clients, or would end UDP sessions")
	}
	if _, counts := pickFor600Clients(&b, now.Add(2*time.Hour)); counts[3] != 600 {
		t.Errorf("after their bindings have expired, the clients go to %v", counts)
	}
}
