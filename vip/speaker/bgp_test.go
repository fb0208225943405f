package speaker

import (
	"math/rand/v2"
	"net/netip"
	"slices"
	"testing"
	"time"

	"headgate/vip/election"
	"headgate/vip/grade"
)

// These tests simulate a group of hosts that announce virtual IPs (VIPs) by BGP. In the mode ByOwner one host announces a VIP, and in
// the mode ByAll every healthy host does (ECMP). Time is simulated. runUntil(description, timeout, condition) returns the elapsed time,
// and a timeout of 0 checks the condition at once. wantStableAfter(wait, d) waits, and then checks that no VIP changes state for d.

// simRouters is the fake BGP side of one host. Its routes count as withdrawn when the host's process ends.
type simRouters struct {
	host       *simHost
	down       bool
	bfdFailed  bool
	withARP    netip.Addr // the address for which Path sets WithARP
	kernelOnly netip.Addr // the address that works without the proxy
	routes     []netip.Addr
	first      []netip.Addr // the first announcement of the current process; nil before it
	servers    map[string][]Server
}

func (r *simRouters) Announce(addresses []netip.Addr) {
	if r.routes = addresses; r.first == nil {
		r.first = addresses
	}
}

func (r *simRouters) Path(a netip.Addr) Path {
	return Path{
		Connected: !r.down && r.host.linkUp, KernelOnly: a == r.kernelOnly,
		WithARP: a == r.withARP, Impeded: r.bfdFailed || r.down && a == r.withARP,
	}
}

func (r *simRouters) serve(vip string, servers []Server) { r.servers[vip] = servers }

// setSessionDown also makes the host read all paths again, so tests call it with false after changing another field.
func (r *simRouters) set(down bool) {
	r.down = down
	r.host.command(func(m *machine) { m.linksStale = true })
}

func (h *simHost) announces(a netip.Addr) bool {
	return h.running() && h.routers.Path(a).Connected && slices.Contains(h.routers.routes, a)
}

func (h *simHost) drain() { h.command(func(m *machine) { m.draining = true }) }
func (h *simHost) stop()  { h.command(func(m *machine) { m.stop(h.clock()) }) }

func by(mode Mode) func(*VIP) { return func(v *VIP) { v.Mode = mode } }

func (w *world) announcers(a netip.Addr) (list []*simHost) {
	for _, h := range w.hosts {
		if h.announces(a) {
			list = append(list, h)
		}
	}
	return list
}

// announcedBy returns the condition that exactly these hosts announce the first address of the first VIP.
func (w *world) announcedBy(hosts ...*simHost) func() bool {
	return func() bool { return slices.Equal(w.announcers(w.vips[0].Addresses[0].IP), hosts) }
}

// startBGPGroup starts the given number of hosts, and lets them settle.
func routed(t *testing.T, hosts int, vips ...VIP) *world {
	w := newWorld(t, 1, hosts, vips...)
	for _, h := range w.hosts {
		h.start()
	}
	w.run(2 * time.Second)
	clear(w.gaps)
	return w
}

// viewOf returns the role that h believes the other host to have for the first VIP, or the zero Server if it has none.
func (h *simHost) sees(other *simHost) Server {
	for _, s := range h.routers.servers[h.w.vips[0].Name] {
		if s.Host == other.name {
			return s
		}
	}
	return Server{}
}

func TestAllHealthyHostsAnnounce(t *testing.T) {
	w := routed(t, MaxHosts, vip("198.51.100.1", by(ByAll)), vip("192.0.2.10"))
	w.until("all announce", 0, w.announcedBy(w.hosts...))
	w.quiet(time.Second)
	if len(w.holders(w.vips[0])) > 0 || w.cache[w.vips[0].Addresses[0].IP] != nil {
		w.fail("the BGP VIP is configured on an interface, or is in an ARP cache")
	}
	if len(w.owners(w.vips[1])) != 1 || len(w.announcers(w.vips[1].Addresses[0].IP)) > 0 {
		w.fail("the ARP VIP does not have exactly one owner, or is announced by BGP")
	}
	w.hosts[0].proxy = false
	w.until("a dead proxy withdraws", 60*time.Millisecond, w.announcedBy(w.hosts[1:]...))
	if err := w.hosts[1].machine.move(w.hosts[1].clock(), "198.51.100.1", w.hosts[2].name); err == nil {
		w.fail("a VIP without an owner was moved")
	}
}

