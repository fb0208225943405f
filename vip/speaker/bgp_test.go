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

// simRouters is the fake BGP side of one host. Its routes count as withdrawn when the host's process ends.
type simRouters struct {
	host        *simHost
	sessionDown bool
	bfdFailed   bool                // BFD, which checks that the path to the routers works, reports a failure
	withARP     netip.Addr          // the address that is announced by both ARP and BGP
	kernelOnly  netip.Addr          // the address that works without the proxy
	routes      []netip.Addr        // the addresses that the host currently announces
	firstRoutes []netip.Addr        // the addresses in the first announcement of the current process; nil until then
	servers     map[string][]Server // by VIP name: the hosts that have connections of the VIP, or are about to get some
}

func (r *simRouters) Announce(addresses []netip.Addr) {
	r.routes = addresses
	if r.firstRoutes == nil {
		r.firstRoutes = addresses
	}
}

func (r *simRouters) Path(a netip.Addr) Path {
	withARP := a == r.withARP
	onlyARPWorks := withARP && r.sessionDown
	return Path{
		Connected:  !r.sessionDown && r.host.linkUp,
		KernelOnly: a == r.kernelOnly,
		WithARP:    withARP,
		Impeded:    r.bfdFailed || onlyARPWorks,
	}
}

func (r *simRouters) recordServers(vip string, servers []Server) { r.servers[vip] = servers }

func (r *simRouters) setSessionDown(down bool) {
	r.sessionDown = down
	r.notifyHost()
}

// notifyHost makes the host call Path again, so that it notices a changed field.
func (r *simRouters) notifyHost() {
	r.host.command(func(m *machine) { m.linksStale = true })
}

func (h *simHost) announces(a netip.Addr) bool {
	return h.running() && h.routers.Path(a).Connected && slices.Contains(h.routers.routes, a)
}

func (h *simHost) drain() { h.command(func(m *machine) { m.drainedByAdmin = true }) }
func (h *simHost) stop()  { h.command(func(m *machine) { m.stop(h.clock()) }) }

func withMode(mode Mode) func(*VIP) { return func(v *VIP) { v.Mode = mode } }

func (s *simulation) announcers(a netip.Addr) (list []*simHost) {
	for _, h := range s.hosts {
		if h.announces(a) {
			list = append(list, h)
		}
	}
	return list
}

func (s *simulation) announcedBy(hosts ...*simHost) func() bool {
	return func() bool { return slices.Equal(s.announcers(s.vips[0].Addresses[0].IP), hosts) }
}

func startBGPGroup(t *testing.T, hosts int, vips ...VIP) *simulation {
	sim := newSimulation(t, 1, hosts, vips...)
	for _, h := range sim.hosts {
		h.start()
	}
	sim.run(2 * time.Second)
	clear(sim.longestOutage) // the startup does not count as an outage
	return sim
}

func (h *simHost) viewOf(other *simHost) Server {
	for _, s := range h.routers.servers[h.sim.vips[0].Name] {
		if s.Host == other.name {
			return s
		}
	}
	return Server{}
}

func TestAllHealthyHostsAnnounce(t *testing.T) {
	bgpVIP, arpVIP := newVIP("198.51.100.1", withMode(ByAll)), newVIP("192.0.2.10")
	sim := startBGPGroup(t, MaxHosts, bgpVIP, arpVIP)

	sim.runUntil("all announce", 0, sim.announcedBy(sim.hosts...))
	sim.wantStable(time.Second)
	if len(sim.kernelHolders(bgpVIP)) > 0 || sim.arpCache[bgpVIP.Addresses[0].IP] != nil {
		sim.fail("the BGP VIP is configured on an interface, or is in an ARP cache")
	}
	if len(sim.owners(arpVIP)) != 1 || len(sim.announcers(arpVIP.Addresses[0].IP)) > 0 {
		sim.fail("the ARP VIP does not have exactly one owner, or is announced by BGP")
	}
	sim.hosts[0].proxyUp = false
	sim.runUntil("a dead proxy withdraws", 60*time.Millisecond, sim.announcedBy(sim.hosts[1:]...))
	// A VIP that all hosts announce has no owner, so it cannot be moved.
	if err := sim.hosts[1].machine.move(sim.hosts[1].clock(), "198.51.100.1", sim.hosts[2].name); err == nil {
		sim.fail("a VIP without an owner was moved")
	}
}

