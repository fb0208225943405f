package forward

import (
	"fmt"
	"hash/crc32"
	"net/netip"
	"slices"
	"testing"
	"time"

	"headgate/gateway/model"
	"headgate/internal/sorted"
)

var addrPort, prefix = netip.MustParseAddrPort, netip.MustParsePrefix

// Each round removes the best remaining endpoint (peer). The plan falls back from the healthy peer to the draining peer, and then to
// the peer that is down. It never uses the IPv6 peer for an IPv4 port.
func TestPlanPrefersHealthyPeers(t *testing.T) {
	peers := []model.Peer{
		{Address: addrPort("10.0.0.1:80")}, {Address: addrPort("10.0.0.2:80"), Draining: true}, {Address: addrPort("10.0.0.3:80"), Down: true},
		{Address: addrPort("[fd00::1]:80")},
	}
	key := Key{addrPort("192.0.2.1:80"), model.TCP}
	for i, want := range []string{"[{10.0.0.1:80 1}]", "[{10.0.0.2:80 1}]", "[{10.0.0.3:80 1}]", "[]"} {
		s := Plan(&model.Model{
			Streams:   []*model.Stream{{Address: key.Address, Transport: key.Transport, Upstream: "b"}},
			Upstreams: sorted.Of(&model.Upstream{ID: "a"}, &model.Upstream{ID: "b", Peers: peers[i:], ClientIP: time.Hour}),
		}).Services[key]
		if got := fmt.Sprint(s.Peers); got != want {
			t.Errorf("round %d: got the peers and weights %s, want %s", i, got, want)
		}
		if s.AffinityTimeout != time.Hour {
			t.Errorf("round %d: the affinity is %s, want the upstream's client IP affinity of 1h", i, s.AffinityTimeout)
		}
		if err := s.Validate(); err != nil {
			t.Errorf("round %d: the service is invalid: %v", i, err)
		}
	}
}

// A port that a local process serves needs kernel rules only if its address can move between hosts, or if the kernel must check source
// ranges. Here, two addresses can move: 192.0.2.1 comes from an address pool, and 192.0.2.100 is a configured virtual IP.
func TestPlanIncludesLocalPortsOnlyIfTheyNeedKernelRules(t *testing.T) {
	for _, c := range []struct {
		stream model.Stream
		// want is "" if the plan has no service. Otherwise it shows the service's Restricted and Sources: "false []" admits all clients, and
		// "true []" admits none.
		want string
	}{
		{model.Stream{Address: addrPort("0.0.0.0:25")}, ""},
		{model.Stream{Address: addrPort("192.0.2.1:25")}, "false []"},
		{model.Stream{Address: addrPort("192.0.2.2:25")}, ""},
		{model.Stream{Address: addrPort("192.0.2.100:25")}, "false []"},
		// The kernel cannot see a TLS server name, so it cannot check the ranges of this stream.
		{model.Stream{Address: addrPort("0.0.0.0:443"), ServerName: "a", Sources: []netip.Prefix{}}, ""},
		// An IPv6 range allows no client on an IPv4 port.
		{model.Stream{Address: addrPort("0.0.0.0:25"), Sources: []netip.Prefix{prefix("::/0")}}, "true []"},
		// The /8 range contains the /16 range.
		{
			model.Stream{Address: addrPort("0.0.0.0:25"), Sources: []netip.Prefix{prefix("10.1.0.0/16"), prefix("10.2.3.4/8")}}, "true [10.0.0.0/8]",
		},
	} {
		c.stream.Retry = true // The kernel cannot retry, so a local process must serve the port.
		got := ""
		m := &model.Model{
			Streams: []*model.Stream{&c.stream}, ServiceAddresses: []model.ServiceAddress{{Address: netip.MustParseAddr("192.0.2.1")}},
		}
		for _, s := range Plan(m, netip.MustParseAddr("192.0.2.100")).Services {
			got = fmt.Sprint(s.Restricted, s.Sources)
		}
		if got != c.want {
			t.Errorf("%+v: got %q, want %q", c.stream, got, c.want)
		}
	}
}

func TestValidateRejectsInvalidServices(t *testing.T) {
	good := Key{addrPort("192.0.2.1:80"), model.TCP}
	for _, s := range []Service{
		{Key: Key{Transport: model.TCP}},
		{Key: Key{good.Address, "sctp"}},
		{Key: Key{addrPort("127.0.0.1:80"), model.TCP}},
		{Key: Key{addrPort("[::ffff:192.0.2.1]:80"), model.TCP}},
		{Key: good, AffinityTimeout: -1},
		{Key: good, Sources: []netip.Prefix{{}}},
		{Key: good, Sources: []netip.Prefix{prefix("::/0")}},
		{Key: good, Peers: make([]Peer, MaxPeers+1)},
	} {
		if s.Validate() == nil {
			t.Errorf("%#v is accepted", s)
		}
	}
}

