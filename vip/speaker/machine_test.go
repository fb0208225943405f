package speaker

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"testing"
	"time"

	"headgate/vip/election"
)

// These tests run the failover logic for virtual IPs (VIPs) on simulated hosts, with a simulated clock and network.
//
// h.machine is the speaker's state machine, or nil while the speaker is not running.
//
// A VIP's "owner" is a host whose speaker believes that it has the VIP. A "holder" is a host whose kernel has the address. For example, if
// the owner's speaker is killed, the host is still a holder until the address expires in its kernel.
//
// Tests often change h.machine directly, and then call h.step, which lets the machine react. They cut the network with two slices:
// clearing h.heartbeatsTo[i] blocks only h's heartbeats to host i, and clearing h.l2To[i] blocks all of that traffic, including ARP.

func newVIP(ip string, options ...func(*VIP)) VIP {
	a := netip.MustParseAddr(ip)
	v := VIP{Name: ip, Addresses: []Address{{IP: a, Bits: a.BitLen(), Interface: "eth0"}}}
	for _, o := range options {
		o(&v)
	}
	return v
}

func noPreempt(v *VIP)                        { v.NoPreempt = true }
func preemptAfter(d time.Duration) func(*VIP) { return func(v *VIP) { v.PreemptDelay = d } }

func startGroup(t *testing.T, hosts int, vips ...VIP) *simulation {
	t.Helper()
	return startGroupWithSeed(t, 1, hosts, vips...)
}

func startGroupWithSeed(t *testing.T, seed uint64, hosts int, vips ...VIP) *simulation {
	t.Helper()
	sim := newSimulation(t, seed, hosts, vips...)
	for _, h := range sim.hosts {
		h.start()
	}
	sim.runUntil("one owner each", time.Second, sim.oneOwnerEach)
	sim.run(2 * time.Second)
	// The time before the first election does not count as an outage.
	sim.longestOutage = map[string]time.Duration{}
	sim.outageStart = map[string]time.Duration{}
	return sim
}

func (s *simulation) oneOwnerEach() bool {
	for _, v := range s.vips {
		if len(s.owners(v)) != 1 {
			return false
		}
	}
	return true
}

func (s *simulation) hasOneHolder() bool { return len(s.kernelHolders(s.vips[0])) == 1 }

func (s *simulation) owner() *simHost {
	s.t.Helper()
	owners := s.owners(s.vips[0])
	if len(owners) != 1 {
		s.fail("owners %v, want one", owners)
	}
	return s.host(owners[0])
}

func (s *simulation) host(name election.Host) *simHost {
	i := slices.IndexFunc(s.hosts, func(h *simHost) bool { return h.name == name })
	return s.hosts[i]
}

func (s *simulation) hostAfter(h *simHost) *simHost { return s.hosts[(h.index+1)%len(s.hosts)] }

func (s *simulation) wantNoOutage() {
	s.t.Helper()
	for name, gap := range s.longestOutage {
		if gap > 0 {
			s.fail("%s had no owner for %s", name, gap)
		}
	}
}

func (s *simulation) ownedBy(h *simHost) func() bool {
	return func() bool { return slices.Equal(s.owners(s.vips[0]), []election.Host{h.name}) }
}

// wantStable runs the simulation for d, and checks that no transition happens. A transition is one change of a VIP's state (Init, Backup or
// Active) on one host.
func (s *simulation) wantStable(d time.Duration) {
	s.t.Helper()
	before := s.transitions
	s.run(d)
	if s.transitions != before {
		s.fail("%d transitions while the VIPs should be stable", s.transitions-before)
	}
}

func TestLoneHostTakesTheVIP(t *testing.T) {
	sim := newSimulation(t, 1, 1, newVIP("192.0.2.10"))
	sim.hosts[0].start()
	took := sim.runUntil("an owner", time.Second, sim.oneOwnerEach)
	if took > 150*time.Millisecond {
		t.Errorf("a lone host took %s", took)
	}
	sim.wantStable(200 * time.Second)
	// An address expires in the kernel unless the speaker refreshes it. Its lifetime is 2 s if another host could take over. Here no host
	// could, so the address must have the long lifetime of a minute.
	if sim.owner().machine.appliedLifetime != time.Minute {
		t.Error("a lone host's address has the short lifetime")
	}
}

func TestStartAllAtOnce(t *testing.T) {
	for hosts := 2; hosts <= 5; hosts++ {
		sim := newSimulation(t, uint64(hosts), hosts, newVIP("192.0.2.10"), newVIP("2001:db8::10"))
		for _, h := range sim.hosts {
			h.start()
		}
		took := sim.runUntil("one owner each", time.Second, sim.oneOwnerEach)
		startTransitions := hosts * 2 // at its start, each host makes the transition from Init to Backup for both VIPs
		sim.run(30 * time.Second)
		// Two more transitions are expected, because each of the two VIPs becomes Active on one host.
		if sim.transitions != startTransitions+2 {
			sim.fail("%d transitions of %d hosts, want %d", sim.transitions, hosts, startTransitions+2)
		}
		t.Logf("%d hosts: one owner after %s", hosts, took)
	}
}

func TestStartWithoutAMember(t *testing.T) {
	sim := newSimulation(t, 1, 3, newVIP("192.0.2.10"))
	sim.hosts[0].start()
	sim.hosts[1].start()
	sim.runUntil("one owner", time.Second, sim.oneOwnerEach)
	sim.hosts[2].start()
	sim.run(time.Second)
	sim.owner()
}