// A host restarts. Its old process must keep running until the routers have processed its withdrawal. Its new process must tell the other
// hosts that it is joining before it announces the VIP, so that they can prepare for redistributed connections.
func TestAllHostsHearOfAJoinBeforeTheRouters(t *testing.T) {
	sim := startBGPGroup(t, 3, newVIP("198.51.100.1", withMode(ByAll)))
	h := sim.hosts[0]
	h.stop()
	sim.runUntil("a withdrawal", time.Second, sim.announcedBy(sim.hosts[1:]...))
	// The test accepts 90% of convergenceTime, as a tolerance.
	if took := sim.runUntil("the process ends", time.Second, func() bool { return h.machine == nil }); took < convergenceTime*9/10 {
		sim.fail("it ended %s after its withdrawal", took)
	}
	sim.run(time.Second)
	// The other hosts must know that h may still have connections (Draining), although its VIP process is gone (Ended).
	if got := sim.hosts[1].viewOf(h); got != (Server{Host: h.name, Role: Draining, Ended: true}) {
		sim.fail("a host that restarts is %+v, want it to be draining with its process ended", got)
	}
	h.start()
	sim.runUntil("joining", time.Second, func() bool {
		return sim.hosts[1].viewOf(h).Role == Joining && sim.hosts[2].viewOf(h).Role == Joining
	})
	// Again, 90% is enough.
	if took := sim.runUntil("all hosts announce again", time.Second, sim.announcedBy(sim.hosts...)); took < joinDelay*9/10 {
		sim.fail("it announced %s after the others heard of it", took)
	}
	sim.run(time.Second)
	h.kill()
	sim.runUntil("a killed host is out", 20*time.Millisecond, func() bool { return sim.hosts[1].viewOf(h) == Server{} })
	sim.wantNoOutage()
}

func TestPlannedChangesCauseNoOutage(t *testing.T) {
	for _, mode := range []Mode{ByAll, ByOwner} {
		sim := startBGPGroup(t, 2, newVIP("198.51.100.1", withMode(mode)))
		a, b := sim.hosts[0], sim.hosts[1]
		// Drain both hosts. The VIP must stay announced all the same, which wantNoOutage checks at the end.
		a.drain()
		b.drain()
		sim.run(time.Second)
		b.command(func(m *machine) { m.undrain() })
		sim.runUntil("the host that is not drained has it", time.Second, sim.announcedBy(b))
		b.stop()
		sim.runUntil("the drained host is better than none", 2*time.Second, func() bool { return b.machine == nil && sim.announcedBy(a)() })
		b.start()
		sim.runUntil("the restarted host has it again", 2*time.Second, sim.announcedBy(b))
		a.command(func(m *machine) { m.undrain() })
		b.setFaults(grade.NodesUnreachable)
		sim.runUntil("the host that reaches the nodes has it", 4*time.Second, sim.announcedBy(a))
		sim.wantStableAfter(time.Second, 2*time.Second)
		sim.wantNoOutage()
	}
}

// During a handover, both hosts must announce the VIP for convergenceTime, the time that routers get to process a change. The test accepts
// 90% of that time, as a tolerance.
func TestOldOwnerWithdrawsAfterTheNewOneAnnounces(t *testing.T) {
	sim := startBGPGroup(t, 2, newVIP("198.51.100.1", withMode(ByOwner)))
	old := sim.announcers(sim.vips[0].Addresses[0].IP)[0]
	old.drain()
	sim.runUntil("both announce", 50*time.Millisecond, sim.announcedBy(sim.hosts...))
	if took := sim.runUntil("a withdrawal", time.Second, sim.announcedBy(sim.hostAfter(old))); took < convergenceTime*9/10 {
		sim.fail("both announced for %s", took)
	}
	sim.hostAfter(old).powerOff()
	// The drained host takes the VIP back as soon as the other host's heartbeats time out, which takes 150 ms.
	sim.runUntil("a takeover", 170*time.Millisecond, sim.announcedBy(old))
}

