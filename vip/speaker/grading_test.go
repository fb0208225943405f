package speaker

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"headgate/vip/grade"
)

// setFaults replaces the host's faults, so a call without arguments makes it healthy.
func (h *simHost) setFaults(facts ...grade.Fact) {
	assessment := grade.Healthy()
	for _, fact := range facts {
		assessment = assessment.With(fact, "")
	}
	h.sim.addTrace("%s is %s", h.name, assessment)
	h.grade = assessment
	h.command(func(m *machine) { m.setGrade(h.clock(), assessment) })
}

func (s *simulation) serving() (hosts []*simHost) {
	for _, h := range s.hosts {
		if h.serves(s.vips[0]) {
			hosts = append(hosts, h)
		}
	}
	return hosts
}

func (s *simulation) servedBy(hosts ...*simHost) func() bool {
	return func() bool { return slices.Equal(s.serving(), hosts) }
}

func (s *simulation) servedWithout(h *simHost) func() bool {
	return func() bool { return len(s.serving()) > 0 && !h.serves(s.vips[0]) }
}

func startGradedGroup(t *testing.T, hosts int, v VIP) *simulation {
	sim := newSimulation(t, 1, hosts, v)
	for _, h := range sim.hosts {
		h.start()
	}
	sim.run(3 * time.Second)
	clear(sim.longestOutage) // the time before the first election does not count as an outage
	return sim
}

func inEachMode(t *testing.T, test func(t *testing.T, v VIP)) {
	for name, mode := range map[string]Mode{"ARP": ByARP, "BGP": ByOwner, "ECMP": ByAll} {
		t.Run(name, func(t *testing.T) { test(t, newVIP("192.0.2.10", withMode(mode))) })
	}
}

func TestWorseHostHandsOverAndReturns(t *testing.T) {
	inEachMode(t, func(t *testing.T, v VIP) {
		for _, fact := range []grade.Fact{grade.SourceUnreadable, grade.DiskUnwritable, grade.NodesUnreachable} {
			sim := startGradedGroup(t, 2, v)
			initialServers := sim.serving()
			faulty := initialServers[0]
			faulty.setFaults(fact)

			// A host hands over with a delay of up to 5 s. That explains the timeouts of 6 s in this file.
			sim.runUntil("the healthy host serves alone", 6*time.Second, sim.servedWithout(faulty))
			partner := sim.hostAfter(faulty)
			// The partner must see the same grade and faults as the faulty host itself.
			own := faulty.machine.assessment()
			seen := partner.machine.members[faulty.name].assessment()
			if !own.Equal(seen) {
				sim.fail("the host says %q, and its partner shows %q", own, seen)
			}

			sim.wantStableAfter(time.Second, 5*time.Second)
			faulty.setFaults()
			sim.wantStable(9 * time.Second) // A recovered host waits 10 s before it takes the VIP back.
			sim.runUntil("the recovered host is back", 3*time.Second, sim.servedBy(initialServers...))
			sim.wantNoOutage()
		}
	})
}

// A stale owner must hand the VIP over even if preemption is off, if it is delayed by an hour, or if all hosts have the lowest priority.
func TestGradeOverridesPreemptSettings(t *testing.T) {
	for _, option := range []func(*VIP){noPreempt, preemptAfter(time.Hour), func(v *VIP) { v.Priority = 1 }} {
		sim := startGroup(t, 2, newVIP("192.0.2.10", option))
		first := sim.owner()
		first.setFaults(grade.SourceUnreadable)
		sim.runUntil("the healthy host owns it", 6*time.Second, sim.ownedBy(sim.hostAfter(first)))
	}
}

// An outage of the API server makes all hosts stale. They notice its beginning and its end at different times.
func TestCommonFaultMovesNothing(t *testing.T) {
	inEachMode(t, func(t *testing.T, v VIP) {
		for rotation := range 3 {
			sim := startGradedGroup(t, 3, v)
			for i, h := range sim.hosts {
				// The three hosts notice the outage after 0, 2.25 and 4.5 s, and recover in reverse order. The variable rotation changes which host is
				// first.
				delay := time.Duration((rotation+i)%3) * 2250 * time.Millisecond
				sim.after(delay, func() { h.setFaults(grade.SourceUnreadable) })
				sim.after(20*time.Second-delay, func() { h.setFaults() })
			}
			sim.wantStable(33 * time.Second)
		}
	})
}

