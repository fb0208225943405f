package peering_test

import (
	"fmt"
	"net/netip"
	"os"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/vishvananda/netlink"

	"headgate/gateway/bgpconfig"
	"headgate/test/kit/viplab"
	"headgate/vip/bgp"
)

// Two hosts announce the same IPv4 and IPv6 addresses, one over an IPv4 session and one over an IPv6 session, both with a password.
// The router's next hops must be correct after rapid announcements and withdrawals, a restart of a host, and a restart of the router.
func TestFlapsAndRestarts(t *testing.T) {
	withEachRouter(t, func(t *testing.T, r *viplab.Router, _ viplab.Software) {
		a := attach(t, r, func(h *host, n *viplab.Neighbor) {
			h.peer.PasswordFile, n.Password = passwordFile(t, "sesame"), "sesame"
			h.peer.BFD, n.BFD = patientBFD, true
		})
		b := attach(t, r, func(h *host, n *viplab.Neighbor) {
			h.peer.Address, n.Address = netip.AddrPortFrom(h.Router6, 179), h.Host6
			h.peer.Password, n.Password = "other", "other"
			h.peer.BFD, n.BFD = patientBFD, true
		})
		r.Start(t)
		a.start(t, both...)
		b.start(t, both...)
		shared := func() {
			t.Helper()
			a.routed(t, vip4, a.Host4, b.Host4)
			a.routed(t, vip6, a.Host6, b.Host6)
			a.until(t, "nothing is wrong", func() bool { return a.session().Problem()+b.session().Problem() == "" })
		}
		shared()

		for range 100 {
			a.Announce(both)
			a.Announce(nil)
		}
		if err := a.Flush(t.Context()); err != nil || len(a.Routes()) > 0 {
			t.Errorf("after the flush: %v, %v", err, a.Routes())
		}
		a.routed(t, vip4, b.Host4)
		a.routed(t, vip6, b.Host6)
		if a.Reach(vip6) == bgp.Unreached || a.Reach(a.Host4) != bgp.Unreached {
			t.Error("Reach must report exactly the addresses in the advertised ranges as reachable")
		}
		a.Announce(both)
		shared()

		b.stop()
		a.routed(t, vip4, a.Host4)
		deleted := deletions(t, r)
		b.start(t, both...)
		shared()
		if routes := deleted(); slices.Contains(routes, vip4) || slices.Contains(routes, vip6) {
			t.Errorf("while a host joined, the router had no route for a moment: it deleted %v", routes)
		}

		r.Stop(t)
		a.until(t, "the session is down", func() bool { return a.Reach(vip4) == bgp.Unreached })
		r.Start(t)
		shared()
	})
}

// watchRouteDeletions watches the router's kernel routes. The returned function stops that, and returns the deleted destinations.
func deletions(t *testing.T, r *viplab.Router) func() []netip.Addr {
	updates, done := make(chan netlink.RouteUpdate), make(chan struct{})
	if err := r.Namespace.Do(func() error { return netlink.RouteSubscribe(updates, done) }); err != nil {
		t.Fatal(err)
	}
	return func() (deleted []netip.Addr) {
		// Add a marker route. When its update arrives, all earlier updates have been read.
		last := &netlink.Route{Dst: netlink.NewIPNet(netip.MustParseAddr("192.0.2.99").AsSlice()), Type: syscall.RTN_BLACKHOLE}
		if err := r.Namespace.Netlink().RouteAdd(last); err != nil {
			t.Fatal(err)
		}
		end := sync.OnceFunc(func() { close(done) })
		for u := range updates {
			if u.Dst.IP.Equal(last.Dst.IP) {
				end()
			} else if u.Type == syscall.RTM_DELROUTE {
				deleted = append(deleted, netip.MustParseAddr(u.Dst.IP.String()))
			}
		}
		return deleted
	}
}