// A host restarts. It must keep running until routers have processed its withdrawal. Afterwards it must tell the other hosts that it
// is joining before it announces the VIP, so that they can prepare for redistributed connections.
func TestAllHostsHearOfAJoinBeforeTheRouters(t *testing.T) {
	w := routed(t, 3, vip("198.51.100.1", by(ByAll)))
	h := w.hosts[0]
	h.stop()
	w.until("a withdrawal", time.Second, w.announcedBy(w.hosts[1:]...))
	if took := w.until("the process ends", time.Second, func() bool { return h.machine == nil }); took < overlap*9/10 {
		w.fail("it ended %s after its withdrawal", took)
	}
	w.run(time.Second)
	if got := w.hosts[1].sees(h); got != (Server{h.name, Draining, true}) {
		w.fail("a host that restarts is %+v", got)
	}
	h.start()
	w.until("joining", time.Second, func() bool { return w.hosts[1].sees(h).Role == Joining && w.hosts[2].sees(h).Role == Joining })
	if took := w.until("all hosts announce again", time.Second, w.announcedBy(w.hosts...)); took < joinDelay*9/10 {
		w.fail("it announced %s after the others heard of it", took)
	}
	w.run(time.Second)
	h.kill()
	w.until("a killed host is out", 20*time.Millisecond, func() bool { return w.hosts[1].sees(h) == Server{} })
	w.noGap()
}

func TestPlannedChangesLeaveNoGap(t *testing.T) {
	for _, mode := range []Mode{ByAll, ByOwner} {
		w := routed(t, 2, vip("198.51.100.1", by(mode)))
		a, b := w.hosts[0], w.hosts[1]
		a.drain()
		b.drain()
		w.run(time.Second)
		b.command(func(m *machine) { m.undrain() })
		w.until("the host that is not drained has it", time.Second, w.announcedBy(b))
		b.stop()
		w.until("the drained host is better than none", 2*time.Second, func() bool { return b.machine == nil && w.announcedBy(a)() })
		b.start()
		w.until("the restarted host has it again", 2*time.Second, w.announcedBy(b))
		a.command(func(m *machine) { m.undrain() })
		b.has(grade.Network)
		w.until("the host that reaches the nodes has it", 4*time.Second, w.announcedBy(a))
		w.quietAfter(time.Second, 2*time.Second)
		w.noGap()
	}
}

func TestOldOwnerWithdrawsAfterTheNewOneAnnounces(t *testing.T) {
	w := routed(t, 2, vip("198.51.100.1", by(ByOwner)))
	old := w.announcers(w.vips[0].Addresses[0].IP)[0]
	old.drain()
	w.until("both announce", 50*time.Millisecond, w.announcedBy(w.hosts...))
	if took := w.until("a withdrawal", time.Second, w.announcedBy(w.other(old))); took < overlap*9/10 {
		w.fail("both announced for %s", took)
	}
	w.other(old).powerOff()
	w.until("a takeover", 170*time.Millisecond, w.announcedBy(old))
}

func TestHostWithoutASessionIsNotReliedOn(t *testing.T) {
	for _, mode := range []Mode{ByAll, ByOwner} {
		w := routed(t, 2, vip("198.51.100.1", by(mode)))
		a := w.announcers(w.vips[0].Addresses[0].IP)[0]
		b := w.other(a)
		a.routers.set(true)
		w.until("the other host has it", 20*time.Millisecond, w.announcedBy(b))
		b.drain()
		w.run(time.Second)
		w.until("a drain leaves it there", 0, w.announcedBy(b))
		b.routers.set(true)
		w.quiet(time.Second)
		b.routers.set(false)
		w.until("the route is back with the session", 0, w.announcedBy(b))
	}
}

// If all proxies hang, the VIP stays announced, because they may only be busy. If all are dead, only the address that the kernel
// serves by itself stays announced.
func TestProxiesThatCannotServe(t *testing.T) {
	for _, mode := range []Mode{ByAll, ByOwner} {
		v := vip("198.51.100.1", by(mode))
		web, forwarded := v.Addresses[0].IP, netip.MustParseAddr("198.51.100.9")
		v.Addresses = append(v.Addresses, Address{IP: forwarded})
		w := routed(t, 2, v)
		for _, h := range w.hosts {
			h.hangs, h.routers.kernelOnly = true, forwarded
			h.routers.set(false)
		}
		w.quietAfter(time.Second, time.Second)
		if len(w.announcers(web)) == 0 {
			w.fail("%s: all proxies are silent, and nobody announces", mode)
		}
		for _, h := range w.hosts {
			h.proxy = false
		}
		w.until("dead proxies withdraw", 60*time.Millisecond, w.announcedBy())
		w.run(time.Second)
		if len(w.announcers(forwarded)) == 0 {
			w.fail("%s: an address that needs no proxy was withdrawn", mode)
		}
	}
}

