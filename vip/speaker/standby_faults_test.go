package speaker

import (
	"testing"
	"time"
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

// With a carrier, the standby cannot tell its own isolation from the owner's death.
func TestAnIsolatedStandbyGivesTheVIPBack(t *testing.T) {
	sim := startGroup(t, 2, newVIP("192.0.2.10"))
	owner := sim.owner()
	standby := sim.hostAfter(owner)

	owner.l2To[standby.index], standby.l2To[owner.index] = false, false
	sim.run(40 * time.Second)
	if !owner.isOwner(sim.vips[0]) {
		sim.fail("the owner gave the VIP up during the partition")
	}
	owner.l2To[standby.index], standby.l2To[owner.index] = true, true
	sim.run(time.Minute)

	sim.wantOwner(owner)
	sim.wantNoOutage()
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