// The test checks path attributes over an eBGP and an iBGP session, live reconfiguration, and 1,000 routes at once.
func TestAttributesAndManyAddresses(t *testing.T) {
	withEachRouter(t, func(t *testing.T, r *viplab.Router, software viplab.Software) {
		attributes := bgpconfig.Attributes{
			Communities: []bgpconfig.Community{"64512:100", "4200000000:1:2"}, LocalPref: new(uint32(250)), MED: new(uint32(7)), Prepend: 2,
		}
		external := attach(t, r, func(h *host, n *viplab.Neighbor) {
			h.peer.LocalASN, n.ASN, h.announces.Attributes = 4200000000, 4200000000, attributes
		})
		internal := attach(t, r, func(h *host, n *viplab.Neighbor) {
			h.peer.LocalASN, n.ASN, h.announces.Attributes, h.announces.Length4 = viplab.RouterASN, viplab.RouterASN, attributes, 24
		})
		r.Start(t)
		external.start(t, both...)
		internal.start(t, vip4)
		path, rest, preference := "4200000000 4200000000 4200000000", []string{"64512:100", "4200000000:1:2", "metric 7"}, "localpref 250"
		if software == viplab.BIRD {
			rest, preference = []string{"(64512,100)", "(4200000000, 1, 2)", "med: 7"}, "local_pref: 250"
		}
		external.shows(t, "198.51.100.1/32", append(rest, path)...)
		external.shows(t, "2001:db8:ffff::1/128", append(rest, path)...)
		internal.shows(t, "198.51.100.0/24", append(rest, preference)...)
		internal.stop()

		// Changing the attributes or the peer's list of hosts, or adding a second peer, must not reset the session.
		drops := external.session().Drops
		external.announces.Communities, external.peer.Hosts = []bgpconfig.Community{"64512:200"}, []string{external.Host4.String(), "edge9"}
		plan := external.plan()
		plan.Peers = append(plan.Peers, external.peer)
		plan.Peers[1].Name, plan.Peers[1].Address = "second", netip.AddrPortFrom(external.Router6, 1179)
		external.Configure(plan)
		external.shows(t, "198.51.100.1/32", map[viplab.Software]string{viplab.FRR: "64512:200", viplab.BIRD: "(64512,200)"}[software])

		var many []netip.Addr
		for a, b := vip4, vip6; len(many) < 1000; a, b = a.Next(), b.Next() {
			many = append(many, a, b)
		}
		for _, addresses := range [][]netip.Addr{many, both} {
			external.Announce(addresses)
			external.until(t, fmt.Sprint(len(addresses), " routes"), func() bool { return len(r.Routes(t)) == len(addresses) })
		}
		if external.session().Drops != drops || len(external.Status().Sessions) != 2 {
			t.Errorf("after the new plan: %+v", external.Status())
		}
		external.peer.HoldTime = time.Minute
		external.Configure(external.plan())
		external.until(t, "the changed peer has a new session", func() bool { return external.session().HoldSeconds == 60 })
	})
}

// Each case misconfigures one session. The status must name the right fault and give a hint, but never show the password ("hidden").
func TestFaultsAreToldApart(t *testing.T) {
	withEachRouter(t, func(t *testing.T, r *viplab.Router, _ viplab.Software) {
		wrong, open := passwordFile(t, "hidden"), passwordFile(t, "hidden")
		if err := os.Chmod(open, 0o644); err != nil {
			t.Fatal(err)
		}
		cases := []struct {
			fault  bgpconfig.Fault
			says   string
			change func(*host, *viplab.Neighbor)
			host   *host
		}{
			{
				fault: bgpconfig.WrongPassword, says: "compare the passwords", change: func(h *host, n *viplab.Neighbor) {
					h.peer.PasswordFile, n.Password = wrong, "sesame"
				},
			},
			{
				fault: bgpconfig.WrongPassword, says: "only without a password", change: func(h *host, _ *viplab.Neighbor) { h.peer.Password = "hidden" },
			},
			{fault: bgpconfig.NoAnswer, says: "write passwordFile", change: func(_ *host, n *viplab.Neighbor) { n.Password = "sesame" }},
			{fault: bgpconfig.WrongPeerASN, says: "write asn: 64500", change: func(h *host, _ *viplab.Neighbor) { h.peer.ASN++ }},
			{fault: bgpconfig.WrongLocalASN, says: "ASN 64513", change: func(h *host, _ *viplab.Neighbor) { h.peer.LocalASN++ }},
			{fault: bgpconfig.PortClosed, change: func(h *host, _ *viplab.Neighbor) { h.peer.Address = netip.AddrPortFrom(h.Router4, 1179) }},
			{fault: bgpconfig.PortClosed, change: func(h *host, _ *viplab.Neighbor) {
				h.peer.Address, h.peer.Password = netip.AddrPortFrom(h.Router4, 1179), "hidden"
			}},
			{fault: bgpconfig.Rejected, says: "as a neighbor", change: func(_ *host, n *viplab.Neighbor) { n.Address = n.Address.Next() }},
			{fault: bgpconfig.Unreachable, change: func(h *host, _ *viplab.Neighbor) { h.peer.Address = netip.AddrPortFrom(h.Host4.Next(), 179) }},
			{fault: bgpconfig.Unreachable, says: "multihop: true", change: func(h *host, _ *viplab.Neighbor) {
				h.RouteThrough(t, h.namespace)
				h.peer.Address = netip.AddrPortFrom(viplab.SubnetOf(1).Router4, 179)
			}},
			{fault: bgpconfig.LocalError, says: "0640", change: func(h *host, _ *viplab.Neighbor) { h.peer.PasswordFile = open }},
		}
		for i := range cases {
			cases[i].host = attach(t, r, cases[i].change)
		}
		// Neither router supports the TCP Authentication Option (TCP-AO), and few kernels do. The session must fail, not fall back to plain TCP.
		ao := attach(t, r, func(h *host, _ *viplab.Neighbor) {
			h.peer.Password, h.peer.AO = "hidden", bgpconfig.AO{Algorithm: bgpconfig.HMACSHA1}
		})
		r.Start(t)
		ao.start(t, vip4)
		for _, c := range cases {
			c.host.start(t, vip4)
		}
		for _, c := range cases {
			c.host.until(t, string(c.fault)+" "+c.says, func() bool {
				s := c.host.session()
				return s.Fault == c.fault && strings.Contains(s.Message, c.says) && !strings.Contains(s.Message, "hidden")
			})
		}
		ao.until(t, "TCP-AO fails", func() bool {
			s := ao.session()
			return s.Fault == bgpconfig.WrongPassword || s.Fault == bgpconfig.LocalError && strings.Contains(s.Message, "remove tcpAO")
		})
		// A corrected password file must take effect without a restart.
		writePassword(t, wrong, "sesame")
		cases[0].host.routed(t, vip4, cases[0].host.Host4)
	})
}