// If the owner's speaker is killed, another host takes over at once. The old address then expires after its lifetime of 2 s.
func TestSpeakerKilled(t *testing.T) {
	for hosts := 2; hosts <= 5; hosts++ {
		sim := startGroup(t, hosts, newVIP("192.0.2.10"))
		old := sim.owner()
		old.kill()
		took := sim.runUntil("another owner", time.Second, func() bool { return len(sim.owners(sim.vips[0])) == 1 })
		if took > 20*time.Millisecond {
			t.Errorf("taken over after %s", took)
		}
		sim.runUntil("the old address expires", sim.timing.Lifetime+kernelMargin, sim.hasOneHolder)
		sim.wantNoOutage()
		old.start()
		sim.run(time.Second)
		sim.owner()
		sim.wantNoOutage()
	}
}

// The only running speaker restarts before its address expires. It must adopt the address without an outage.
func TestRestartAdopts(t *testing.T) {
	sim := newSimulation(t, 1, 2, newVIP("192.0.2.10"))
	h := sim.hosts[0]
	h.start()
	sim.runUntil("an owner", time.Second, sim.oneOwnerEach)
	sim.run(time.Minute)
	sim.longestOutage = map[string]time.Duration{}
	h.kill()
	sim.run(30 * time.Second)
	h.start()
	sim.runUntil("adopted", time.Second, sim.oneOwnerEach)
	if got := h.vipState(sim.vips[0]).reason; got != Adopted {
		t.Errorf("owner again by %s", got)
	}
	sim.wantStable(2 * time.Minute)
	sim.wantNoOutage()
}

// If no other host can take over, a stopping speaker leaves the address in the kernel, and adopts it at its next start.
func TestStopAlone(t *testing.T) {
	sim := newSimulation(t, 1, 2, newVIP("192.0.2.10"))
	h := sim.hosts[0]
	h.start()
	sim.hosts[1].proxyUp = false
	sim.hosts[1].start()
	sim.runUntil("an owner", time.Second, sim.oneOwnerEach)
	sim.longestOutage = map[string]time.Duration{}
	h.machine.stop(h.clock())
	h.step()
	if h.machine != nil {
		t.Fatal("still runs")
	}
	sim.run(50 * time.Second)
	h.start()
	sim.runUntil("adopted", time.Second, sim.oneOwnerEach)
	sim.wantNoOutage()
}

func TestPlannedMoves(t *testing.T) {
	for name, leave := range map[string]func(sim *simulation, h *simHost){
		"stop":  func(_ *simulation, h *simHost) { h.machine.stop(h.clock()) },
		"drain": func(_ *simulation, h *simHost) { h.machine.drainedByAdmin = true },
		"move": func(sim *simulation, h *simHost) {
			if err := h.machine.move(h.clock(), "192.0.2.10", sim.hostAfter(h).name); err != nil {
				sim.fail("%v", err)
			}
		},
		"release": func(sim *simulation, h *simHost) {
			if err := h.machine.release("192.0.2.10"); err != nil {
				sim.fail("%v", err)
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			sim := startGroup(t, 3, newVIP("192.0.2.10"))
			old := sim.owner()
			leave(sim, old)
			old.step()
			took := sim.runUntil("one other owner", time.Second, func() bool {
				return sim.oneOwnerEach() && !slices.Contains(sim.owners(sim.vips[0]), old.name)
			})
			if took > 20*time.Millisecond {
				t.Errorf("moved after %s", took)
			}
			sim.wantStable(time.Minute)
			sim.wantNoOutage()
			if n := len(sim.kernelHolders(sim.vips[0])); n != 1 {
				t.Errorf("%d kernels hold the address", n)
			}
		})
	}
}

// A move can be ordered on any host, and the new owner then keeps the VIP although another host ranks better.
func TestMoveFromAThirdHost(t *testing.T) {
	sim := startGroup(t, 3, newVIP("192.0.2.10", preemptAfter(time.Second)))
	old := sim.owner()
	third := sim.hostAfter(old)
	to := sim.hostAfter(third)
	if err := third.machine.move(third.clock(), "192.0.2.10", to.name); err != nil {
		t.Fatal(err)
	}
	third.step()
	sim.runUntil("moved", time.Second, sim.ownedBy(to))
	sim.wantStable(time.Minute)
	sim.wantNoOutage()

	wantRejected := func(orderedOn *simHost, vipName string, target election.Host, want string) {
		t.Helper()
		err := orderedOn.machine.move(orderedOn.clock(), vipName, target)
		if err == nil || err.Error() != want {
			t.Errorf("got the error %v, want %q", err, want)
		}
	}
	// The message lists the other hosts in sorted order, and then the host itself.
	knownHosts := fmt.Sprintf("[%q %q %q]", min(old.name, third.name), max(old.name, third.name), to.name)
	wantRejected(to, "192.0.2.10", "edge9", "192.0.2.10 cannot be moved to edge9: no host of that name is known: write one of "+knownHosts)
	wantRejected(to, "192.0.2.99", old.name, `no VIP is called "192.0.2.99": write one of ["192.0.2.10"]`)
	old.proxyUp = false
	sim.run(time.Second)
	wantRejected(third, "192.0.2.10", old.name, "192.0.2.10 cannot be moved to "+string(old.name)+": its proxy is not ready")
}

