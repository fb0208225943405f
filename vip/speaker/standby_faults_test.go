package speaker

import (
	"testing"
	"time"

	"headgate/vip/grade"
)

func TestAStandbyWithoutALinkTakesNothing(t *testing.T) {
	sim := startGroup(t, 2, newVIP("192.0.2.10"))
	owner := sim.owner()
	standby := sim.hostAfter(owner)
	before := standby.vipState(sim.vips[0]).takeovers

	standby.setLinkUp(false)
	sim.run(40 * time.Second)
	standby.setLinkUp(true)
	sim.run(10 * time.Second)

	if standby.vipState(sim.vips[0]).takeovers != before {
		sim.fail("the standby took the VIP from a healthy owner")
	}
	sim.wantOwner(owner)
	sim.wantNoOutage()
}

// standbyFaults can make a standby claim the VIP, because it cannot tell its own fault from the owner's death. Each lasts for d.
func standbyFaults() map[string]func(h *simHost, d time.Duration) {
	return map[string]func(*simHost, time.Duration){
		"cut off":   (*simHost).cutOffFor,
		"frozen":    (*simHost).freezeFor,
		"paused":    (*simHost).pauseFor,
		"link down": (*simHost).unplugFor,
		"cut off and stale": func(h *simHost, d time.Duration) {
			h.setFaults(grade.SourceUnreadable, grade.NodesUnreachable)
			h.cutOffFor(d)
			h.sim.after(time.Second, func() { h.setFaults() })
		},
		"restarted while cut off": func(h *simHost, d time.Duration) {
			h.sim.after(d/2, func() { h.kill(); h.start() })
			h.cutOffFor(d)
		},
		"flapping": func(h *simHost, d time.Duration) {
			for end := h.sim.now + d; h.sim.now < end; h.sim.run(h.sim.randomDuration(0, 500*time.Millisecond)) {
				h.cutOffFor(h.sim.randomDuration(0, 500*time.Millisecond))
			}
		},
		"deaf": func(h *simHost, d time.Duration) {
			for _, other := range h.sim.hosts {
				other.l2To[h.index] = false
			}
			const untilPollFails = 6 * time.Second
			h.sim.run(min(d, untilPollFails))
			if d > untilPollFails {
				h.setFaults(grade.SourceUnreadable)
				h.sim.run(d - untilPollFails)
			}
			h.sim.healNetwork()
			h.sim.after(time.Second, func() { h.setFaults() })
		},
	}
}

func TestAHealthyOwnerNeverYieldsForAFaultOfAStandby(t *testing.T) {
	first, n := seedRange(t)
	for name, fault := range standbyFaults() {
		t.Run(name, func(t *testing.T) {
			for seed := first; seed < first+n; seed++ {
				sim := startGroupWithSeed(t, seed, 2+int(seed%3), newVIP("192.0.2.10", noPreempt))
				if sim.chance(0.5) { // The owner is then not the host that an election would choose.
					sim.moveTo(sim.hostAfter(sim.owner()))
					sim.run(time.Second)
				}
				owner := sim.owner()
				since := owner.vipState(sim.vips[0]).stateSince
				standby := sim.hostAfter(owner)
				standby.flowCopyTime = sim.randomDuration(0, 200*time.Millisecond)
				d := sim.randomDuration(0, []time.Duration{time.Second, 4 * time.Second, 15 * time.Second}[sim.rand.IntN(3)])
				sim.addTrace("seed %d: %s for %s", seed, standby.name, d)

				fault(standby, d)
				sim.run(4 * time.Second)

				if owner.vipState(sim.vips[0]).stateSince != since {
					sim.fail("the owner has given the VIP up")
				}
				sim.wantOwner(owner)
				sim.wantClientsAt(owner)
			}
		})
	}
}

// The standby has stopped forwarding to the owner by then, and would reset its connections.
func TestAStandbyThatReturnsAttractsNoClients(t *testing.T) {
	for offset := 5 * time.Millisecond; offset < time.Second; offset += 20 * time.Millisecond {
		sim := startGroup(t, 2, newVIP("192.0.2.10"))
		owner := sim.owner()
		standby := sim.hostAfter(owner)
		standby.isCutOff = true
		sim.run(5 * time.Second)
		lastAnnouncement := standby.vipState(sim.vips[0]).announcements.last
		sim.run(lastAnnouncement.Add(contestedAnnounceInterval+offset).Sub(standby.clock()) + checkTimeout)
		standby.isCutOff = false
		sim.runChecking(3*time.Second, func() { sim.wantClientsAt(owner) })
	}
}

func TestAForgottenStandbyRejoinsWithoutAMove(t *testing.T) {
	sim := startGroup(t, 2, newVIP("192.0.2.10"))
	owner := sim.owner()
	standby := sim.hostAfter(owner)
	before := standby.vipState(sim.vips[0]).takeovers

	standby.setLinkUp(false)
	sim.run(10 * time.Second)
	for _, h := range sim.hosts {
		h.command(func(m *machine) {
			m.handleMemberEvent(h.clock(), MemberEvent{Host: sim.hostAfter(h).name, Kind: MemberGone})
		})
	}
	sim.run(time.Second)
	standby.setLinkUp(true)
	sim.run(10 * time.Second)

	if standby.vipState(sim.vips[0]).takeovers != before {
		sim.fail("the standby took the VIP from a healthy owner")
	}
	sim.wantNoOutage()
	owner.powerOff()
	sim.runUntil("a failover to the standby", time.Second, sim.ownedBy(standby))
}
