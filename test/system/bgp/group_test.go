package bgp

import (
	"context"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"headgate/api/vipclient"
	"headgate/gateway/forward"
	"headgate/gateway/model"
	"headgate/test/kit/netns"
	"headgate/test/kit/product"
	"headgate/test/kit/viplab"
	"headgate/vip/arp"
	"headgate/vip/ndp"
)

// awaitOutput repeats a headgate command on a host until its output contains want.
// A single try is not enough, because a host may learn of a change later than the router.
func says(t *testing.T, h *viplab.Host, want string, command ...string) {
	t.Helper()
	product.Mentions(t, want, func() string {
		out, _ := h.Command(t, command...)
		return out
	})
}

func healthy(t *testing.T, l *viplab.Lab) {
	t.Helper()
	for _, h := range l.Hosts {
		product.Eventually(t, func() error {
			if degraded := h.Status(t).Degraded; len(degraded) > 0 {
				return fmt.Errorf("%s is degraded: %q", h.Name, degraded)
			}
			return nil
		})
	}
}

// testPlannedChanges checks that clients lose no request or connection during maintenance: a drain, a restart of the process that
// manages the virtual IP addresses (VIPs), a manual move of a VIP, and an nginx upgrade.
// All healthy hosts announce sharedVIP over BGP, while only one host, the owner, announces ownedVIP.
func plannedChanges(t *testing.T, proxy *viplab.Proxy) {
	l := patientLab(t, proxy, viplab.Config{
		Hosts: []string{"a", "b", "c"}, VIPs: []viplab.VIP{shared, owned}, Router: viplab.BIRD, Subnets: true,
		Advertisements: "[" + advertisements + "]",
	})
	a, b, c := l.Hosts[0], l.Hosts[1], l.Hosts[2]
	a.Upgradable = true
	// awaitRoutes waits until the router sends ownedVIP to owner, and sharedVIP to all announcers.
	routes := func(owner *viplab.Host, all ...*viplab.Host) {
		t.Helper()
		l.AwaitRoutes(t, shared.Addrs(), all...)
		l.AwaitRoutes(t, owned.Addrs(), owner)
	}
	l.Start(t)
	routes(a, a, b, c)
	healthy(t, l)
	serves(t, l, shared.Addrs(), a, b, c)
	says(t, b, "shared: announced by BGP from all healthy hosts: a, b, c", "vip", "status")
	says(t, b, "shared has no owner", "vip", "move", "shared", "c")

	load := startLoad(t, l, slices.Concat(shared.Addrs(), owned.Addrs()))
	says(t, a, "connections to the VIPs are still open", "drain", "--wait", "0s")
	routes(b, b, c)
	load.unharmed(t, "a drain")
	a.Order(t, "undrain", vipclient.Order{})
	routes(a, a, b, c)
	load.unharmed(t, "the end of a drain")

	a.StopVIP(t)
	routes(b, b, c)
	load.unharmed(t, "a stop")
	a.StartVIP(t)
	routes(a, a, b, c)
	load.unharmed(t, "a start")

	l.Settled(t)
	b.Order(t, "move", vipclient.Order{VIP: "owned", Host: "c"})
	b.Order(t, "release", vipclient.Order{VIP: "shared"})
	routes(c, a, c)
	load.unharmed(t, "a move and a release")

	for _, f := range load.flows {
		f.Close() // the upgrade would break them, because nginx's old workers close idle connections
	}
	load.flows = nil
	a.UpgradeProxy(t)
	routes(c, a, c)
	load.unharmed(t, "an upgrade of nginx")
}

