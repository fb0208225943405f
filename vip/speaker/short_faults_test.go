package speaker

import (
	"slices"
	"testing"
	"time"

	"headgate/vip/grade"
)

// These tests check what pauses, partitions and deaths cost the open connections. A connection is lost if its packets arrive at a host that
// does not have its host in the ring.

const longestHarmlessPause = 2500 * time.Millisecond

func (h *simHost) cutOffFor(d time.Duration) {
	h.isCutOff = true
	h.sim.run(d)
	h.isCutOff = false
}

func (h *simHost) freezeFor(d time.Duration) {
	began := h.sim.now
	h.freeze()
	h.sim.run(d)
	h.resume(began)
}

// suspendFor is like freezeFor, with a clock that goes on.
func (h *simHost) suspendFor(d time.Duration) {
	h.freeze()
	h.sim.run(d)
	h.resume(h.sim.now)
}

func (h *simHost) pauseFor(d time.Duration) {
	h.pause()
	h.sim.run(d)
	h.resume(h.sim.now)
}

func (h *simHost) unplugFor(d time.Duration) {
	h.setLinkUp(false)
	h.sim.run(d)
	h.setLinkUp(true)
}

func (h *simHost) hangProxyFor(d time.Duration) {
	h.proxyHangs = true
	h.sim.run(d)
	h.proxyHangs = false
}

func (h *simHost) hasInRing(other *simHost) bool {
	return slices.ContainsFunc(h.ringHolders[h.sim.vips[0].Name], func(holder Holder) bool { return holder.Host == other.name })
}

func (s *simulation) clientsHost() *simHost { return s.arpCache[s.vips[0].Addresses[0].IP] }

func (s *simulation) wantClientsAt(h *simHost) {
	s.t.Helper()
	if s.clientsHost() != h {
		s.fail("the clients send to %s, want %s", s.clientsHost().name, h.name)
	}
}

func (s *simulation) runChecking(d time.Duration, check func()) {
	s.afterEachEvent = check
	s.run(d)
	s.afterEachEvent = nil
}

// wantNoResets fails the test from now on if a host that has had the clients is missing from the ring of the host that has them.
func (s *simulation) wantNoResets(withConnections ...*simHost) {
	s.afterEachEvent = func() {
		receiver := s.clientsHost()
		if !slices.Contains(withConnections, receiver) {
			withConnections = append(withConnections, receiver)
		}
		for _, h := range withConnections {
			if h != receiver && !receiver.hasInRing(h) {
				s.fail("%s resets the connections of %s", receiver.name, h.name)
			}
		}
	}
}

func TestAShortFaultOfTheOwnerCostsNoConnection(t *testing.T) {
	first, n := seedRange(t)
	for name, fault := range map[string]func(*simHost, time.Duration){
		"cut off": (*simHost).cutOffFor, "frozen": (*simHost).freezeFor, "suspended": (*simHost).suspendFor,
		"paused": (*simHost).pauseFor, "link down": (*simHost).unplugFor, "proxy hangs": (*simHost).hangProxyFor,
	} {
		t.Run(name, func(t *testing.T) {
			for seed := first; seed < first+n; seed++ {
				sim := startGroupWithSeed(t, seed, 2+int(seed%2), newVIP("192.0.2.10", preemptAfter(2*time.Second)))
				withConnections := []*simHost{sim.owner()}
				if sim.chance(0.5) { // A host that is draining must not shorten the hold, nor lose its own connections.
					sim.moveTo(sim.hostAfter(sim.owner()))
					sim.run(time.Second)
				}
				for _, h := range sim.hosts {
					h.flowCopyTime = sim.randomDuration(0, 200*time.Millisecond)
				}
				sim.wantNoResets(withConnections...)
				d := min(sim.randomDuration(0, 3*time.Second), longestHarmlessPause)
				sim.addTrace("seed %d: %s for %s", seed, sim.owner().name, d)

				fault(sim.owner(), d)
				sim.run(5 * time.Second)

				sim.wantClientsAt(sim.owner())
			}
		})
	}
}

// The ring does not help a forwarded connection. The winner would translate it anew, perhaps with another source port.
func TestTheWinnerAttractsNoClientsBeforeItHasTheirFlows(t *testing.T) {
	first, n := seedRange(t)
	for seed := first; seed < first+n; seed++ {
		sim := startGroupWithSeed(t, seed, 3+int(seed%2), newVIP("192.0.2.10", noPreempt))
		for _, h := range sim.hosts { // Each standby is then draining, like a rival that has given way.
			h.flowCopyTime = 200 * time.Millisecond
			sim.moveTo(sim.hostAfter(sim.owner()))
			sim.run(time.Second)
		}
		winner := sim.owner()
		winner.cutOffFor(sim.randomDuration(time.Second, longestHarmlessPause))
		loser := sim.clientsHost()
		sim.runChecking(time.Second, func() {
			if loser.isOwner(sim.vips[0]) {
				sim.wantClientsAt(loser)
			}
		})
		sim.wantClientsAt(winner)
	}
}