// A host that has released a VIP does not take it again, even if no other host can. The VIP comes back only when it is moved there.
func TestReleaseAndMoveBack(t *testing.T) {
	sim := startGroup(t, 2, newVIP("192.0.2.10"))
	old := sim.owner()
	next := sim.hostAfter(old)
	_ = old.machine.release("192.0.2.10")
	old.step()
	sim.runUntil("moved", time.Second, sim.ownedBy(next))
	next.kill()
	sim.run(10 * time.Second)
	if owners := sim.owners(sim.vips[0]); len(owners) != 0 {
		t.Fatalf("released, and owned by %v", owners)
	}
	next.start()
	sim.runUntil("owned again", 2*time.Second, sim.ownedBy(next))
	if err := next.machine.move(next.clock(), "192.0.2.10", old.name); err != nil {
		t.Fatal(err)
	}
	next.step()
	sim.runUntil("moved back", time.Second, sim.ownedBy(old))
}

// After both hosts have released the VIP, it has no owner. A move must assign it again, whichever host gets the command.
func TestMoveOfAnUnownedVIP(t *testing.T) {
	for _, to := range []int{0, 1} {
		for _, orderedOn := range []int{0, 1} {
			sim := startGroup(t, 2, newVIP("192.0.2.10"))
			for range sim.hosts {
				old := sim.owner()
				_ = old.machine.release("192.0.2.10")
				old.step()
				sim.run(time.Second)
			}
			if owners := sim.owners(sim.vips[0]); len(owners) != 0 {
				t.Fatalf("released, and owned by %v", owners)
			}
			if err := sim.hosts[orderedOn].machine.move(sim.hosts[orderedOn].clock(), "192.0.2.10", sim.hosts[to].name); err != nil {
				t.Fatal(err)
			}
			sim.hosts[orderedOn].step()
			sim.runUntil("taken", time.Second, sim.ownedBy(sim.hosts[to]))
			sim.wantStableAfter(time.Second, time.Minute)
		}
	}
}

func TestReleaseWithNobodyElse(t *testing.T) {
	sim := startGroup(t, 1, newVIP("192.0.2.10"))
	h := sim.owner()
	_ = h.machine.release("192.0.2.10")
	h.step()
	if len(sim.kernelHolders(sim.vips[0])) != 0 || h.vipState(sim.vips[0]).reason != Released {
		sim.fail("not released")
	}
	sim.wantStable(time.Minute)
	h.machine.undrain() // also ends the release, so the host may take the VIP again
	h.step()
	sim.runUntil("owned again", time.Second, sim.oneOwnerEach)
}

// After a drain has ended, the VIP returns to the best-ranked host only with preemption, and only after the preemption delay.
func TestPreferredReturns(t *testing.T) {
	for name, c := range map[string]struct {
		option  func(*VIP)
		returns bool
	}{
		"preempt":   {option: preemptAfter(5 * time.Second), returns: true},
		"nopreempt": {option: noPreempt, returns: false},
	} {
		t.Run(name, func(t *testing.T) {
			sim := startGroup(t, 2, newVIP("192.0.2.10", c.option))
			best := sim.owner()
			best.machine.drainedByAdmin = true
			best.step()
			sim.runUntil("moved", time.Second, sim.ownedBy(sim.hostAfter(best)))
			best.machine.drainedByAdmin = false
			best.step()
			// The preemption delay of 5 s counts from when the host became ready, and a drain does not restart it. The group started about 2 s ago,
			// so the delay has not passed after 2 s more, but has after another 5 s.
			sim.run(2 * time.Second)
			sim.wantOwner(sim.hostAfter(best))
			sim.run(5 * time.Second)
			if got := sim.owner() == best; got != c.returns {
				sim.fail("the best host owns it: %t, want %t", got, c.returns)
			}
			sim.wantNoOutage()
		})
	}
}

func TestHostDies(t *testing.T) {
	for name, die := range map[string]func(h *simHost){
		"power off": func(h *simHost) { h.powerOff() },
		"vanishes":  func(h *simHost) { h.freeze() },
		"link down": func(h *simHost) {
			h.linkUp = false
			h.machine.kernelChanged()
			h.step()
		},
		"cut off": func(h *simHost) {
			for _, other := range h.sim.hosts {
				h.l2To[other.index], other.l2To[h.index] = false, false
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			var longest time.Duration
			for seed := range uint64(30) {
				sim := startGroupWithSeed(t, seed, 3, newVIP("192.0.2.10"))
				old := sim.owner()
				sim.run(sim.randomDuration(0, 200*time.Millisecond))
				die(old)
				took := sim.runUntil("another owner", time.Second, func() bool {
					return slices.ContainsFunc(sim.owners(sim.vips[0]), func(n election.Host) bool { return n != old.name })
				})
				longest = max(longest, took)
			}
			t.Logf("at most %s", longest)
			// The limit is the heartbeat timeout of 150 ms, plus timer granularity and clock drift. The new owner's ARP probe for the address adds
			// no time, because it runs during that timeout.
			if longest > 230*time.Millisecond {
				t.Errorf("taken over after %s", longest)
			}
		})
	}
}

