package relay

import (
	"fmt"
	"maps"
	"testing"
	"time"

	"headgate/gateway/model"
)

// New TCP connections are split among the backends by weight, regardless of how many peers (endpoints) each backend has. The two backends
// without peers keep their share, here 3 of 10, and the relay closes those connections.
func TestBackendsShareByWeight(t *testing.T) {
	env := startRelay(t, 1000)
	tcp, udp := env.newStream(model.TCP), env.newStream(model.UDP)
	tcp.Backends = []Backend{
		{Upstream: "a", Weight: 5, Peers: peersAt(env.startPod("a"))},
		{Upstream: "b", Weight: 2, Peers: peersAt(env.startPod("b"), env.startPod("b"), env.startPod("b"))},
		{Upstream: "empty", Weight: 1}, {Weight: 2},
	}
	a := Backend{Upstream: "a", Weight: 1, Peers: peersAt(env.startUDPPod("a"))}
	udp.Backends = []Backend{a}
	got := map[string]int{}
	for range 20 {
		env.load(tcp, udp) // a reload must not reset the round-robin position
		line, _ := env.dial(tcp).in.ReadString('\n')
		got[line]++
	}
	if want := (map[string]int{"a\n": 10, "b\n": 4, "": 6}); !maps.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}

	// A UDP session stays with its backend until that backend is removed.
	first := env.dial(udp)
	env.sendAndExpect(first, "1", "a1")
	a.Weight = 0
	udp.Backends = []Backend{a, {Upstream: "b", Weight: 1, Peers: peersAt(env.startUDPPod("b"))}}
	env.load(udp)
	env.sendAndExpect(first, "2", "a2")
	env.sendAndExpect(env.dial(udp), "3", "b3")
	udp.Backends = udp.Backends[1:]
	env.load(udp)
	env.sendAndExpect(first, "4", "b4")
}

// With session affinity, both connections of a client go to the same backend, and the clients are split about 3:1. The test joins the names
// of the two chosen backends, so only "aa" and "bb" may occur.
func TestAffinityKeepsTheBackend(t *testing.T) {
	var s trafficSplit
	const maxStickyClients = 0 // the backend is chosen by a hash of the client IP, so no client needs to be remembered
	s.update([]Backend{{Upstream: "a", Weight: 3, Affinity: time.Hour}, {Upstream: "b", Weight: 1}}, maxStickyClients)
	got := map[model.UpstreamID]int{}
	for i := range 1000 {
		clientIP := clientKey{ip: numberedAddr(i).Addr()}
		first := s.pick(clientIP).Upstream
		second := s.pick(clientIP).Upstream
		got[first+second]++
	}
	if len(got) != 2 || got["aa"] < 700 || got["bb"] < 200 {
		t.Errorf("two connections of each client went to %v", got)
	}
}

// A stream may list its peers and its PROXY protocol version directly, without a "backends" list.
func TestTableWithoutBackendsLoads(t *testing.T) {
	env := startRelay(t, 10)
	s := env.newStream(model.TCP)
	_, err := Load(t.Context(), env.dir, fmt.Appendf(nil,
		`{"streams":[{"kind":"Service","namespace":"a","name":"b","address":%q,"transport":"tcp","sendProxy":1,"peers":[{"address":%q,`+
			`"weight":1}]}]}`, s.Address, env.startPod("a")))
	env.must(err)
	env.sendAndExpect(env.dial(s), "", "a\nPROXY TCP4 ") // the pod sends its name, and then echoes the PROXY header
}