// A directly connected host and a multihop host go silent. The hold time is ten minutes, so only BFD can remove their routes in time.
func TestBFDFindsDeadHosts(t *testing.T) {
	withEachRouter(t, func(t *testing.T, r *viplab.Router, software viplab.Software) {
		standard := bgpconfig.BFD{Transmit: bgpconfig.DefaultBFDInterval, Receive: bgpconfig.DefaultBFDInterval, Multiplier: bgpconfig.DefaultBFDMultiplier}
		near := attach(t, r, func(h *host, n *viplab.Neighbor) { h.peer.BFD, n.BFD = standard, true })
		far := attach(t, r, func(h *host, n *viplab.Neighbor) {
			h.RouteThrough(t, h.namespace)
			h.peer.Address, h.peer.Multihop, h.peer.BFD = netip.AddrPortFrom(near.Router4, 179), true, standard
			n.Multihop, n.BFD = near.Router4, true
		})
		// Another routing daemon on the host already listens on the BGP and BFD ports. The speaker must work anyway.
		local := viplab.RouterIn(t, software, near.namespace)
		local.Neighbors = []viplab.Neighbor{{Address: near.Host4.Next(), ASN: viplab.HostASN, BFD: true}}
		local.Start(t)
		r.Start(t)
		near.start(t, vip4)
		far.start(t, vip4.Next())
		for address, h := range map[netip.Addr]*host{vip4: near, vip4.Next(): far} {
			h.until(t, "BFD is up at 50 ms x 3", func() bool { return h.session().BFDDetectionMillis == 150 && len(r.NextHops(t, address)) == 1 })
			silence := &netlink.Route{Dst: netlink.NewIPNet(near.Router4.AsSlice()), Type: syscall.RTN_BLACKHOLE}
			if err := h.namespace.Netlink().RouteAdd(silence); err != nil {
				t.Fatal(err)
			}
			h.routed(t, address) // without next hops, this waits until the route is gone
			h.until(t, "the host has noticed, too", func() bool { return !h.Established() })
			if err := h.namespace.Netlink().RouteDel(silence); err != nil {
				t.Fatal(err)
			}
			h.routed(t, address, h.Host4)
		}
	})
}

// During a graceful restart, the router must keep both routes. It must drop the route that the new speaker does not announce again.
func TestGracefulRestart(t *testing.T) {
	withEachRouter(t, func(t *testing.T, r *viplab.Router, _ viplab.Software) {
		h := attach(t, r, func(h *host, n *viplab.Neighbor) {
			h.peer.GracefulRestart, h.peer.BFD, n.BFD = 2*time.Minute, patientBFD, true
		})
		r.Start(t)
		h.start(t, both...)
		h.routed(t, vip6, h.Host6)
		h.until(t, "BFD is up", func() bool { return h.session().BFD == "up" })
		h.KeepRoutes()
		h.stop()
		time.Sleep(300 * time.Millisecond) // gives the router time to drop the routes by mistake
		if routes := r.Routes(t); len(routes) != 2 {
			t.Errorf("routes during the restart: %v\n%s", routes, r.Tail())
		}
		h.start(t, vip4)
		h.routed(t, vip6)
		h.routed(t, vip4, h.Host4)
		h.stop()
		h.routed(t, vip4)
	})
}