// The best-ranked host restarts and takes its VIP back. Its speaker is killed after its gratuitous ARP, but before its next heartbeat. So
// clients send to the killed host, while the current owner knows nothing of the takeover. The owner must win the clients back before the
// address expires on the killed host. The map's value is the delay until the killed speaker starts again.
func TestSuccessorIsKilledDuringHandover(t *testing.T) {
	for name, restartDelay := range map[string]time.Duration{
		"and starts at once": 0, "and starts": 100 * time.Millisecond, "and does not start": time.Hour,
	} {
		t.Run(name, func(t *testing.T) {
			for seed := range uint64(20) {
				sim := startGroupWithSeed(t, seed, 2, newVIP("192.0.2.10", preemptAfter(300*time.Millisecond)))
				best := sim.owner()
				best.kill()
				sim.run(sim.randomDuration(0, 3*time.Second))
				best.start()
				best.diesAfterAnnouncing = true
				sim.runUntil("it dies", 2*time.Second, func() bool { return best.machine == nil })
				sim.after(restartDelay, best.start)
				for end := sim.now + 5*time.Second; sim.now < end; sim.run(time.Millisecond) {
					sim.wantClientsServed(sim.vips[0])
				}
			}
		})
	}
}

// The old owner is killed during a handover. Its kernel responds to ARP until the address expires, so the new owner must keep
// announcing the VIP until after that.
func TestOwnerIsKilledDuringHandover(t *testing.T) {
	for seed := range uint64(20) {
		sim := startGroupWithSeed(t, seed, 2, newVIP("192.0.2.10"))
		old := sim.owner()
		other := sim.hostAfter(old)
		old.machine.drainedByAdmin = true
		old.step()
		sim.runUntil("both have it", time.Second, func() bool { return len(sim.kernelHolders(sim.vips[0])) == 2 })
		old.kill()
		sim.runUntil("the old address expires", sim.timing.Lifetime+kernelMargin, sim.hasOneHolder)
		sim.arpCache[sim.vips[0].Addresses[0].IP] = old // as if the old kernel had responded to a client just before the expiry
		// The new owner repeats its announcement every second (contestedAnnounceInterval), which corrects the clients' ARP cache.
		took := sim.runUntil("clients are led to the owner", contestedAnnounceInterval+100*time.Millisecond, func() bool {
			return sim.arpCache[sim.vips[0].Addresses[0].IP] == other
		})
		t.Logf("after %s", took)
	}
}

func (s *simulation) wantClientsServed(v VIP) {
	s.t.Helper()
	if h := s.arpCache[v.Addresses[0].IP]; !h.serves(v) {
		s.fail("clients ask %s, which does not serve %s", h.name, v.Name)
	}
}

// A partition leaves an owner on each side. When it heals, the earlier owner keeps the VIP.
func TestHealAfterAPartition(t *testing.T) {
	sim := startGroup(t, 2, newVIP("192.0.2.10"))
	old := sim.owner()
	other := sim.hostAfter(old)
	old.l2To[other.index], other.l2To[old.index] = false, false
	sim.runUntil("one owner on each side", time.Second, func() bool { return len(sim.owners(sim.vips[0])) == 2 })
	sim.run(20 * time.Second)
	old.l2To[other.index], other.l2To[old.index] = true, true
	took := sim.runUntil("one owner", time.Second, sim.ownedBy(old))
	if took > 100*time.Millisecond {
		t.Errorf("healed after %s", took)
	}
	sim.wantNoOutage()
	if n := len(sim.kernelHolders(sim.vips[0])); n != 1 {
		t.Errorf("%d kernels hold the address", n)
	}
}

// Heartbeats are blocked, but ARP works. The backup's ARP probe finds the owner, so the VIP must not move.
func TestBlockedHeartbeatsMoveNothing(t *testing.T) {
	sim := startGroup(t, 2, newVIP("192.0.2.10"))
	old := sim.owner()
	other := sim.hostAfter(old)

	old.heartbeatsTo[other.index], other.heartbeatsTo[old.index] = false, false
	sim.wantStable(time.Minute)
	sim.wantNoOutage()
	old.heartbeatsTo[other.index], other.heartbeatsTo[old.index] = true, true
	sim.wantStable(time.Minute)
	sim.wantOwner(old)
	if old.machine.appliedLifetime != sim.timing.Lifetime {
		t.Errorf("the lifetime is %s once the other host is back, want the short one", old.machine.appliedLifetime)
	}
	sim.wantNoOutage()
}

func TestProxyDies(t *testing.T) {
	sim := startGroup(t, 2, newVIP("192.0.2.10"))
	old := sim.owner()
	old.proxyUp = false
	took := sim.runUntil("another owner", time.Second, sim.ownedBy(sim.hostAfter(old)))
	if took > 100*time.Millisecond {
		t.Errorf("taken over after %s", took)
	}
	if r := sim.hostAfter(old).vipState(sim.vips[0]).reason; r != OwnerUnready {
		t.Errorf("taken because of %s", r)
	}
	// While both proxies are dead, the VIP stays where it is. It moves as soon as the other proxy is back.
	sim.hostAfter(old).proxyUp = false
	sim.wantStableAfter(100*time.Millisecond, 2*time.Minute)
	sim.wantOwner(sim.hostAfter(old))
	if lasts := sim.hostAfter(old).machine.appliedLifetime; lasts != time.Minute {
		t.Errorf("the address lasts %s while no peer could take over", lasts)
	}
	old.proxyUp = true
	took = sim.runUntil("owned again", time.Second, sim.ownedBy(old))
	if took > 100*time.Millisecond {
		t.Errorf("taken over after %s", took)
	}
}

