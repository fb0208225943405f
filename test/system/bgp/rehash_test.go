package bgp

import (
	"net/netip"
	"slices"
	"testing"

	"headgate/api/vipclient"
	"headgate/gateway/forward"
	"headgate/gateway/model"
	"headgate/test/kit/product"
	"headgate/test/kit/viplab"
)

// testServiceFlowsSurviveRehash keeps TCP and UDP flows to Services open while edge hosts drain, join, restart and die.
// Each event changes the router's ECMP next hops, so the packets of an open flow can arrive at a different host. Every flow must keep
// working, and the pod must keep seeing the same source address, which is the Service's own address.
//
// All healthy hosts announce the virtual IP address sharedVIP over BGP, while only one host, the owner, announces ownedVIP.
func servicesSurvive(t *testing.T, proxy *viplab.Proxy) {
	l := patientLab(t, proxy, viplab.Config{
		Hosts: []string{"a", "b", "c"}, VIPs: []viplab.VIP{shared, owned}, Pool: true, Router: viplab.BIRD,
		Advertisements: "[" + advertisements + "]",
	})
	a, b, c := l.Hosts[0], l.Hosts[1], l.Hosts[2]
	const pod = 50 // the last part of the pod's address
	pods := l.NewPods(t, pod)
	for _, key := range []string{"ipv4/conf/all", "ipv4/conf/" + viplab.Interface, "ipv6/conf/" + viplab.Interface} {
		pods.Namespace.Sysctl(t, "net/"+key+"/accept_redirects", "0")
	}
	var services []forward.Service
	for _, address := range slices.Concat(shared.Addrs(), owned.Addrs()) {
		services = append(services, viplab.Service(model.TCP, address, 5432, pod), viplab.Service(model.UDP, address, 53, pod))
	}
	var flows []*viplab.Flow
	// checkFlows waits until the router sends ownedVIP to owner and sharedVIP to all announcers. It then uses every open flow.
	survive := func(after string, owner *viplab.Host, all ...*viplab.Host) {
		t.Helper()
		l.AwaitRoutes(t, shared.Addrs(), all...)
		l.AwaitRoutes(t, owned.Addrs(), owner)
		for _, f := range flows {
			source := f.Source
			if err := f.Ask(t.Context()); err != nil || f.Source != source {
				t.Fatalf("after %s, %s to %s: the pod saw %s, and now %s: %v", after, f.LocalAddr().Network(), f.RemoteAddr(), source, f.Source, err)
			}
		}
	}
	// checkAndOpenFlows calls checkFlows, and then opens three more flows to each Service.
	step := func(after string, owner *viplab.Host, all ...*viplab.Host) {
		t.Helper()
		survive(after, owner, all...)
		for _, s := range slices.Repeat(services, 3) {
			f, err := viplab.Dial(t.Context(), l.Client, netip.AddrPort{}, s.Key)
			if err != nil {
				t.Fatalf("after %s, %s: %v", after, s.Key, err)
			}
			t.Cleanup(func() { _ = f.Close() })
			if flows = append(flows, f); f.Source.Addr() != s.Address.Addr() {
				t.Fatalf("after %s, the pod of %s sees %s", after, s.Key, f.Source)
			}
		}
	}
	l.Start(t)
	l.Serve(t, services...)
	// The hosts use a tunnel to pass on packets whose flow belongs to another host.
	for _, h := range l.Hosts {
		product.Until(t, h.Name+" has all three hosts in its tunnel", func() bool {
			s := h.Status(t).Tunnel
			return s != nil && s.Hosts == 3
		})
	}
	step("the start", a, a, b, c)
	c.Order(t, "drain", vipclient.Order{})
	step("a drain", a, a, b)
	c.Order(t, "undrain", vipclient.Order{})
	step("a join", a, a, b, c)
	a.StopVIP(t)
	step("a stop", b, b, c)
	a.StartVIP(t)
	step("a restart", a, a, b, c)

	// A flow survives the death of its host only if its connection tracking entry was copied to the other hosts.
	product.Until(t, "the other hosts have all flows", func() bool {
		for _, f := range flows { // a UDP flow is copied only after it has been in use for a while
			_ = f.Ask(t.Context())
		}
		return b.Tracks(t, flows) == len(flows) && c.Tracks(t, flows) == len(flows)
	})
	l.LAN.Cut(t, a.Namespace, viplab.Interface)
	a.KillBoth(t)
	survive("a death", b, b, c)
	// The heartbeat timeout is so long in this test that the tunnel detects the dead host first. Until the heartbeats time out too, the
	// source of a new flow is the host's address instead of the Service's address.
	l.Settled(t)
	product.Until(t, "both hosts use the service address again", func() bool {
		return !slices.ContainsFunc(slices.Repeat(services, 8), func(s forward.Service) bool {
			f, err := viplab.Dial(t.Context(), l.Client, netip.AddrPort{}, s.Key)
			if err != nil {
				t.Fatalf("after a death, %s: %v", s.Key, err)
			}
			t.Cleanup(func() { _ = f.Close() })
			return f.Source.Addr() != s.Address.Addr()
		})
	})
	step("a death", b, b, c)
}