func TestNothingMovesBackToAHostThatIsNoBetter(t *testing.T) {
	inEachMode(t, func(t *testing.T, v VIP) {
		sim := startGradedGroup(t, 2, v)
		first := sim.serving()[0]
		first.setFaults(grade.SourceUnreadable)
		sim.runUntil("a handover", 6*time.Second, sim.servedWithout(first))
		sim.run(time.Second)
		sim.hostAfter(first).setFaults(grade.SourceUnreadable)
		sim.wantStable(15 * time.Second)
		sim.hostAfter(first).powerOff()
		sim.runUntil("a stale host is better than none", time.Second, sim.servedBy(first))
	})
}

// A host that boots must not get the VIP before its daemon has read the cluster, whatever the state of its partner.
func TestBootingHostWaitsForItsFirstSync(t *testing.T) {
	inEachMode(t, func(t *testing.T, v VIP) {
		for _, partnerState := range []string{"current", "stale"} {
			sim := startGradedGroup(t, 2, v)
			initialServers := sim.serving()
			h := initialServers[0]
			partner := sim.hostAfter(h)
			h.powerOff()
			sim.run(2 * time.Second)
			if partnerState == "stale" {
				partner.setFaults(grade.SourceUnreadable)
			}
			// The host boots. At first its daemon does not run, and after 2 s the daemon is starting.
			h.setFaults(grade.NoDaemon)
			h.poweredOff = false
			h.start()
			sim.after(2*time.Second, func() { h.setFaults(grade.Starting) })
			for end := sim.now + 10*time.Second; sim.now < end; sim.run(10 * time.Millisecond) {
				if !sim.servedBy(partner)() {
					sim.fail("beside a host that is %s, a booting host serves", partnerState)
				}
			}
			h.setFaults()
			sim.runUntil("the host serves after its first sync", 6*time.Second, func() bool { return h.serves(v) })
		}
	})
}

func TestBootingHostsServeIfNobodyElseCan(t *testing.T) {
	inEachMode(t, func(t *testing.T, v VIP) {
		sim := newSimulation(t, 1, 2, v)
		for _, h := range sim.hosts {
			h.setFaults(grade.Starting, grade.SourceUnreadable)
			h.start()
		}
		sim.runUntil("the last known state is served", time.Second, func() bool { return len(sim.serving()) > 0 })
		sim.wantStableAfter(time.Second, 10*time.Second)
	})
}

// A host that is still preparing, for example by opening a port, keeps the VIPs that it has. But once it has given them away, here by a
// drain, it takes none back until it is prepared.
func TestPreparingHostKeepsVIPsButTakesNone(t *testing.T) {
	inEachMode(t, func(t *testing.T, v VIP) {
		sim := startGradedGroup(t, 2, v)
		initialServers := sim.serving()
		h := initialServers[0]
		h.command(func(m *machine) { m.preparing = true })
		sim.wantStable(8 * time.Second)
		h.drain()
		sim.run(time.Second)
		h.command(func(m *machine) { m.undrain() })
		sim.wantStable(2 * time.Second)
		h.command(func(m *machine) { m.preparing = false })
		sim.runUntil("the host is back", time.Second, sim.servedBy(initialServers...))
	})
}

// A fault of 4 s is too short to move the VIP, but a fault of 8 s moves it. The wait before the host may take the VIP back doubles with
// each such fault.
func TestFlappingFaultIsDamped(t *testing.T) {
	inEachMode(t, func(t *testing.T, v VIP) {
		sim := startGradedGroup(t, 2, v)
		h := sim.serving()[0]
		// flap makes h faulty and healthy in turn, and returns how often h has lost the VIP.
		flap := func(times int, faultyFor, healthyFor time.Duration) (departures int) {
			for range times {
				served := h.serves(v)
				h.setFaults(grade.SourceUnreadable)
				sim.run(faultyFor)
				if served && !h.serves(v) {
					departures++
				}
				h.setFaults()
				sim.run(healthyFor)
			}
			return departures
		}
		if n := flap(3, 4*time.Second, time.Second); n != 0 {
			sim.fail("short faults caused %d moves", n)
		}
		// The host stays healthy for 15 s at a time. After the first fault it must wait 10 s, so it gets the VIP back. After the second fault it
		// must wait 20 s, so it does not get the VIP again.
		if n := flap(6, 8*time.Second, 15*time.Second); n != 2 {
			sim.fail("the host handed over %d times, want 2: after that it must wait for longer than it stays healthy", n)
		}
		sim.wantNoOutage()
	})
}