func (s *simulation) wantOwner(h *simHost) {
	s.t.Helper()
	if !s.ownedBy(h)() {
		s.fail("owners %v, want %s", s.owners(s.vips[0]), h.name)
	}
}

// The VIP leaves a host whose proxy hangs. If all proxies hang, it stays until another proxy has been ready for a moment.
func TestProxyHangs(t *testing.T) {
	sim := startGroup(t, 2, newVIP("192.0.2.10", noPreempt))
	old := sim.owner()
	other := sim.hostAfter(old)
	old.proxyHangs = true
	took := sim.runUntil("another owner", time.Second, sim.ownedBy(other))
	if took > 100*time.Millisecond {
		t.Errorf("taken over after %s", took)
	}
	other.proxyHangs = true
	sim.wantStableAfter(100*time.Millisecond, 2*time.Minute)
	sim.wantOwner(other)
	old.proxyHangs = false
	took = sim.runUntil("owned by the one that is ready", time.Second, sim.ownedBy(old))
	if took > 350*time.Millisecond {
		t.Errorf("taken over after %s", took)
	}
}

// Under heavy load, both proxies may seem to hang at about the same time. The VIP must end up where it was.
func TestBothProxiesHang(t *testing.T) {
	for seed := range uint64(50) {
		sim := startGroupWithSeed(t, seed, 2, newVIP("192.0.2.10"))
		old := sim.owner()
		for _, h := range sim.hosts {
			sim.after(sim.randomDuration(0, 20*time.Millisecond), func() { h.proxyHangs = true })
			sim.after(sim.randomDuration(500*time.Millisecond, 600*time.Millisecond), func() { h.proxyHangs = false })
		}
		before := sim.transitions
		sim.run(10 * time.Second)
		sim.wantOwner(old)
		// If the owner notices its own hang first, the VIP may move away and back. That is four transitions.
		if moved := sim.transitions - before; moved > 4 {
			sim.fail("%d transitions", moved)
		}
		// If both hosts notice the hang at once, nothing may move, even if the backup's proxy recovers slightly earlier.
		for _, h := range sim.hosts {
			h.proxyHangs = true
			h.machine.setHealth(h.health())
		}
		for _, h := range sim.hosts {
			h.step()
		}
		before = sim.transitions
		sim.run(sim.randomDuration(100*time.Millisecond, 3*time.Second))
		sim.hostAfter(old).proxyHangs = false
		sim.run(sim.randomDuration(0, 100*time.Millisecond))
		old.proxyHangs = false
		sim.run(10 * time.Second)
		if sim.transitions != before {
			sim.fail("%d transitions", sim.transitions-before)
		}
	}
}

// Heartbeats are blocked, so the owner cannot know whether the other host could serve. If the owner's proxy is dead, it gives the VIP
// up to let the other host try. If the proxy only hangs, it may still be serving, so the VIP stays.
func TestProxyFailsWhileHeartbeatsAreBlocked(t *testing.T) {
	for _, failure := range []string{"hangs", "dies"} {
		sim := startGroup(t, 2, newVIP("192.0.2.10", noPreempt))
		old := sim.owner()
		other := sim.hostAfter(old)
		old.heartbeatsTo[other.index], other.heartbeatsTo[old.index] = false, false
		sim.run(time.Second)
		if failure == "hangs" {
			old.proxyHangs = true
			sim.wantStable(time.Minute)
			sim.wantOwner(old)
			continue
		}
		old.proxyUp = false
		sim.runUntil("another owner", time.Second, sim.ownedBy(other))
		sim.wantStable(time.Minute)
	}
}

// The owner's proxy fails, but the owner receives no heartbeats, so it offers the VIP to nobody. The other host must take it anyway.
func TestDeafOwnerWithoutProxy(t *testing.T) {
	hang := func(h *simHost) { h.proxyHangs = true }
	die := func(h *simHost) { h.proxyUp = false }
	for _, fault := range []func(h *simHost){hang, die} {
		for seed := range uint64(10) {
			sim := startGroupWithSeed(t, seed, 2, newVIP("192.0.2.10"))
			old := sim.owner()
			other := sim.hostAfter(old)
			other.heartbeatsTo[old.index] = false
			sim.run(time.Second)
			fault(old)
			sim.runUntil("the other one is the owner", 2*time.Second, sim.ownedBy(other))
			sim.wantStableAfter(time.Second, time.Minute)
			sim.wantOwner(other)
		}
	}
}

// As in the previous test, but the owner has restarted and does not know the other host at all. An owner that cannot serve must give
// way even to an unknown machine that responds for the VIP.
func TestOwnerWithoutProxyThatNeverHeardOfTheOther(t *testing.T) {
	for seed := range uint64(10) {
		sim := startGroupWithSeed(t, seed, 2, newVIP("192.0.2.10"))
		old := sim.owner()
		other := sim.hostAfter(old)
		other.heartbeatsTo[old.index] = false
		sim.run(time.Second)
		old.kill()
		old.start()
		sim.runUntil("adopted", 2*time.Second, func() bool { return old.vipState(sim.vips[0]).state == Active })
		sim.run(5 * time.Second)
		sim.wantOwner(old)
		old.proxyHangs = true
		sim.runUntil("the other one is the owner", 4*time.Second, sim.ownedBy(other))
		sim.wantStableAfter(time.Second, time.Minute)
		sim.wantOwner(other)
	}
}