// A busy host misses the response to its quick probe, so that cannot be the only guard while the members return one after the other.
func TestAReturningOwnerAwaitsAllMembers(t *testing.T) {
	first, n := seedRange(t)
	for seed := first; seed < first+n; seed++ {
		for _, loserDies := range []bool{false, true} {
			sim := startGroupWithSeed(t, seed, 3, newVIP("192.0.2.10", noPreempt))
			for _, h := range sim.hosts { // Each standby is then draining, like a rival that has given way.
				h.flowCopyTime, h.probeDelay = 200*time.Millisecond, 2*checkTimeout
				sim.moveTo(sim.hostAfter(sim.owner()))
				sim.run(time.Second)
			}
			winner := sim.owner()
			winner.cutOffFor(sim.randomDuration(time.Second, longestHarmlessPause))
			loser := sim.clientsHost()
			if loserDies {
				loser.powerOff()
				sim.runUntil("the clients return", 250*time.Millisecond, func() bool { return sim.clientsHost() == winner })
				continue
			}
			loser.heartbeatsTo[winner.index] = false
			sim.after(30*time.Millisecond, func() { loser.heartbeatsTo[winner.index] = true })
			sim.runChecking(time.Second, func() {
				if loser.isOwner(sim.vips[0]) {
					sim.wantClientsAt(loser)
				}
			})
			sim.wantClientsAt(winner)
		}
	}
}

func TestAFlappingMemberCannotSilenceAnOwner(t *testing.T) {
	for _, detection := range []time.Duration{30 * time.Millisecond, 150 * time.Millisecond, time.Minute} {
		sim := startGroup(t, 3, newVIP("192.0.2.10", noPreempt))
		owner := sim.owner()
		flapping := sim.hostAfter(owner)
		sim.hostAfter(flapping).powerOff()
		sim.run(time.Second)
		m := owner.machine
		m.Timing.Detection = detection
		m.handleMemberEvent(owner.clock(), MemberEvent{Host: flapping.name, Kind: MemberSilent})
		m.handleMemberEvent(owner.clock(), MemberEvent{Host: flapping.name, Kind: MemberHeard, State: flapping.publishedState})
		if held := m.vipStates[0].announcements.quietUntil.Sub(owner.clock()); held <= 0 || held >= detection || held > noticeWithin {
			t.Errorf("with a detection in %s, a return holds the announcements back for %s", detection, held)
		}
	}
}

// A link that has just come back often fails again. So a rival's silence must not end the quiet, although the rival may have died.
func TestASecondFaultWhileTwoOwnersResolveTheirConflict(t *testing.T) {
	for name, check := range map[string]func(sim *simulation, winner, loser *simHost){
		"the loser is cut off briefly": func(sim *simulation, _, loser *simHost) {
			loser.isCutOff = true
			sim.after(300*time.Millisecond, func() { loser.isCutOff = false })
			sim.runChecking(700*time.Millisecond, func() {
				if loser.isOwner(sim.vips[0]) {
					sim.wantClientsAt(loser)
				}
			})
		},
		"the loser pauses": func(sim *simulation, _, loser *simHost) {
			loser.pause()
			sim.runChecking(700*time.Millisecond, func() { sim.wantClientsAt(loser) })
		},
		"the loser dies": func(sim *simulation, winner, loser *simHost) {
			loser.powerOff()
			sim.run(conflictQuiet)
			sim.wantClientsAt(winner)
		},
	} {
		t.Run(name, func(t *testing.T) {
			first, n := seedRange(t)
			for seed := first; seed < first+n; seed++ {
				sim := startGroupWithSeed(t, seed, 2+int(seed%2), newVIP("192.0.2.10", noPreempt))
				for _, h := range sim.hosts {
					h.flowCopyTime = 500 * time.Millisecond
				}
				winner := sim.owner()
				winner.cutOffFor(2 * time.Second)
				loser := sim.clientsHost()
				sim.run(200 * time.Millisecond)
				sim.wantClientsAt(loser)

				check(sim, winner, loser)
			}
		})
	}
}

func TestOldConnectionsAreResetSoonAfterADeath(t *testing.T) {
	const keepalivedsMedian = 3100 * time.Millisecond
	for name, fault := range map[string]func(*simHost){
		"power loss":  (*simHost).powerOff,
		"crash":       (*simHost).kill,
		"proxy hangs": func(h *simHost) { h.proxyHangs = true },
	} {
		t.Run(name, func(t *testing.T) {
			sim := startGroup(t, 2, newVIP("192.0.2.10"))
			old := sim.owner()
			other := sim.hostAfter(old)
			fault(old)
			sim.runUntil("the former owner leaves the ring", keepalivedsMedian, func() bool { return !other.hasInRing(old) })
			sim.wantOwner(other)
		})
	}
}