// testHostFailures makes host a fail in three ways. Each time, the router must send all traffic to host b, and the return of host a
// must not disturb any client.
func failures(t *testing.T, proxy *viplab.Proxy) {
	l := patientLab(t, proxy, viplab.Config{
		Hosts: []string{"a", "b"}, VIPs: []viplab.VIP{shared, owned}, Router: viplab.FRR, Advertisements: "[" + advertisements + "]",
	})
	a, b := l.Hosts[0], l.Hosts[1]
	both := slices.Concat(shared.Addrs(), owned.Addrs())
	// The notify hook appends each state change to a file, as a line such as "shared MASTER".
	calls := filepath.Join(a.Dir(), "calls")
	a.Settings = append(a.Settings, `notify: [/bin/sh, -c, 'echo "$2 $3" >> "$0"', `+calls+`]`)
	whole := func() {
		t.Helper()
		l.AwaitRoutes(t, shared.Addrs(), a, b)
		l.AwaitRoutes(t, owned.Addrs(), a)
		l.Settled(t)
	}
	l.Start(t)
	whole()
	for _, fault := range []struct {
		name       string
		begin, end func(testing.TB)
	}{
		{"the proxy dies", a.KillProxy, a.StartProxy},
		{"the VIP process is killed", a.KillVIP, a.StartVIP},
		// BGP's hold time is longer than the test waits, so this case passes only if BFD detects the failure.
		{
			"the host is cut off", func(t testing.TB) { l.LAN.Cut(t, a.Namespace, viplab.Interface) }, func(t testing.TB) {
				l.LAN.Heal(t, a.Namespace, viplab.Interface)
			},
		},
	} {
		t.Log(fault.name)
		fault.begin(t)
		l.AwaitRoutes(t, both, b)
		load := startLoad(t, l, shared.Addrs())
		fault.end(t)
		whole()
		load.unharmed(t, "the end of: "+fault.name)
		load.stop(t)
	}
	product.Until(t, "the hook has heard MASTER and FAULT", func() bool {
		text, _ := os.ReadFile(calls)
		return strings.Contains(string(text), "shared MASTER") && strings.Contains(string(text), "shared FAULT")
	})
	a.KillProxy(t)
	b.KillProxy(t)
	l.AwaitRoutes(t, both) // without hosts, this waits until the routes are gone
	says(t, b, "no host announces shared", "vip", "status")
}

