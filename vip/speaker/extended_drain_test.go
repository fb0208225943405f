package speaker

import (
	"testing"
	"time"

	"headgate/vip/grade"
)

const (
	testDrainTime = 10 * time.Second
	failbackDelay = 2 * time.Second
)

func startDrainingPair(t *testing.T, options ...func(*VIP)) (sim *simulation, owner, standby *simHost) {
	sim = newSimulation(t, 1, 2, newVIP("192.0.2.10", append(options, preemptAfter(failbackDelay))...))
	sim.drainTime = testDrainTime
	for _, h := range sim.hosts {
		h.start()
	}
	sim.run(time.Second)
	return sim, sim.owner(), sim.hostAfter(sim.owner())
}

func startAfterAFailback(t *testing.T) (sim *simulation, owner, standby *simHost) {
	sim, owner, standby = startDrainingPair(t)
	owner.suspendFor(time.Second)
	sim.run(2 * failbackDelay)
	sim.wantOwner(owner)
	standby.reportConnections()
	return sim, owner, standby
}

func (h *simHost) reportConnections() {
	h.command(func(m *machine) { m.setVIPsInUse([]string{h.sim.vips[0].Name}) })
}

func (h *simHost) reportsKeptConnections() bool {
	return h.machine.snapshot(h.clock()).VIPs[0].KeepsConnections
}

// wantKept checks both kernels, whose entries last for one drainTime.
func (s *simulation) wantKept(holder *simHost, d time.Duration) {
	s.t.Helper()
	owner := s.owner()
	s.runChecking(d, func() {
		isForwarded := owner.hasInRing(holder) && s.now-owner.holdersReportedAt < s.drainTime
		if isKept := holder.clock().Before(holder.drainDeadlines[s.vips[0].Name]); !isKept || !isForwarded {
			s.fail("the connections of %s are cut; kept: %t, forwarded: %t", holder.name, isKept, isForwarded)
		}
	})
}

func (s *simulation) wantCutWithin(holder *simHost, d time.Duration) {
	s.t.Helper()
	s.runUntil("the drain ends", d+d/10, func() bool { return !s.owner().hasInRing(holder) })
	if holder.reportsKeptConnections() {
		s.fail("%s still reports kept connections", holder.name)
	}
}

func TestConnectionsFromAFaultAreKeptWhileTheyAreInUse(t *testing.T) {
	for name, fault := range map[string]func(*simHost, time.Duration){
		"cut off": (*simHost).cutOffFor, "frozen": (*simHost).freezeFor, "suspended": (*simHost).suspendFor,
		"link down": (*simHost).unplugFor, "proxy hangs": (*simHost).hangProxyFor,
		"killed": func(h *simHost, d time.Duration) { h.kill(); h.sim.run(d); h.start() },
	} {
		t.Run(name, func(t *testing.T) {
			sim, owner, standby := startDrainingPair(t)
			sim.wantNoResets(owner)
			fault(owner, longestHarmlessPause-500*time.Millisecond)
			sim.run(2 * failbackDelay)
			sim.wantOwner(owner)

			standby.reportConnections()
			standby.drain()
			sim.wantKept(standby, 4*testDrainTime)
			if !standby.reportsKeptConnections() {
				sim.fail("the status does not report the connections")
			}

			standby.command(func(m *machine) { m.setVIPsInUse(nil) })
			sim.wantCutWithin(standby, testDrainTime)
		})
	}
}

func TestAPausedOwnerKeepsItsConnectionsWithoutAFailback(t *testing.T) {
	sim, owner, standby := startDrainingPair(t, noPreempt)
	owner.suspendFor(time.Second)
	sim.run(time.Second)
	sim.wantOwner(standby)
	owner.reportConnections()
	sim.wantKept(owner, 4*testDrainTime)
}

func TestTheDrainTimeStartsWhenTheGradeFalls(t *testing.T) {
	for _, fact := range []grade.Fact{grade.SourceUnreadable, grade.DiskUnwritable, grade.DaemonLost} {
		sim, _, standby := startAfterAFailback(t)
		sim.run(testDrainTime * 13 / 10)
		standby.setFaults(fact)
		sim.wantKept(standby, testDrainTime*9/10)
		sim.wantCutWithin(standby, testDrainTime/5)

		standby.setFaults()
		sim.run(time.Second)
		sim.wantCutWithin(standby, 0)
	}
}

func TestAMomentOfStalenessCutsNoConnection(t *testing.T) {
	sim, _, standby := startAfterAFailback(t)
	standby.setFaults(grade.SourceUnreadable)
	sim.after(3*time.Second, func() { standby.setFaults() })
	sim.wantKept(standby, 4*testDrainTime)
}

func TestAnExtendedDrainEndsAfterADay(t *testing.T) {
	sim, _, standby := startAfterAFailback(t)
	extension := &standby.vipState(sim.vips[0]).drainExtension
	if left := extension.limit.Sub(standby.clock()); left > 24*time.Hour || left < 24*time.Hour-time.Minute {
		t.Fatalf("the drain may last another %s, want 24 h", left)
	}
	extension.limit = standby.clock().Add(3 * testDrainTime)
	sim.wantKept(standby, testDrainTime*28/10)
	sim.wantCutWithin(standby, testDrainTime/2)
}

func TestAPlannedMoveIsNotExtended(t *testing.T) {
	afterAFault := func(move func(sim *simulation, owner, standby *simHost)) func(*simulation, *simHost, *simHost) {
		return func(sim *simulation, owner, standby *simHost) {
			owner.suspendFor(time.Second)
			sim.run(failbackDelay / 4)
			sim.wantOwner(standby)
			move(sim, owner, standby)
		}
	}
	for name, moveAwayAndBack := range map[string]func(sim *simulation, owner, standby *simHost){
		"the failback after a drain": func(sim *simulation, owner, _ *simHost) {
			owner.drain()
			sim.run(time.Second)
			owner.command((*machine).undrain)
		},
		"the failback after a restart": func(sim *simulation, owner, _ *simHost) {
			owner.stop()
			sim.run(time.Second)
			owner.start()
		},
		"a move after a fault":  afterAFault(func(sim *simulation, owner, _ *simHost) { sim.moveTo(owner) }),
		"a drain after a fault": afterAFault(func(_ *simulation, _, standby *simHost) { standby.drain() }),
		"a move by grade after a fault": afterAFault(func(sim *simulation, owner, standby *simHost) {
			standby.setFaults(grade.SourceUnreadable)
			sim.runUntil("the handover", 2*handoverDelay, sim.ownedBy(owner))
			standby.setFaults()
		}),
	} {
		t.Run(name, func(t *testing.T) {
			sim, owner, standby := startDrainingPair(t)
			moveAwayAndBack(sim, owner, standby)
			sim.runUntil("the VIP is back", 2*failbackDelay, sim.ownedBy(owner))
			standby.reportConnections()
			sim.wantCutWithin(standby, testDrainTime)
		})
	}
}
