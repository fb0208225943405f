package speaker

import (
	"testing"
	"time"

	"headgate/vip/grade"
)

// stopReceiving drops every frame to the host. Its own heartbeats and announcements still arrive.
func (h *simHost) stopReceiving() {
	for _, other := range h.sim.hosts {
		other.l2To[h.index] = false
	}
}

func TestADeafOwnerIsReplaced(t *testing.T) {
	const ownDelay, patience = handoverDelayWhenDown, 10 * time.Second
	first, n := seedRange(t)
	for name, c := range map[string]struct {
		ofOwner, ofOthers []grade.Fact
		want              time.Duration
	}{
		"it has lost the nodes":      {ofOwner: []grade.Fact{grade.NodesUnreachable}, want: ownDelay + patience},
		"it cannot read the cluster": {ofOwner: []grade.Fact{grade.SourceUnreadable}, want: handoverDelay + patience},
		"the API server is down, too": {
			ofOwner: []grade.Fact{grade.NodesUnreachable, grade.SourceUnreadable}, ofOthers: []grade.Fact{grade.SourceUnreadable},
			want: ownDelay + patience,
		},
	} {
		t.Run(name, func(t *testing.T) {
			for seed := first; seed < first+n/3; seed++ {
				sim := startGroupWithSeed(t, seed, 2+int(seed%3), newVIP("192.0.2.10"))
				deaf := sim.owner()
				deaf.stopReceiving()
				sim.run(time.Second)
				for _, h := range sim.hosts {
					h.setFaults(c.ofOthers...)
				}
				deaf.setFaults(c.ofOwner...)

				sim.wantStable(c.want * 95 / 100) // The clocks drift.
				sim.runUntil("another host has the clients", 2*time.Second, func() bool { return sim.clientsHost() != deaf })

				sim.run(time.Second) // A host with a fast clock may have gone first, and then hands over.
				successor := sim.clientsHost()
				sim.wantStable(2 * routineAnnounceInterval)
				sim.run(time.Second)
				sim.wantClientsAt(successor)
				if successor.hasInRing(deaf) {
					sim.fail("the clients of the old connections wait for a host that receives nothing")
				}
				sim.healNetwork()
				sim.runUntil("the faulty host gives way", time.Second, sim.ownedBy(successor))
				sim.wantRecovery()
			}
		})
	}
}

func TestADeafOwnerIsReplacedWithBGP(t *testing.T) {
	sim := startGradedGroup(t, 2, newVIP("192.0.2.10", withMode(ByOwner)))
	deaf := sim.serving()[0]
	deaf.stopReceiving()
	deaf.setFaults(grade.NodesUnreachable)
	sim.runUntil("the other host announces it", 13*time.Second, func() bool { return sim.hostAfter(deaf).serves(sim.vips[0]) })
	sim.wantStable(time.Minute)
}

func TestADeafOwnerStaysWhereItsOwnElectionWouldKeepIt(t *testing.T) {
	ignoreGrade := func(m *machine) { m.IgnoreGrade = true }
	for name, prepare := range map[string]func(owner, standby *simHost){
		"it is healthy":                   func(owner, _ *simHost) { owner.setFaults() },
		"it only has a full disk":         func(owner, _ *simHost) { owner.setFaults(grade.DiskUnwritable) },
		"all hosts have lost the nodes":   func(_, standby *simHost) { standby.setFaults(grade.NodesUnreachable) },
		"the standby probes no nodes":     func(_, standby *simHost) { standby.setFaults(grade.DaemonLost) },
		"the standby is drained":          func(_, standby *simHost) { standby.drain() },
		"the standby's proxy is dead":     func(_, standby *simHost) { standby.proxyUp = false },
		"moveByGrade is off on the owner": func(owner, _ *simHost) { owner.command(ignoreGrade) },
		"moveByGrade is off on the other": func(_, standby *simHost) { standby.command(ignoreGrade) },
		"the administrator has chosen it": func(owner, _ *simHost) { owner.command(func(m *machine) { m.pin(m.vipStates[0]) }) },
	} {
		t.Run(name, func(t *testing.T) {
			sim := startGroup(t, 2, newVIP("192.0.2.10"))
			owner := sim.owner()
			owner.stopReceiving()
			owner.setFaults(grade.NodesUnreachable)
			prepare(owner, sim.hostAfter(owner))
			sim.wantStable(time.Minute)
		})
	}
}

func TestTheWaitForADeafOwnerStartsOverAfterItHasRecovered(t *testing.T) {
	sim := startGroup(t, 2, newVIP("192.0.2.10"))
	owner := sim.owner()
	owner.stopReceiving()
	for range 3 {
		owner.setFaults(grade.NodesUnreachable)
		sim.wantStable(11 * time.Second)
		owner.setFaults()
		sim.wantStable(time.Second)
	}
}