func TestAtLeastHalfOfAnImpairedECMPGroupKeepsAnnouncing(t *testing.T) {
	for hosts := 2; hosts <= 5; hosts++ {
		for impaired := 1; impaired <= hosts; impaired++ {
			t.Run(fmt.Sprintf("%d of %d", impaired, hosts), func(t *testing.T) {
				sim := startGradedGroup(t, hosts, newVIP("192.0.2.10", withMode(ByAll)))
				for _, h := range sim.hosts[:impaired] {
					h.setFaults(grade.DiskUnwritable)
				}
				for end := sim.now + 8*time.Second; sim.now < end; sim.run(20 * time.Millisecond) {
					if n := len(sim.serving()); 2*n < hosts {
						sim.fail("only %d hosts announce", n)
					}
				}
				// Impaired hosts withdraw, but at most half of the group. If all are impaired, none is better, so all keep announcing.
				want := hosts - min(impaired, hosts/2)
				if impaired == hosts {
					want = hosts
				}
				if got := len(sim.serving()); got != want {
					sim.fail("%d hosts announce, want %d", got, want)
				}
			})
		}
	}
}

func TestStaleHostsAllLeaveAnECMPGroup(t *testing.T) {
	sim := startGradedGroup(t, 4, newVIP("192.0.2.10", withMode(ByAll)))
	for _, h := range sim.hosts[1:] {
		h.setFaults(grade.SourceUnreadable)
	}
	sim.runUntil("only the current host announces", 6*time.Second, sim.servedBy(sim.hosts[0]))
}

func TestLostNodesMoveVIPs(t *testing.T) {
	inEachMode(t, func(t *testing.T, v VIP) {
		sim := startGradedGroup(t, 2, v)
		first := sim.serving()[0]
		first.setFaults(grade.NodesUnreachable)
		sim.runUntil("the other host serves alone", 3*time.Second, sim.servedWithout(first))
	})
}

// A host that cannot fully serve a VIP (it is "impeded") must not get the VIP back, even from a stale host.
func TestNoVIPGoesToAHostThatCannotServeIt(t *testing.T) {
	sim := startGroup(t, 2, newVIP("192.0.2.10"))
	first := sim.owner()
	second := sim.hostAfter(first)
	first.command(func(m *machine) { m.setImpeded([]string{"192.0.2.10"}) })
	sim.runUntil("an impeded VIP moves at once", 100*time.Millisecond, sim.ownedBy(second))
	second.setFaults(grade.SourceUnreadable)
	sim.wantStableAfter(time.Second, 8*time.Second)
	sim.runUntil("it stays", 0, sim.ownedBy(second))
}

func TestAdministratorOverridesTheGrade(t *testing.T) {
	sim := startGroup(t, 2, newVIP("192.0.2.10"))
	first := sim.owner()
	second := sim.hostAfter(first)
	first.setFaults(grade.SourceUnreadable)
	sim.runUntil("a handover", 6*time.Second, sim.ownedBy(second))
	// The administrator moves the VIP back to the stale host, where it must stay.
	second.command(func(m *machine) { _ = m.move(second.clock(), "192.0.2.10", first.name) })
	sim.runUntil("the move", time.Second, sim.ownedBy(first))
	sim.wantStable(8 * time.Second)
	first.setFaults(grade.SourceUnreadable, grade.NodesUnreachable)
	sim.runUntil("a worse grade counts again", 3*time.Second, sim.ownedBy(second))
	second.drain()
	sim.runUntil("a drained host gives way to any other", time.Second, sim.ownedBy(first))
	sim.wantStable(8 * time.Second)
}
