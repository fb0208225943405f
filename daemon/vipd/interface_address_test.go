package vipd

import (
	"testing"
	"time"
)

// An interface is unreachable without a host address. If it loses its address, it keeps its VIPs for a grace period. An interface
// that never had an address gets no grace period.
func TestGracePeriodAfterAnInterfaceLosesItsAddress(t *testing.T) {
	start := time.Now()
	var state unreachableState
	for _, step := range []struct {
		elapsed                      time.Duration
		unreachable, wantGracePeriod bool
	}{
		{0, true, false}, // no address from the start
		{time.Second, false, false},
		{time.Hour, true, true}, // the period starts now, however long ago the last check was
		{time.Hour + time.Second, true, true},
		{time.Hour + time.Second, false, false},
		{2 * time.Hour, true, true},
		{2*time.Hour + unreachableGrace, true, false}, // the period has expired
		{2*time.Hour + 2*unreachableGrace, true, false},
		{3 * time.Hour, false, false},
	} {
		state = state.next(step.unreachable, start.Add(step.elapsed))
		if state.inGracePeriod != step.wantGracePeriod {
			t.Errorf("after %s: inGracePeriod is %t, want %t", step.elapsed, state.inGracePeriod, step.wantGracePeriod)
		}
	}
}