// hasNeighborReply reports whether a machine on the link replies to an ARP or NDP request for the address.
func answered(t *testing.T, from *netns.Namespace, a netip.Addr) (is bool) {
	t.Helper()
	err := from.Do(func() (err error) {
		var link interface {
			Probe(context.Context, netip.Addr) (net.HardwareAddr, bool, error)
			Close() error
		}
		if log := slog.New(slog.DiscardHandler); a.Is4() {
			link, err = arp.Open(viplab.Interface, log)
		} else {
			link, err = ndp.Open(viplab.Interface, log)
		}
		if err != nil {
			return err
		}
		defer func() { _ = link.Close() }()
		_, is, err = link.Probe(t.Context(), a)
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	return is
}

// testARPAndBGPSideBySide announces the VIP "web" with ARP, and sharedVIP and a pool of LoadBalancer addresses with BGP.
// Each address must be announced only with its own protocol.
func arpAndPools(t *testing.T, proxy *viplab.Proxy) {
	l := patientLab(t, proxy, viplab.Config{
		Hosts: []string{"a", "b"}, VIPs: append(viplab.Web("preemptDelay: 1ms"), shared), Pool: true, Router: viplab.BIRD,
		Advertisements: "[{vips: [shared], pools: [lab]}]",
	})
	a, b := l.Hosts[0], l.Hosts[1]
	const pod = 50 // the last part of the pod's address
	pods, pooled := l.NewPods(t, pod), []netip.Addr{viplab.Address4(130), viplab.Address6(0x130)}
	tcp, udp := viplab.Service(model.TCP, pooled[0], 5432, pod), viplab.Service(model.UDP, pooled[1], 53, pod)
	forwards := func() {
		t.Helper()
		for range 10 {
			for _, s := range []*forward.Service{&tcp, &udp} {
				f, err := viplab.Dial(t.Context(), l.Client, netip.AddrPort{}, s.Key)
				if err != nil {
					t.Fatalf("%s: %v", s.Key, err)
				}
				_ = f.Close()
			}
		}
	}
	l.Start(t)
	l.Serve(t, tcp, udp)
	l.AwaitRoutes(t, slices.Concat(shared.Addrs(), pooled), a, b)
	forwards()

	web := viplab.Web("")[0].Addrs()
	for _, address := range web {
		product.Until(t, "the VIP of ARP is answered", func() bool { return answered(t, pods.Namespace, address) })
	}
	serves(t, l, web)
	l.AwaitRoutes(t, web)
	for _, address := range slices.Concat(shared.Addrs(), pooled) {
		if answered(t, pods.Namespace, address) {
			t.Errorf("a host answers on the link for %s, which BGP announces", address)
		}
	}

	a.KillProxy(t)
	l.AwaitRoutes(t, shared.Addrs(), b)
	l.AwaitRoutes(t, pooled, a, b) // the kernel forwards these Services, so host a keeps announcing them
	forwards()

	l.Serve(t) // removes all Services
	l.AwaitRoutes(t, pooled)
	product.Until(t, "the service addresses are removed", func() bool {
		return !slices.ContainsFunc(b.Namespace.Addresses(t, "lo"), func(p netip.Prefix) bool { return slices.Contains(pooled, p.Addr()) })
	})
}

// testSingleHostRestart restarts the VIP process of the only host. The router must keep the routes meanwhile, so that no client notices.
func loneRestart(t *testing.T, proxy *viplab.Proxy, router viplab.Software) {
	l := patientLab(t, proxy, viplab.Config{
		Hosts: []string{"a"}, VIPs: []viplab.VIP{shared, owned}, Router: router, Advertisements: "[" + advertisements + "]",
	})
	a, both := l.Hosts[0], slices.Concat(shared.Addrs(), owned.Addrs())
	l.Start(t)
	l.AwaitRoutes(t, both, a)
	healthy(t, l)
	load := startLoad(t, l, both)
	a.StopVIP(t)
	load.unharmed(t, "the stop")
	a.StartVIP(t)
	l.Settled(t)
	healthy(t, l)
	load.unharmed(t, "the start")
	load.stop(t)
	a.Order(t, "release", vipclient.Order{VIP: "shared"})
	l.AwaitRoutes(t, shared.Addrs()) // the withdrawal shows that the new process controls the routes
}

// testPoolWithARPAndBGP announces a LoadBalancer address with both protocols: the host that replies to ARP also announces the route.
// The address must move to a host that has a BGP session, and must stay reachable by ARP if no host has one.
func poolOfBoth(t *testing.T, proxy *viplab.Proxy) {
	l := patientLab(t, proxy, viplab.Config{
		Hosts: []string{"a", "b"}, VIPs: viplab.Web(""), Pool: true, Router: viplab.BIRD, Advertisements: "[{pools: [lab], from: arp-owner}]",
	})
	a, b := l.Hosts[0], l.Hosts[1]
	const pod = 50 // the last part of the pod's address
	pods := l.NewPods(t, pod)
	pooled := []netip.Addr{viplab.Address4(130)}
	service := viplab.Service(model.TCP, pooled[0], 5432, pod)
	servedBy := func(owner *viplab.Host) {
		t.Helper()
		l.AwaitRoutes(t, pooled, owner)
		product.Until(t, "the address is answered on the link", func() bool { return answered(t, pods.Namespace, pooled[0]) })
		product.Eventually(t, func() error {
			flow, err := viplab.Dial(t.Context(), l.Client, netip.AddrPort{}, service.Key)
			if err != nil {
				return err
			}
			return flow.Close()
		})
	}
	l.Start(t)
	l.Serve(t, service)
	b.Order(t, "drain", vipclient.Order{})
	servedBy(a)
	l.AwaitRoutes(t, viplab.Web("")[0].Addrs())
	b.Order(t, "undrain", vipclient.Order{})

	t.Log("the router accepts only the host with the lower priority")
	l.Router.Stop(t)
	l.Router.Neighbors = l.Router.Neighbors[1:]
	l.Router.Start(t)
	servedBy(b)

	t.Log("the router is down")
	l.Router.Stop(t)
	says(t, b, "down:", "bgp", "status")
	product.Until(t, "the address is still answered on the link", func() bool { return answered(t, pods.Namespace, pooled[0]) })
}