func TestHostWithoutIPv4AnnouncesIPv4(t *testing.T) {
	t.Parallel()
	r := viplab.NewRouter(t, viplab.BIRD)
	h := attach(t, r, func(h *host, n *viplab.Neighbor) {
		h.peer.Address, n.Address = netip.AddrPortFrom(h.Router6, 179), h.Host6
	})
	h.namespace.RemoveAddress(t, viplab.Interface, netip.PrefixFrom(h.Host4, 24))
	r.Start(t)
	h.start(t, vip4)
	h.routed(t, vip4, h.Host6)
	h.Announce(nil)
	h.routed(t, vip4)
}

// A firewall blocks BFD on one session, while BGP itself still works. The host must keep announcing over that session while it has no
// other, and must stop as soon as a healthy second session exists.
func TestRouterWithFailedBFDGetsRoutesOnlyAsLastResort(t *testing.T) {
	withEachRouter(t, func(t *testing.T, r *viplab.Router, _ viplab.Software) {
		h := attach(t, r, func(h *host, n *viplab.Neighbor) {
			h.peer.BFD = bgpconfig.BFD{Transmit: 50 * time.Millisecond, Receive: 50 * time.Millisecond, Multiplier: 10}
			n.BFD = true
		})
		r.Neighbors = append(r.Neighbors, viplab.Neighbor{Address: h.Host6, ASN: viplab.HostASN})
		firewall := func(command string) {
			if out, err := r.Namespace.Shell("nft '" + command + "'"); err != nil {
				t.Fatal(err, out)
			}
		}
		r.Start(t)
		h.start(t, vip4)
		h.until(t, "BFD is up", func() bool { return h.session().BFD == "up" && h.session().Established })

		firewall("add table ip lab; add chain ip lab in { type filter hook input priority 0; }; add rule ip lab in udp dport 3784 drop")
		h.until(t, "the only session is back, and has the route", func() bool {
			s := h.session()
			return s.Drops > 0 && s.Announced == 1 && h.Reach(vip4) == bgp.Doubtful && strings.Contains(s.Problem(), "BFD has failed")
		})

		plan := h.plan()
		second := h.peer
		second.Name = "second"
		second.Address = netip.AddrPortFrom(h.Router6, 179)
		second.BFD = bgpconfig.BFD{}
		plan.Peers = append(plan.Peers, second)
		h.Configure(plan)
		h.until(t, "only the second session has the route", func() bool {
			routes := h.Routes()
			return h.session().Established && len(routes) == 1 && slices.Equal(routes[0].Peers, []string{"second"})
		})

		firewall("delete table ip lab")
		h.until(t, "the first session has the route again", func() bool { return h.session().Announced == 1 && h.session().Problem() == "" })
	})
}

func TestOpenBGPDTakesBothFamiliesAndNamesItsHoldTime(t *testing.T) {
	t.Parallel()
	r := viplab.NewRouter(t, viplab.OpenBGPD)
	good := attach(t, r, func(h *host, _ *viplab.Neighbor) {
		h.announces.Communities = []bgpconfig.Community{"64512:100", "64512:1:2"}
	})
	hasty := attach(t, r, func(h *host, n *viplab.Neighbor) {
		h.peer.HoldTime = 9 * time.Second
		n.Settings = []string{"holdtime min 20"}
	})
	r.Start(t)
	good.start(t, both...)
	hasty.start(t)
	good.shows(t, "198.51.100.1/32", good.Host4.String(), "64512:100", "64512:1:2")
	good.shows(t, "2001:db8:ffff::1/128", good.Host6.String(), "64512:100")
	hasty.until(t, "the status names holdTime", func() bool {
		return hasty.session().Fault == bgpconfig.WrongHoldTime && strings.Contains(hasty.session().Message, "write a longer holdTime")
	})
}

func TestOptionsOfFRR(t *testing.T) {
	t.Parallel()
	r := viplab.NewRouter(t, viplab.FRR)
	extended := attach(t, r, func(_ *host, n *viplab.Neighbor) { n.Settings = []string{"extended-optional-parameters"} })
	limited := attach(t, r, func(_ *host, n *viplab.Neighbor) { n.Settings = []string{"maximum-prefix 1"} })
	r.Start(t)
	extended.start(t, vip4)
	var tooMany []netip.Addr // FRR 8.4 tolerates one prefix beyond its limit
	for a := vip4.Next(); len(tooMany) < 4; a = a.Next() {
		tooMany = append(tooMany, a)
	}
	limited.start(t, tooMany...)
	extended.routed(t, vip4, extended.Host4)
	limited.until(t, "the status keeps the router's reason", func() bool {
		s := limited.session()
		return s.Fault == bgpconfig.Rejected && strings.Contains(s.Message, "maximum number of prefixes reached, the limit is 1")
	})
}