// Both proxies hang. Then the backup's proxy recovers, and the owner's proxy dies after a varying delay. Whatever the delay, the owner
// must offer the VIP before it removes the address, so that the address always has a holder.
func TestOwnerProxyDiesAfterACommonHang(t *testing.T) {
	for delay := time.Duration(0); delay < 400*time.Millisecond; delay += 5 * time.Millisecond {
		sim := startGroup(t, 2, newVIP("192.0.2.10"))
		old := sim.owner()
		other := sim.hostAfter(old)
		for _, h := range sim.hosts {
			h.proxyHangs = true
			h.machine.setHealth(h.health())
		}
		for _, h := range sim.hosts {
			h.step()
		}
		sim.run(time.Second)
		sim.wantOwner(old)
		other.proxyHangs = false
		for end := sim.now + delay; sim.now < end; sim.run(time.Millisecond) {
			sim.wantAllVIPsHeld()
		}
		old.proxyUp = false
		for end := sim.now + time.Second; sim.now < end; sim.run(time.Millisecond) {
			sim.wantAllVIPsHeld()
		}
		sim.wantOwner(other)
	}
}

// A host that is forbidden to serve gives the VIP up, even if there is no other host.
func TestForbidden(t *testing.T) {
	sim := startGroup(t, 1, newVIP("192.0.2.10"))
	h := sim.owner()
	h.machine.setHealth(Health{Reason: "another host has this host's name"}) // not ready, and the default Cause is MustNotServe
	h.step()
	if len(sim.kernelHolders(sim.vips[0])) != 0 || h.vipState(sim.vips[0]).reason != ProxyNotReady {
		sim.fail("not given up")
	}
}

// A lone host keeps its VIP although its proxy is dead. A release command or a lost link must still make it give the VIP up.
func TestLeavingWithoutProxy(t *testing.T) {
	for name, c := range map[string]struct {
		do   func(h *simHost)
		want Reason
	}{
		"release":   {func(h *simHost) { _ = h.machine.release("192.0.2.10") }, Released},
		"link down": {func(h *simHost) { h.linkUp = false; h.machine.kernelChanged() }, LinkDown},
	} {
		t.Run(name, func(t *testing.T) {
			sim := startGroup(t, 1, newVIP("192.0.2.10"))
			h := sim.owner()
			h.proxyUp = false
			sim.wantStable(time.Second)
			sim.wantOwner(h)
			c.do(h)
			h.step()
			if got := h.vipState(sim.vips[0]).reason; len(sim.kernelHolders(sim.vips[0])) != 0 || got != c.want {
				sim.fail("held by %v, %s", sim.kernelHolders(sim.vips[0]), got)
			}
		})
	}
}

// The owner's speaker restarts while all proxies are dead. If it hears from the other host, it knows that no host is better, and adopts its
// address. If the other host is silent, that host might be able to serve, so the speaker does not keep the address.
func TestRestartWithoutProxy(t *testing.T) {
	for _, heard := range []bool{true, false} {
		want := 0 // the expected number of holders
		if heard {
			want = 1
		}
		sim := startGroup(t, 2, newVIP("192.0.2.10"))
		h := sim.owner()
		for _, each := range sim.hosts {
			each.proxyUp = false
		}
		sim.run(time.Second)
		if !heard {
			sim.hostAfter(h).powerOff()
			sim.run(time.Second)
		}
		h.kill()
		sim.run(time.Second)
		h.start()
		sim.run(3 * time.Second)
		if got := len(sim.kernelHolders(sim.vips[0])); got != want {
			sim.fail("%d holders, want %d", got, want)
		}
	}
}

// The owner's speaker is paused until its address has expired. The other host takes over, and keeps the VIP when the speaker resumes.
func TestLongPauseMovesTheVIP(t *testing.T) {
	sim := startGroup(t, 2, newVIP("192.0.2.10", noPreempt))
	old := sim.owner()
	old.pause()
	sim.run(10 * time.Second)
	other := sim.hostAfter(old)
	if !sim.ownedBy(other)() {
		sim.fail("owners %v", sim.owners(sim.vips[0]))
	}
	if gap := sim.longestOutage["192.0.2.10"]; gap > 500*time.Millisecond {
		t.Errorf("nobody served for %s", gap)
	}
	old.resume(0) // the argument matters only after a freeze of the whole host
	sim.run(100 * time.Millisecond)
	if !sim.ownedBy(other)() {
		sim.fail("owners %v", sim.owners(sim.vips[0]))
	}
	sim.wantStableAfter(time.Second, time.Minute)
}

func (s *simulation) wantStableAfter(wait, d time.Duration) {
	s.t.Helper()
	s.run(wait)
	s.wantStable(d)
}

// During a short pause of the speaker, the kernel still has the address and responds to probes, so the VIP stays.
func TestShortPauseMovesNothing(t *testing.T) {
	sim := startGroup(t, 2, newVIP("192.0.2.10"))
	old := sim.owner()
	for range 20 {
		old.pause()
		sim.run(sim.randomDuration(200*time.Millisecond, 1500*time.Millisecond))
		old.resume(0)
		sim.run(sim.randomDuration(500*time.Millisecond, time.Second))
	}
	if sim.owner() != old {
		t.Error("the owner changed")
	}
	sim.wantNoOutage()
}