// The kernel picks a peer from a hash table for each port, and a namespace may use only a limited number of table slots in total.
// Ports 0 to 199 are in one namespace, and exceed that limit. So the last ports get a small table, with only 16 peers.
// Port 200 is in another namespace, and keeps all 200 peers.
func TestPlanBoundsTheSlotsOfANamespace(t *testing.T) {
	upstream := &model.Upstream{ID: "u"}
	for _, p := range serviceWithPeers(200).Peers {
		upstream.Peers = append(upstream.Peers, model.Peer{Address: p.Address})
	}
	m := &model.Model{Upstreams: sorted.Of(upstream)}
	key := func(port int) Key { return Key{Address: addrPort(fmt.Sprint("192.0.2.1:", port))} }
	for port := range 201 {
		namespace := "large"
		if port == 200 {
			namespace = "small"
		}
		m.Streams = append(m.Streams, &model.Stream{Namespace: namespace, Address: key(port).Address, Upstream: "u"})
	}
	wantPeersByPort := map[int]int{0: 200, 199: smallTablePeers, 200: 200}
	for port, want := range wantPeersByPort {
		if got := len(Plan(m).Services[key(port)].Peers); got != want {
			t.Errorf("port %d has %d peers, want %d", port, got, want)
		}
	}
}

func serviceWithPeers(n int) *Service {
	s := new(Service)
	for i := range n {
		s.Peers = append(s.Peers, Peer{Address: addrPort(fmt.Sprintf("10.0.%d.%d:80", i/256, i%256)), Weight: 1})
	}
	return s
}

func TestSlotsFollowTheWeights(t *testing.T) {
	for _, n := range []int{1, 2, 16, 17, 500} {
		s := serviceWithPeers(n)
		s.Peers[0].Weight = 2
		totalWeight := n + 1
		got := map[netip.AddrPort]int{}
		for _, p := range s.Slots() {
			got[p]++
		}
		for _, p := range s.Peers {
			want := s.SlotCount() * int(p.Weight) / totalWeight
			if got[p.Address] < want-1 || got[p.Address] > want+2 {
				t.Errorf("%d peers: %v has %d slots, want %d", n, p, got[p.Address], want)
			}
		}
	}
}

// Removing one of ten peers may change at most a fifth of the hash table. The checksum pins the table for ten peers, because hosts of
// different releases must choose the same peer for a connection.
func TestSlotsAreStable(t *testing.T) {
	before := serviceWithPeers(10).Slots()
	moved := 0
	for i, p := range serviceWithPeers(9).Slots() {
		if p != before[i] {
			moved++
		}
	}
	if moved > len(before)/5 {
		t.Errorf("one peer of ten moved %d of %d slots", moved, len(before))
	}
	if sum := crc32.ChecksumIEEE(fmt.Append(nil, before)); sum != 0xf535002e {
		t.Errorf("checksum %#x: hosts of other releases would choose other peers", sum)
	}
}

func TestUDPFlowsStayWithATerminatingPodWhileItServes(t *testing.T) {
	ready, terminating, failing := addrPort("10.0.0.3:53"), addrPort("10.0.0.2:53"), addrPort("10.0.0.1:53")
	pods := []model.Peer{{Address: failing, Draining: true, Down: true}, {Address: terminating, Draining: true}, {Address: ready}}
	for _, transport := range []model.Transport{model.UDP, model.TCP} {
		key := Key{addrPort("192.0.2.1:53"), transport}
		s := Plan(&model.Model{
			Streams:   []*model.Stream{{Address: key.Address, Transport: transport, Upstream: "a"}},
			Upstreams: sorted.Of(&model.Upstream{ID: "a", Peers: pods}),
		}).Services[key]
		if len(s.Peers) != 1 || !s.HasPeer(ready) {
			t.Errorf("%s: new flows go to %v", transport, s.Peers)
		}
		// TCP goes by Upstream.Listed instead.
		isUDP := transport == model.UDP
		if s.KeepsFlowsTo(terminating) != isUDP || s.KeepsFlowsTo(failing) {
			t.Errorf("%s: flows stay with %v", transport, s.Lingering)
		}
		var direct Direct
		direct.SetNodes(pods, key)
		if len(direct.Nodes) != 1 || slices.Equal(direct.Lingering, []netip.Addr{terminating.Addr()}) != isUDP {
			t.Errorf("%s with direct server return: %+v", transport, direct)
		}
	}
}