func TestSlowDetectionShortensTheHold(t *testing.T) {
	for detection, wantHeld := range map[time.Duration]time.Duration{time.Second: pauseHold - time.Second, 3 * time.Second: 0} {
		sim := startGroup(t, 2, newVIP("192.0.2.10"))
		old := sim.owner()
		other := sim.hostAfter(old)
		other.machine.Timing.Detection = detection
		old.powerOff()
		sim.runUntil("the verdict", time.Second, func() bool { return !other.machine.members[old.name].alive })
		held := sim.runUntil("the former owner leaves the ring", pauseHold, func() bool { return !other.hasInRing(old) })
		if (held - wantHeld).Abs() > 50*time.Millisecond {
			t.Errorf("with a detection in %s, the connections were held for another %s, want %s", detection, held, wantHeld)
		}
	}
}

func TestAnAddressOutlastsAPauseAndTheDetection(t *testing.T) {
	for _, detection := range []time.Duration{0, 2 * time.Second, 3 * time.Second, 10 * time.Second, 1000 * time.Second} {
		timing := Timing{Detection: detection}.WithDefaults()
		leftBeforeARefresh := timing.Lifetime - timing.Lifetime/refreshesPerLifetime
		if leftBeforeARefresh <= max(detection, longestHarmlessPause) || timing.LongLifetime <= timing.Lifetime {
			t.Errorf("a detection in %s gives %+v", detection, timing)
		}
	}
}

func TestTheBetterHostWinsAfterAPartition(t *testing.T) {
	for name, c := range map[string]struct {
		faultsOfOwner, faultsOfStandby []grade.Fact
		standbyRestarts, wantEarlier   bool
	}{
		"both are healthy":          {wantEarlier: true},
		"the owner is stale":        {faultsOfOwner: []grade.Fact{grade.SourceUnreadable}},
		"the standby is down":       {faultsOfStandby: []grade.Fact{grade.NodesUnreachable}, wantEarlier: true},
		"the better term is stale":  {faultsOfOwner: []grade.Fact{grade.SourceUnreadable}, standbyRestarts: true},
		"the standby has restarted": {standbyRestarts: true, wantEarlier: true},
	} {
		t.Run(name, func(t *testing.T) {
			sim := startGroup(t, 2, newVIP("192.0.2.10", noPreempt))
			sim.moveTo(sim.hostAfter(sim.owner()))
			sim.run(time.Second)
			winner := sim.owner()
			loser := sim.hostAfter(winner)
			winner.isCutOff = true
			winner.setFaults(c.faultsOfOwner...)
			loser.setFaults(c.faultsOfStandby...)
			if c.standbyRestarts {
				loser.kill()
				loser.start()
			}
			winner.cutOffFor(10 * time.Second)
			if !c.wantEarlier {
				winner, loser = loser, winner
			}
			sim.runUntil("one owner", 200*time.Millisecond, sim.ownedBy(winner))
			sim.wantStable(5 * time.Second)
			if !winner.hasInRing(loser) {
				sim.fail("the loser does not keep its connections")
			}
			if winner.conflictsWon != 1 {
				sim.fail("the winner has reported %d conflicts, want 1", winner.conflictsWon)
			}
		})
	}
}

func TestTheClientsReturnOnlyAfterTheirFlows(t *testing.T) {
	for _, copyTime := range []time.Duration{300 * time.Millisecond, time.Hour} {
		wantReturn := min(copyTime, flowCopyTimeout)
		sim := startGroup(t, 2, newVIP("192.0.2.10"))
		owner := sim.owner()
		standby := sim.hostAfter(owner)
		standby.flowCopyTime = copyTime
		owner.cutOffFor(time.Second)
		took := sim.runUntil("the clients return", conflictQuiet, func() bool { return sim.clientsHost() == owner })
		if took < wantReturn*9/10 || took > wantReturn+250*time.Millisecond {
			sim.fail("the clients returned after %s, want about %s", took, wantReturn)
		}
		sim.wantOwner(owner)
	}
}

func TestAPlannedMoveWaitsUntilAReturningHostHasTheFlows(t *testing.T) {
	for name, begin := range map[string]func(sim *simulation, owner, standby *simHost){
		"a move": func(sim *simulation, owner, standby *simHost) {
			if err := owner.machine.move(owner.clock(), sim.vips[0].Name, standby.name); err != nil {
				sim.fail("%v", err)
			}
		},
		"a stop": func(_ *simulation, owner, _ *simHost) { owner.stop() },
	} {
		for _, copyTime := range []time.Duration{time.Second, time.Hour} {
			sim := startGroup(t, 2, newVIP("192.0.2.10", noPreempt))
			owner := sim.owner()
			standby := sim.hostAfter(owner)
			owner.flowCopyTime = copyTime
			standby.cutOffFor(time.Second)
			const untilSettled = 500 * time.Millisecond
			sim.run(untilSettled)
			begin(sim, owner, standby)
			owner.step()
			took := untilSettled + sim.runUntil("the VIP moves", conflictQuiet, sim.ownedBy(standby))
			if want := min(copyTime, flowCopyTimeout); took < want || took > want+250*time.Millisecond {
				sim.fail("with %s, the VIP moved %s after the standby's return, want about %s", name, took, want)
			}
		}
	}
}
