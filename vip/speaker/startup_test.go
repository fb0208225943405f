package speaker

import "testing"

// A host without partners waits for no member, but still waits for the first report on the proxy's health. The speaker runs at real-time
// priority, so it must sleep meanwhile instead of running one step after the other.
func TestALoneHostSleepsUntilTheProxysHealthIsKnown(t *testing.T) {
	const seed, hostCount = 1, 1
	h := newSimulation(t, seed, hostCount, newVIP("192.0.2.10")).hosts[0]
	h.start() // The first health report arrives only when the simulation runs, which it never does here.
	now := h.clock()
	if next := h.machine.step(now); !next.After(now) {
		t.Errorf("the next step is due after %s, want a pause", next.Sub(now))
	}
}
