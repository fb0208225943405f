package relay

import (
	"net/netip"
	"slices"
	"testing"
	"time"

	"headgate/gateway/model"
	"headgate/internal/sorted"
)

// numberedAddr returns a distinct address for each n. Its port is n, so a test can identify a peer (endpoint) by its port.
func numberedAddr(n int) netip.AddrPort {
	return netip.AddrPortFrom(netip.AddrFrom4([4]byte{10, 0, byte(n >> 8), byte(n)}), uint16(n))
}

// pickFor600Clients lets the balancer choose a peer for each of 600 clients. It returns the number of each client's peer, and how many
// clients each of the peers 0 to 3 got.
func pickFor600Clients(b *balancer, now time.Time) (peerNumbers []uint16, counts [4]int) {
	for i := range 600 {
		p, _ := b.pick(clientKey{ip: numberedAddr(i).Addr()}, nil, now)
		peerNumbers = append(peerNumbers, p.Port())
		counts[p.Port()]++
	}
	return peerNumbers, counts
}

// A peer that has just failed gets no clients. If both peers have failed, or both have recovered, their weights of 1:2 apply.
func TestWeightsAndFailures(t *testing.T) {
	var b balancer
	now := time.Now()
	const maxRememberedClients = 0 // only session affinity remembers clients
	b.update(Backend{Peers: []Peer{{Address: numberedAddr(1), Weight: 1}, {Address: numberedAddr(2), Weight: 2}}}, maxRememberedClients)
	b.markFailed(numberedAddr(2), now)
	if _, counts := pickFor600Clients(&b, now); counts[1] != 600 {
		t.Errorf("after peer 2 failed, the clients per peer are %v, want all on peer 1", counts)
	}
	b.markFailed(numberedAddr(1), now)
	for _, when := range []time.Time{now, now.Add(2 * avoidFor)} { // a failed peer recovers after avoidFor
		if _, counts := pickFor600Clients(&b, when); counts != [4]int{0, 200, 400} {
			t.Errorf("with equally healthy peers, the clients per peer are %v, want a ratio of 1:2", counts)
		}
	}
}

// With session affinity, two hosts choose the same peer for a client, and a client keeps its peer until the affinity expires. otherHost
// remembers only 10 clients, and must still agree on all 600.
func TestAffinity(t *testing.T) {
	var thisHost, otherHost balancer
	now := time.Now()
	backend := Backend{Affinity: time.Hour, Peers: peersAt(numberedAddr(1), numberedAddr(2))}
	thisHost.update(backend, 1000)
	otherHost.update(backend, 10)
	first, _ := pickFor600Clients(&thisHost, now)
	if got, _ := pickFor600Clients(&otherHost, now); !slices.Equal(got, first) || len(otherHost.bindingsByClient) != 10 {
		t.Errorf("another host picks other peers, or remembers %d clients", len(otherHost.bindingsByClient))
	}
	backend.Peers = peersAt(numberedAddr(1), numberedAddr(2), numberedAddr(3))
	thisHost.update(backend, 1000)
	if got, _ := pickFor600Clients(&thisHost, now); !slices.Equal(got, first) {
		t.Error("a new peer has moved clients")
	}
	// Once the affinity has expired, each of the peers 1 to 3 gets about 200 clients.
	if _, counts := pickFor600Clients(&thisHost, now.Add(2*time.Hour)); slices.Min(counts[1:]) < 160 {
		t.Errorf("after the timeout: %v", counts)
	}
}

// The relay's table holds only the best available peers. It has the healthy peers if there are any. Otherwise it has the draining peers,
// and as a last resort the peers that are down. Each round of the loop leaves out the best remaining peer. The model's two streams have the
// same key, so the table must hold only one of them.
func TestTableHasTheBestPeers(t *testing.T) {
	peers := []model.Peer{
		{Address: numberedAddr(0), Weight: 1}, {Address: numberedAddr(1), Weight: 1, Draining: true},
		{Address: numberedAddr(2), Weight: 1, Down: true},
	}
	for i := range peers {
		table := TableOf(&model.Model{
			Upstreams: sorted.Of(&model.Upstream{ID: "u", Peers: peers[i:]}),
			Streams:   []*model.Stream{{Upstream: "u"}, {Upstream: "u", Retry: true}},
		})
		if len(table.Streams) != 1 || !slices.Equal(table.Streams[0].Peers, peersAt(numberedAddr(i))) {
			t.Errorf("of %v: %+v", peers[i:], table)
		}
	}
}

// The two balancers stand for two edge hosts, which see the sessions in a different order.
func TestAUDPSessionGetsTheSamePeerOnEveryHost(t *testing.T) {
	var owner, standby balancer
	backend := Backend{Peers: []Peer{{Address: numberedAddr(1), Weight: 1}, {Address: numberedAddr(2), Weight: 2}}}
	owner.update(backend, 0)
	standby.update(backend, 0)
	now := time.Now()
	session := func(port uint16) clientKey { return clientKey{ip: numberedAddr(9).Addr(), udpPort: port} }
	peers := map[uint16]netip.AddrPort{}
	var counts [3]int
	for port := uint16(1); port <= 600; port++ {
		peers[port], _ = owner.pick(session(port), nil, now)
		counts[peers[port].Port()]++
	}
	if counts[1] < 160 || counts[1] > 240 {
		t.Errorf("the sessions per peer are %v, want about 1:2", counts[1:])
	}
	for port := uint16(600); port > 0; port-- {
		if got, _ := standby.pick(session(port), nil, now); got != peers[port] {
			t.Fatalf("the session from port %d moves from %s to %s", port, peers[port], got)
		}
	}
}
