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

// servicesSurvive holds connections of services open while hosts join, drain, restart and die.
func servicesSurvive(t *testing.T, proxy *viplab.Proxy) {
	l := patientLab(t, proxy, viplab.Config{
		Hosts: []string{"a", "b", "c"}, VIPs: []viplab.VIP{shared, owned}, Pool: true, Router: viplab.BIRD,
		Advertisements: "[" + advertisements + "]",
	})
	a, b, c := l.Hosts[0], l.Hosts[1], l.Hosts[2]
	const pod = 50
	pods := l.NewPods(t, pod)
	for _, key := range []string{"ipv4/conf/all", "ipv4/conf/" + viplab.Interface, "ipv6/conf/" + viplab.Interface} {
		pods.Namespace.Sysctl(t, "net/"+key+"/accept_redirects", "0")
	}
	var services []forward.Service
	for _, address := range slices.Concat(shared.Addrs(), owned.Addrs()) {
		services = append(services, viplab.Service(model.TCP, address, 5432, pod), viplab.Service(model.UDP, address, 53, pod))
	}
	var flows []*viplab.Flow
	// survive checks the open flows once the router has acted.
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
	// step also opens more.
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
	for _, h := range l.Hosts {
		product.Until(t, h.Name+" has a ring of three", func() bool {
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

	product.Until(t, "the other hosts have all flows", func() bool {
		for _, f := range flows { // UDP is copied once it has lasted
			_ = f.Ask(t.Context())
		}
		return b.Tracks(t, flows) == len(flows) && c.Tracks(t, flows) == len(flows)
	})
	l.LAN.Cut(t, a.Namespace, viplab.Interface)
	a.KillBoth(t)
	survive("a death", b, b, c)
	// Heartbeats are so patient here that the tunnel misses the dead host first. Until they do, too, new flows get the address of their host.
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