func TestHostWithoutASessionIsNotReliedOn(t *testing.T) {
	for _, mode := range []Mode{ByAll, ByOwner} {
		sim := startBGPGroup(t, 2, newVIP("198.51.100.1", withMode(mode)))
		a := sim.announcers(sim.vips[0].Addresses[0].IP)[0]
		b := sim.hostAfter(a)
		a.routers.setSessionDown(true)
		sim.runUntil("the other host has it", 20*time.Millisecond, sim.announcedBy(b))
		b.drain()
		sim.run(time.Second)
		sim.runUntil("a drain leaves it there", 0, sim.announcedBy(b))
		b.routers.setSessionDown(true)
		sim.wantStable(time.Second)
		b.routers.setSessionDown(false)
		sim.runUntil("the route is back with the session", 0, sim.announcedBy(b))
	}
}

// The VIP has two addresses. `web` needs the proxy, and the kernel forwards the traffic of `kernelServed` by itself. If all proxies hang,
// both stay announced, because the proxies may only be busy. If all proxies are dead, only `kernelServed` stays announced.
func TestProxiesThatCannotServe(t *testing.T) {
	for _, mode := range []Mode{ByAll, ByOwner} {
		v := newVIP("198.51.100.1", withMode(mode))
		web, kernelServed := v.Addresses[0].IP, netip.MustParseAddr("198.51.100.9")
		v.Addresses = append(v.Addresses, Address{IP: kernelServed})
		sim := startBGPGroup(t, 2, v)
		for _, h := range sim.hosts {
			h.proxyHangs = true
			h.routers.kernelOnly = kernelServed
			h.routers.notifyHost()
		}
		sim.wantStableAfter(time.Second, time.Second)
		if len(sim.announcers(web)) == 0 {
			sim.fail("%s: all proxies are silent, and nobody announces", mode)
		}
		for _, h := range sim.hosts {
			h.proxyUp = false
		}
		sim.runUntil("dead proxies withdraw", 60*time.Millisecond, sim.announcedBy()) // no host announces the address `web`
		sim.run(time.Second)
		if len(sim.announcers(kernelServed)) == 0 {
			sim.fail("%s: an address that needs no proxy was withdrawn", mode)
		}
	}
}

// During a graceful restart, routers keep a host's routes. They then drop any route that the first announcement of the new process lacks.
// So a host without partners must stop without withdrawing the VIP, and its first announcement must contain the VIP, even if the session is
// not up yet.
func TestLoneHostRestartsWithItsRoutes(t *testing.T) {
	for _, mode := range []Mode{ByAll, ByOwner} {
		sim := startBGPGroup(t, 1, newVIP("198.51.100.1", withMode(mode)))
		h := sim.hosts[0]
		h.stop()
		if h.machine != nil || len(h.routers.routes) != 1 {
			sim.fail("%s: it did not stop at once with its route", mode)
		}
		h.routers.sessionDown = true
		h.start()
		sim.run(time.Second)
		if len(h.routers.firstRoutes) != 1 {
			sim.fail("%s: the first announcement is %v", mode, h.routers.firstRoutes)
		}
	}
}

// One host serves a VIP by ARP, and the other announces the same VIP by BGP. Each must act as if alone.
func TestHostsOfAnotherModeAreIgnored(t *testing.T) {
	arp := newVIP("192.0.2.10")
	sim := newSimulation(t, 1, 2, arp)
	sim.hosts[0].start()
	sim.vips = []VIP{newVIP("192.0.2.10", withMode(ByAll))} // applies only to hosts that start from now on
	sim.hosts[1].start()
	sim.run(2 * time.Second)
	sim.wantStable(2 * time.Second)
	if !slices.Equal(sim.kernelHolders(arp), []election.Host{"edge1"}) {
		sim.fail("the address is on the link at %v, want it only at the ARP host edge1", sim.kernelHolders(arp))
	}
	if !sim.announcedBy(sim.hosts[1])() {
		sim.fail("want only the BGP host to announce the address")
	}
	// An address normally expires quickly in the kernel, so that another host can take it over. The BGP host cannot take this one over, so the
	// ARP host must give it the long lifetime.
	if sim.hosts[0].machine.appliedLifetime != sim.timing.LongLifetime {
		sim.fail("a host that cannot take the VIP over counts as one that can")
	}
}

