package vip

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"headgate/gateway/forward"
	"headgate/gateway/model"
	"headgate/test/kit/netns"
	"headgate/test/kit/viplab"
)

// This file tests the failover of TCP and UDP Services, which the kernel of one edge host forwards to pods. That host copies its
// connection tracking entries to the other hosts. Numbers such as 50 (a pod) and 201 (a client) are the last parts of addresses.

// testServiceFailover checks that flows survive planned moves, the death of a host, and a stop. Only a copied entry can save these
// flows: several clients use the same port, the TCP pods are no longer endpoints, and the pod sends first after each event.
func serviceFailover(t *testing.T, proxy *viplab.Proxy) {
	e := open(t, proxy, viplab.Config{Hosts: []string{"a", "b"}, VIPs: viplab.Web(""), Pool: true})
	a, b, pods := e.Hosts[0], e.Hosts[1], e.NewPods(t, 50, 51, 52)
	for _, h := range e.Hosts {
		h.Settings = append(h.Settings, "nopreempt: true", "misses: 20")
	}
	for n := range 4 {
		viplab.AddAddresses(t, e.Client, 201+n)
	}
	e.Start(t)
	process := viplab.Service(model.TCP, pool4, 993)
	process.Local = true // a process on the edge host serves this port
	serve := func(tcp ...int) {
		all := slices.Concat(everyKind(pool4, pool6, 80, 50, 51), everyKind(netip.IPv4Unspecified(), netip.IPv6Unspecified(), 5000, 50, 51))
		for i, s := range all {
			if s.Transport == model.TCP {
				all[i] = viplab.Service(model.TCP, s.Address.Addr(), s.Address.Port(), tcp...)
			}
		}
		e.Serve(t, append(all, process)...)
	}
	var flows []*viplab.Flow
	port := uint16(20000)
	more := func() {
		for _, s := range slices.Concat(everyKind(pool4, pool6, 80), everyKind(viplab.Web4(), viplab.Web6(), 5000)) {
			port++
			for n := range 4 {
				from := viplab.Address6(201 + n)
				if s.Address.Addr().Is4() {
					from = viplab.Address4(201 + n)
				}
				flows = append(flows, connect(t, e.Client, netip.AddrPortFrom(from, port), s))
			}
		}
	}
	copied := func() {
		t.Helper()
		netns.Eventually(t, viplab.WaitTimeout, "both hosts know all flows", func() bool {
			return a.Tracks(t, flows)+b.Tracks(t, flows) == 2*len(flows)
		})
	}
	survive := func(event string) {
		t.Helper()
		pods.Push(event)
		for _, f := range flows {
			if err := f.Survives(t.Context(), pods, event); err != nil {
				t.Fatalf("%s: %v", event, err)
			}
		}
		more()
	}
	serve(50, 51)
	e.Gather(t, a)
	more()
	serve(52)
	for _, h := range e.Hosts {
		(&viplab.Pods{Namespace: h.Namespace}).Listen(t, process.Address)
	}
	var sockets []*viplab.Flow
	for _, to := range []*viplab.Host{b, a} {
		copied()
		sockets = append(sockets, connect(t, e.Client, anyPort, process))
		e.Gather(t, to)
		survive("moved-to-" + to.Name)
		for _, f := range sockets {
			if err := f.Ask(t.Context()); err != nil {
				t.Fatalf("a connection to a process, after the move to %s: %v", to.Name, err)
			}
		}
	}
	copied()
	_ = flows[0].Close()
	netns.Eventually(t, viplab.WaitTimeout, "the copy of a closed connection is deleted", func() bool { return b.Tracks(t, flows[:1]) == 0 })
	flows = flows[1:]

	e.LAN.Unplug(t, a.Namespace, viplab.Interface)
	a.KillVIP(t)
	survive("died")
	a.Cleanup(t)
	a.ForgetFlows(t)
	e.LAN.Plug(t, a.Namespace, viplab.Interface)
	a.StartVIP(t)
	e.Gather(t, b)
	copied()
	netns.Eventually(t, viplab.WaitTimeout, "a could take all VIPs", func() bool { return len(a.Status(t).Degraded) == 0 })
	b.StopVIP(t)
	survive("stopped")
}

// testServiceAffinityWithThreeHosts kills the active host twice in a row. Open flows and session affinity must survive both failovers.
// The clients are bound to pod 50 before the other pods are added, so their new flows must still reach that pod.
func serviceThreeHosts(t *testing.T, proxy *viplab.Proxy) {
	e := open(t, proxy, viplab.Config{Hosts: []string{"a", "b", "c"}, Pool: true})
	pods := e.NewPods(t, 50, 51, 52)
	for i, h := range e.Hosts {
		h.Settings = append(h.Settings, "nopreempt: true", "misses: 20", fmt.Sprint("priority: ", 150-i))
	}
	const clients = 6
	for n := range clients {
		viplab.AddAddresses(t, e.Client, 201+n)
	}
	e.Start(t)
	var all []forward.Service
	serve := func(pods ...int) {
		all = everyKind(pool4, pool6, 5000, pods...)
		for i := range all {
			all[i].Affinity = time.Hour
		}
		e.Serve(t, all...)
	}
	var flows []*viplab.Flow
	more := func() {
		for _, s := range all {
			address := viplab.Address6
			if s.Address.Addr().Is4() {
				address = viplab.Address4
			}
			for n := range clients {
				f := connect(t, e.Client, netip.AddrPortFrom(address(201+n), uint16(20000+len(flows))), s)
				if flows = append(flows, f); f.Pod.Addr() != address(50) {
					t.Fatalf("%s leads %s to %s", s.Key, f.LocalAddr(), f.Pod)
				}
			}
		}
	}
	serve(50)
	e.Gather(t, e.Hosts[0])
	more()
	serve(50, 51, 52)
	for i, owner := range e.Hosts[:2] {
		for _, h := range e.Hosts[i+1:] {
			netns.Eventually(t, viplab.WaitTimeout, h.Name+" knows all flows and bindings", func() bool {
				return h.Tracks(t, flows) == len(flows) && strings.Count(shell(t, h.Namespace, "nft list ruleset"), " expires ") == 2*clients*len(all)
			})
		}
		e.LAN.Unplug(t, owner.Namespace, viplab.Interface)
		owner.KillVIP(t)
		pods.Push(owner.Name)
		for _, f := range flows {
			if err := f.Survives(t.Context(), pods, owner.Name); err != nil {
				t.Fatalf("after the death of %s: %v", owner.Name, err)
			}
		}
		more()
	}
}

// testServiceWithoutCopy deletes the tracking entry of an open connection. Hashing must still lead it to the same pod.
// The status must count such connections, because hashing does not always succeed.
func serviceWithoutCopy(t *testing.T, proxy *viplab.Proxy) {
	e, h := single(t, proxy)
	s := viplab.Service(model.TCP, pool4, 5000, 50, 51, 52)
	e.Serve(t, s)
	e.Settled(t)
	f := connect(t, e.Client, anyPort, s)
	if n := h.Status(t).Services.Uncopied; n != 0 {
		t.Errorf("%d connections arrived without a copy, want none so far", n)
	}
	h.ForgetFlows(t)
	if err := f.Ask(t.Context()); err != nil {
		t.Fatal(err)
	}
	netns.Eventually(t, viplab.WaitTimeout, "the connection is counted", func() bool { return h.Status(t).Services.Uncopied > 0 })
}