func TestAddressOfAnUnknownMachineIsNotTaken(t *testing.T) {
	sim := newSimulation(t, 1, 2, newVIP("192.0.2.10"), newVIP("192.0.2.11"))
	sim.usedByForeignMachine[sim.vips[0].Addresses[0].IP] = true // A machine with the MAC address aa:00:00:00:00:01 uses this IP.
	for _, h := range sim.hosts {
		h.start()
	}
	sim.run(30 * time.Second)
	if owners := sim.owners(sim.vips[0]); len(owners) != 0 {
		t.Fatalf("%v took an address that another machine has", owners)
	}
	if owners := sim.owners(sim.vips[1]); len(owners) != 1 {
		t.Errorf("the other VIP is owned by %v", owners)
	}
	for _, h := range sim.hosts {
		s := h.machine.snapshot(h.clock()).VIPs[0]
		if s.OccupantMAC != "aa:00:00:00:00:01" || s.Intent != "refuses to take it: aa:00:00:00:00:01 answers for it" {
			t.Errorf("%s: occupant %q, %q", h.name, s.OccupantMAC, s.Intent)
		}
	}
	sim.usedByForeignMachine[sim.vips[0].Addresses[0].IP] = false
	sim.runUntil("owned", 7*time.Second, sim.oneOwnerEach)
}

// The owner responds to a forged ARP announcement with its own announcement, and keeps the VIP.
func TestForgedAnnouncements(t *testing.T) {
	sim := startGroup(t, 2, newVIP("192.0.2.10"))
	old := sim.owner()
	state := old.vipState(sim.vips[0])
	for range 100 {
		old.receiveAnnouncement(Conflict{state.Addresses[0].IP, net.HardwareAddr{0xaa, 0, 0, 0, 0, 1}})
		before := sim.now
		// A forgery arrives every 110 ms, and the owner must respond before the next one. defendAt is the time of its scheduled response,
		// and becomes zero once that response is sent. The last announcement must then be recent.
		sim.runUntil("answered", 110*time.Millisecond, func() bool {
			return state.announcements.defendAt.IsZero() && state.announcements.last.After(old.clock().Add(-150*time.Millisecond))
		})
		sim.run(110*time.Millisecond - (sim.now - before))
	}
	sim.wantStable(time.Minute)
	sim.wantNoOutage()
	if state.conflicts.count != 100 || macString(state.conflicts.rivalMAC) != "aa:00:00:00:00:01" {
		t.Errorf("%d conflicts with %s", state.conflicts.count, state.conflicts.rivalMAC)
	}
	// The VIP also stays if the forgeries use the MAC address of the other host, whether that host is running or not.
	other := sim.hostAfter(old)
	for range 20 {
		old.receiveAnnouncement(Conflict{state.Addresses[0].IP, other.mac})
		sim.run(20 * time.Millisecond)
	}
	other.powerOff()
	sim.run(time.Second)
	for range 20 {
		old.receiveAnnouncement(Conflict{state.Addresses[0].IP, other.mac})
		sim.run(100 * time.Millisecond)
	}
	sim.wantStable(time.Minute)
	sim.wantNoOutage()
}

// A partition creates two owners. Then ARP works again, but heartbeats stay blocked. One owner must give way through ARP alone.
func TestSplitOnOneLink(t *testing.T) {
	for _, first := range []int{0, 1} {
		sim := startGroup(t, 2, newVIP("192.0.2.10"))
		a, b := sim.hosts[first], sim.hosts[1-first]
		a.heartbeatsTo[b.index], b.heartbeatsTo[a.index] = false, false
		a.l2To[b.index], b.l2To[a.index] = false, false
		sim.runUntil("two owners", time.Second, func() bool { return len(sim.owners(sim.vips[0])) == 2 })
		a.l2To[b.index], b.l2To[a.index] = true, true
		took := sim.runUntil("one owner", maxSplitOnSameLink, func() bool { return len(sim.owners(sim.vips[0])) == 1 })
		t.Logf("after %s", took)
		sim.wantStable(30 * time.Second)
		sim.wantNoOutage()
		// The host that gave way takes the VIP again as soon as the winner stops responding.
		sim.owner().powerOff()
		sim.runUntil("the other one", 400*time.Millisecond, func() bool { return len(sim.owners(sim.vips[0])) == 1 })
	}
}

// A partition creates two owners, and afterwards heartbeats flow in only one direction. One owner must still give way.
func TestDeafRival(t *testing.T) {
	for _, deaf := range []int{0, 1} {
		sim := startGroup(t, 2, newVIP("192.0.2.10"))
		a, b := sim.hosts[deaf], sim.hosts[1-deaf]
		a.l2To[b.index], b.l2To[a.index] = false, false
		sim.runUntil("two owners", time.Second, func() bool { return len(sim.owners(sim.vips[0])) == 2 })
		b.heartbeatsTo[a.index] = false
		a.l2To[b.index], b.l2To[a.index] = true, true
		sim.runUntil("one owner", maxSplitOnSameLink, func() bool { return len(sim.owners(sim.vips[0])) == 1 })
		sim.wantStable(30 * time.Second)
		sim.wantNoOutage()
	}
}