// After 20 random faults and their repair, all hosts must announce the ECMP VIP, and exactly one host the other VIP.
func TestRandomFaultsWithBGP(t *testing.T) {
	firstSeed, n := seedRange(t)
	allFaults := append(faults(),
		fault{"session down", func(_ *simulation, h, _ *simHost) { h.routers.setSessionDown(true) }},
		fault{"session up", func(_ *simulation, h, _ *simHost) { h.routers.setSessionDown(false) }})
	for seed := firstSeed; seed < firstSeed+n/3; seed++ {
		r := rand.New(rand.NewPCG(seed, 2))
		hostCount := 2 + r.IntN(3)
		sim := newSimulation(t, seed, hostCount, newVIP("198.51.100.1", withMode(ByAll)), newVIP("198.51.100.2", withMode(ByOwner)))
		sim.addTrace("seed %d", seed)
		sim.repair()
		for range 20 {
			f := allFaults[r.IntN(len(allFaults))]
			h := sim.hosts[r.IntN(len(sim.hosts))]
			sim.addTrace("%s: %s", f.name, h.name)
			f.do(sim, h, sim.hostAfter(h))
			sim.run(sim.randomDuration(0, time.Second))
		}
		for range 2 { // twice, because a delayed fault may take effect after the first repair
			sim.run(5 * time.Second)
			sim.repair()
		}
		for _, h := range sim.hosts {
			h.routers.setSessionDown(false)
		}
		// Wait for longer than ignoredOfferBackoff, the time for which a host that has ignored a handover is not offered another one.
		sim.wantStableAfter(ignoredOfferBackoff+2*time.Second, 2*time.Second)
		if !sim.announcedBy(sim.hosts...)() || len(sim.announcers(sim.vips[1].Addresses[0].IP)) != 1 {
			sim.fail("seed %d: the wrong hosts announce", seed)
		}
	}
}

func TestOwnerOfARPAlsoAnnouncesByBGP(t *testing.T) {
	sim := startBGPGroup(t, 2, newVIP("192.0.2.10"))
	for _, h := range sim.hosts {
		h.routers.withARP = sim.vips[0].Addresses[0].IP
		h.routers.notifyHost()
	}
	sim.run(100 * time.Millisecond)
	ownerIndex := slices.IndexFunc(sim.hosts, func(h *simHost) bool { return sim.ownedBy(h)() })
	first := sim.hosts[ownerIndex]
	second := sim.hostAfter(first)
	sim.runUntil("the owner announces", 0, sim.announcedBy(first))

	first.routers.setSessionDown(true)
	sim.runUntil("the host with a session takes over", time.Second, sim.announcedBy(second))
	sim.runUntil("it answers ARP, too", time.Second, sim.ownedBy(second))
	if len(first.routers.routes) > 0 {
		sim.fail("the old owner would still announce %v", first.routers.routes)
	}

	second.routers.setSessionDown(true)
	sim.wantStableAfter(time.Second, 5*time.Second)
	sim.runUntil("ARP goes on without any session", 0, sim.ownedBy(second))
}

func TestHostWithFailedBFDAnnouncesOnlyAsLastResort(t *testing.T) {
	for _, mode := range []Mode{ByAll, ByOwner} {
		sim := startBGPGroup(t, 2, newVIP("198.51.100.1", withMode(mode)))
		setBFDFailed := func(h *simHost, failed bool) {
			h.routers.bfdFailed = failed
			h.routers.notifyHost()
		}
		first := sim.announcers(sim.vips[0].Addresses[0].IP)[0]
		second := sim.hostAfter(first)
		setBFDFailed(first, true)
		sim.runUntil("the host with working BFD announces alone", time.Second, sim.announcedBy(second))
		sim.wantStableAfter(time.Second, 10*time.Second)

		setBFDFailed(second, true)
		sim.wantStableAfter(time.Second, 10*time.Second)
		setBFDFailed(first, false)
		sim.runUntil("the recovered host announces alone", 2*time.Second, sim.announcedBy(first))
		sim.wantNoOutage()

		first.kill()
		sim.runUntil("a host with failed BFD is better than none", 2*time.Second, sim.announcedBy(second))
	}
}
