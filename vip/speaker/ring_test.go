package speaker

import (
	"slices"
	"testing"
	"time"

	"headgate/vip/election"
)

// These tests simulate three hosts, and check each host's list of holders.

func (s *simulation) moveTo(h *simHost) {
	s.t.Helper()
	owner := s.owner()
	if err := owner.machine.move(owner.clock(), s.vips[0].Name, h.name); err != nil {
		s.fail("%v", err)
	}
	owner.step()
	s.runUntil("moved", time.Second, s.ownedBy(h))
}

// seesHolders returns a condition that is true if the host h knows exactly the given owner and draining hosts. A host never lists itself.
func (s *simulation) seesHolders(h, owner *simHost, draining ...*simHost) func() bool {
	var want []Holder
	for _, other := range s.hosts {
		isHolder := other == owner || slices.Contains(draining, other)
		if isHolder && other != h {
			want = append(want, Holder{Host: other.name, Owner: other == owner})
		}
	}
	return func() bool { return slices.Equal(h.ringHolders[s.vips[0].Name], want) }
}

// After each move, the new owner and all draining hosts must know each other.
func TestWhoHoldsConnections(t *testing.T) {
	sim := startGroup(t, 3, newVIP("192.0.2.10", noPreempt))
	a := sim.owner()
	b := sim.hostAfter(a)
	c := sim.hostAfter(b)
	const soon = 200 * time.Millisecond
	for _, step := range []struct {
		to       *simHost
		draining []*simHost
	}{
		{to: b, draining: []*simHost{a}},
		{to: a, draining: []*simHost{b}},
		{to: c, draining: []*simHost{a, b}},
		{to: b, draining: []*simHost{a, c}},
		{to: c, draining: []*simHost{a, b}},
	} {
		sim.moveTo(step.to)
		for _, h := range append(step.draining, step.to) {
			sim.runUntil(string(h.name)+" knows the holders", soon, sim.seesHolders(h, step.to, step.draining...))
		}
	}
	// Now c owns the VIP, and a and b are draining. Host a must stay in c's list while a's VIP process restarts, because a's connections
	// survive that.
	a.kill()
	a.start()
	for range 1000 {
		sim.run(time.Millisecond)
		if len(c.ringHolders[sim.vips[0].Name]) != 2 {
			sim.fail("%s had the holders %v during a restart", c.name, c.ringHolders)
		}
	}
	// A host that is powered off, here a, is dropped after a grace period. Host b is dropped when its draining time ends.
	a.powerOff()
	ownerListsOnlyB, ownerListsNobody := sim.seesHolders(c, c, b), sim.seesHolders(c, c)
	sim.runUntil("a dead host is left out", pauseHold+soon, ownerListsOnlyB)
	sim.runUntil("connections end", sim.drainTime+soon, ownerListsNobody)
}

// A stopping host hands its VIP over, but its last message, which says that it is draining, is lost. The new owner must still list it
// as draining.
func TestStoppedHostIsDrainingEvenIfItsLastMessageIsLost(t *testing.T) {
	sim := startGroup(t, 3, newVIP("192.0.2.10", noPreempt))
	old := sim.owner()
	old.machine.stop(old.clock())
	old.step()
	// Wait until both the old and the new owner have the address on their interface.
	sim.runUntil("another host takes it", time.Second, func() bool { return len(sim.kernelHolders(sim.vips[0])) > 1 })
	sim.lossProbability = 1
	sim.runUntil("the old one has stopped", time.Second, func() bool { return old.machine == nil })
	sim.lossProbability = 0
	sim.run(100 * time.Millisecond)
	if got := sim.owner().ringHolders[sim.vips[0].Name]; len(got) != 1 || got[0].Host != old.name || got[0].Owner {
		sim.fail("%s has the holders %v, want only the draining host %s", sim.owner().name, got, old.name)
	}
}

// Packets start at the owner, so a host that may be gone must be the last that they visit.
func TestAPacketVisitsEveryLiveHostFirst(t *testing.T) {
	for owner, want := range map[election.Host][]election.Host{"a": {"c", "d", "b"}, "c": {"d", "a", "b"}, "d": {"a", "c", "b"}} {
		ring := []Holder{{Host: "a"}, {Host: "b", Owner: true, EndsAt: time.Unix(1, 0)}, {Host: "c"}, {Host: "d"}}
		at := slices.IndexFunc(ring, func(h Holder) bool { return h.Host == owner })
		ring[at].Owner = true
		var path []election.Host
		for current := ring[at]; current.isLive() && len(path) < len(ring); {
			current, _ = NextInRing(current, slices.DeleteFunc(slices.Clone(ring), func(h Holder) bool { return h == current }))
			path = append(path, current.Host)
		}
		if !slices.Equal(path, want) {
			t.Errorf("from %s: %v, want %v", owner, path, want)
		}
	}
	if next, found := NextInRing(Holder{Host: "a"}, nil); found {
		t.Errorf("a host that is alone forwards to %s, want no host", next.Host)
	}
}