// By default, VIPs are spread over the hosts. With priorities, the administrator chooses the host of each VIP.
func TestSpreadAndPinned(t *testing.T) {
	var vips []VIP
	for i := range 20 {
		vips = append(vips, newVIP(fmt.Sprintf("192.0.2.%d", i+1)))
	}
	sim := startGroup(t, 2, vips...)
	vipsByOwner := map[election.Host]int{}
	for _, v := range vips {
		vipsByOwner[sim.owners(v)[0]]++
	}
	if vipsByOwner["edge1"] < 5 || vipsByOwner["edge2"] < 5 {
		t.Errorf("20 VIPs are spread as %v", vipsByOwner)
	}
	// When a host dies, only its own VIPs move. When it returns, only those VIPs move back.
	before := sim.transitions
	sim.hosts[0].powerOff()
	sim.runUntil("all owned", time.Second, sim.oneOwnerEach)
	sim.run(time.Second)
	if got := sim.transitions - before; got != vipsByOwner["edge1"] {
		t.Errorf("%d transitions, want %d", got, vipsByOwner["edge1"])
	}
	before = sim.transitions
	sim.hosts[0].poweredOff = false
	sim.hosts[0].start()
	sim.run(5 * time.Second)
	// All 20 VIPs go from Init to Backup on the restarted host. Each VIP that moves back then changes its state on both hosts.
	if got, want := sim.transitions-before, 20+2*vipsByOwner["edge1"]; got != want {
		t.Errorf("%d transitions, want %d", got, want)
	}

	// With alternating priorities, each VIP goes to the host that has the higher priority for it.
	prioritizedVIPs := []VIP{newVIP("192.0.2.1"), newVIP("192.0.2.2"), newVIP("192.0.2.3"), newVIP("192.0.2.4")}
	sim = newSimulation(t, 1, 2, prioritizedVIPs...)
	for i, h := range sim.hosts {
		sim.vips = nil // A host takes its configuration from sim.vips when it starts.
		for vipIndex, v := range prioritizedVIPs {
			v.Priority = 100
			if vipIndex%2 != i {
				v.Priority = 150
			}
			sim.vips = append(sim.vips, v)
		}
		h.start()
	}
	sim.runUntil("all owned", time.Second, sim.oneOwnerEach)
	sim.run(time.Second)
	for vipIndex, v := range prioritizedVIPs {
		if want := sim.hosts[(vipIndex+1)%2].name; sim.owners(v)[0] != want {
			t.Errorf("%s is at %s, want %s", v.Name, sim.owners(v)[0], want)
		}
	}
}

// A host whose kernel refuses to add the address (applyErr) must not get the VIP until the error is gone.
func TestKernelRefuses(t *testing.T) {
	sim := startGroup(t, 2, newVIP("192.0.2.10"))
	best := sim.owner()
	other := sim.hostAfter(best)
	best.machine.drainedByAdmin = true
	best.step()
	sim.runUntil("moved", time.Second, sim.ownedBy(other))
	best.applyErr = errors.New("no space left on device")
	best.machine.drainedByAdmin = false
	best.step()
	sim.run(30 * time.Second)
	if sim.owner() != other {
		t.Error("a host that cannot hold it got the VIP")
	}
	sim.wantNoOutage()
	best.applyErr = nil
	sim.runUntil("moved back", time.Minute, sim.ownedBy(best))
	sim.wantNoOutage()
	// If the owner's kernel refuses to refresh the address, the owner serves until it expires, and then the other host takes over.
	best.applyErr = errors.New("no buffer space available")
	sim.runUntil("another owner", 4*time.Second, sim.ownedBy(other))
	if gap := sim.longestOutage["192.0.2.10"]; gap > 100*time.Millisecond {
		t.Errorf("nobody served for %s", gap)
	}
}

func TestAddressDeletedByHand(t *testing.T) {
	sim := startGroup(t, 2, newVIP("192.0.2.10"))
	h := sim.owner()
	delete(h.kernelAddresses, sim.vips[0].Addresses[0].IP)
	h.machine.kernelChanged()
	h.step()
	if !h.hasAddress(sim.vips[0].Addresses[0].IP) {
		t.Fatal("not added again")
	}
	sim.wantStable(time.Second)
}

func TestInterfaceGone(t *testing.T) {
	sim := startGroup(t, 2, newVIP("192.0.2.10"))
	h := sim.owner()
	h.linkErr = errNoLink
	h.machine.kernelChanged()
	h.step()
	took := sim.runUntil("another owner", time.Second, sim.ownedBy(sim.hostAfter(h)))
	if took > 20*time.Millisecond {
		t.Errorf("after %s", took)
	}
	if got := h.machine.snapshot(h.clock()).VIPs[0].Obstacle; got != "eth0 is down or does not exist" {
		t.Error(got)
	}
	h.linkErr = nil
	h.machine.kernelChanged()
	h.step()
	sim.runUntil("back", time.Second, sim.ownedBy(h))
}

// A host is a candidate only for the VIPs in its own configuration.
func TestDifferentConfigurations(t *testing.T) {
	sim := newSimulation(t, 1, 2, newVIP("192.0.2.10"), newVIP("192.0.2.11"))
	sim.hosts[0].start()
	all := sim.vips
	sim.vips = all[:1] // a host takes its configuration from sim.vips when it starts, so the second host gets only the first VIP
	sim.hosts[1].start()
	sim.run(2 * time.Second)
	if state, _ := sim.hosts[0].machine.findVIP("192.0.2.11"); state.state != Active {
		t.Error("nobody serves the VIP that only one host has")
	}
	sim.owner()
}
