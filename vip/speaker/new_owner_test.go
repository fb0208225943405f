package speaker

import (
	"fmt"
	"testing"
	"time"
)

// A new owner repeats its announcement for half a second. One that is sent right after a pause would reset the standby's connections.
// The owner can notice a pause only by its clock, so if that stands still, or only the network fails, it must have finished.
// The manual names that exception.
func TestAShortPauseOfANewOwnerCostsNoConnection(t *testing.T) {
	first, n := seedRange(t)
	for name, c := range map[string]struct {
		fault     func(*simHost, time.Duration)
		isSettled bool
	}{
		"suspended": {fault: (*simHost).suspendFor},
		"cut off":   {fault: (*simHost).cutOffFor, isSettled: true},
		"frozen":    {fault: (*simHost).freezeFor, isSettled: true},
	} {
		for seed := first; seed < first+n; seed++ {
			t.Run(fmt.Sprint(name, "/", seed), func(t *testing.T) {
				sim := newSimulation(t, seed, 2, newVIP("192.0.2.10", noPreempt))
				for _, h := range sim.hosts {
					h.start()
				}
				sim.runUntil("an owner", time.Second, sim.oneOwnerEach)
				owner := sim.owner()
				if c.isSettled {
					sim.runUntil("the last announcement", 10*time.Second, func() bool { return !owner.isAnnouncing() })
				}
				sim.run(sim.randomDuration(20*time.Millisecond, 500*time.Millisecond))
				sim.wantNoResets(owner)

				c.fault(owner, sim.randomDuration(100*time.Millisecond, 250*time.Millisecond))
				sim.run(5 * time.Second)
			})
		}
	}
}

func (h *simHost) isAnnouncing() bool { return h.machine.snapshot(h.clock()).VIPs[0].Announcing }

func TestAnOwnerThatIsAlwaysLateStillAnnounces(t *testing.T) {
	for _, delay := range []time.Duration{70 * time.Millisecond, 130 * time.Millisecond, 210 * time.Millisecond} {
		sim := startGroupWithSeed(t, 1, 1, newVIP("192.0.2.10", noPreempt))
		owner := sim.owner()
		// Other events would cause punctual steps between the late ones, so step the machine by hand.
		now := owner.clock()
		announcements := &owner.vipState(sim.vips[0]).announcements
		announcements.restartSeries(now)
		for range 10 {
			now = now.Add(60*time.Millisecond + delay)
			owner.machine.step(now)
		}
		if len(announcements.series) > 0 {
			t.Errorf("with steps that are %s late, %d announcements are never sent", delay, len(announcements.series))
		}
	}
}