// During a graceful restart, routers keep a host's routes, and then drop any route that its first announcement lacks. So that
// announcement must contain the VIP, even if the session is not up yet.
func TestLoneHostRestartsWithItsRoutes(t *testing.T) {
	for _, mode := range []Mode{ByAll, ByOwner} {
		w := routed(t, 1, vip("198.51.100.1", by(mode)))
		h := w.hosts[0]
		h.stop()
		if h.machine != nil || len(h.routers.routes) != 1 {
			w.fail("%s: it did not stop at once with its route", mode)
		}
		h.routers.down = true
		h.start()
		w.run(time.Second)
		if len(h.routers.first) != 1 {
			w.fail("%s: the first announcement is %v", mode, h.routers.first)
		}
	}
}

// One host serves a VIP by ARP, as release 0.2 always does, and the other announces the same VIP by BGP. Each must act as if alone.
func TestHostsOfAnotherModeAreIgnored(t *testing.T) {
	arp := vip("192.0.2.10")
	w := newWorld(t, 1, 2, arp)
	w.hosts[0].start()
	w.vips = []VIP{vip("192.0.2.10", by(ByAll))}
	w.hosts[1].start()
	w.run(2 * time.Second)
	w.quiet(2 * time.Second)
	if !slices.Equal(w.holders(arp), []election.Host{"edge1"}) || !w.announcedBy(w.hosts[1])() {
		w.fail("the address is on the link at %v", w.holders(arp))
	}
	if w.hosts[0].machine.lifetime != w.timing.Lasting {
		w.fail("a host that cannot take the VIP over counts as one that can")
	}
}

// After 20 random faults and their repair, all hosts must announce the ECMP VIP, and exactly one host the other VIP.
func TestRandomFaultsWithBGP(t *testing.T) {
	first, n := seeds(t)
	all := append(faults(),
		fault{"session down", func(_ *world, h, _ *simHost) { h.routers.set(true) }},
		fault{"session up", func(_ *world, h, _ *simHost) { h.routers.set(false) }})
	for seed := first; seed < first+n/3; seed++ {
		r := rand.New(rand.NewPCG(seed, 2))
		w := newWorld(t, seed, 2+r.IntN(3), vip("198.51.100.1", by(ByAll)), vip("198.51.100.2", by(ByOwner)))
		w.note("seed %d", seed)
		w.repair()
		for range 20 {
			f, h := all[r.IntN(len(all))], w.hosts[r.IntN(len(w.hosts))]
			w.note("%s: %s", f.name, h.name)
			f.do(w, h, w.other(h))
			w.run(w.between(0, time.Second))
		}
		for range 2 { // twice, because a delayed fault may take effect after the first repair
			w.run(5 * time.Second)
			w.repair()
		}
		for _, h := range w.hosts {
			h.routers.set(false)
		}
		w.quietAfter(skipPause+2*time.Second, 2*time.Second)
		if !w.announcedBy(w.hosts...)() || len(w.announcers(w.vips[1].Addresses[0].IP)) != 1 {
			w.fail("seed %d: the wrong hosts announce", seed)
		}
	}
}

func TestOwnerOfARPAlsoAnnouncesByBGP(t *testing.T) {
	w := routed(t, 2, vip("192.0.2.10"))
	for _, h := range w.hosts {
		h.routers.withARP = w.vips[0].Addresses[0].IP
		h.routers.set(false)
	}
	w.run(100 * time.Millisecond)
	first := w.hosts[slices.IndexFunc(w.hosts, func(h *simHost) bool { return w.ownedBy(h)() })]
	second := w.other(first)
	w.until("the owner announces", 0, w.announcedBy(first))

	first.routers.set(true)
	w.until("the host with a session takes over", time.Second, w.announcedBy(second))
	w.until("it answers ARP, too", time.Second, w.ownedBy(second))
	if len(first.routers.routes) > 0 {
		w.fail("the old owner would still announce %v", first.routers.routes)
	}

	second.routers.set(true)
	w.quietAfter(time.Second, 5*time.Second)
	w.until("ARP goes on without any session", 0, w.ownedBy(second))
}

func TestHostWithFailedBFDAnnouncesOnlyAsLastResort(t *testing.T) {
	for _, mode := range []Mode{ByAll, ByOwner} {
		w := routed(t, 2, vip("198.51.100.1", by(mode)))
		setBFDFailed := func(h *simHost, failed bool) {
			h.routers.bfdFailed = failed
			h.routers.set(false)
		}
		first := w.announcers(w.vips[0].Addresses[0].IP)[0]
		second := w.other(first)
		setBFDFailed(first, true)
		w.until("the host with working BFD announces alone", time.Second, w.announcedBy(second))
		w.quietAfter(time.Second, 10*time.Second)

		setBFDFailed(second, true)
		w.quietAfter(time.Second, 10*time.Second)
		setBFDFailed(first, false)
		w.until("the recovered host announces alone", 2*time.Second, w.announcedBy(first))
		w.noGap()

		first.kill()
		w.until("a host with failed BFD is better than none", 2*time.Second, w.announcedBy(second))
	}
}
