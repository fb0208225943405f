package nodeprobe

import (
	"testing"
	"time"
)

func TestDistanceDoesNotFlap(t *testing.T) {
	var v verdict
	for _, step := range []struct {
		milliseconds time.Duration
		isDistant    bool
	}{
		{0, false}, {30, true}, {8, true}, {0, true}, {1, false}, // 0 is a round without a connection
		{8, false}, {30, false}, {0, false}, {1, false}, // a busy node on a LAN
		{30, false}, {30, true},
	} {
		if v.recordRoundTrip(step.milliseconds * time.Millisecond); v.IsDistant != step.isDistant {
			t.Errorf("after a round trip of %d ms, the node is distant: %t", step.milliseconds, v.IsDistant)
		}
	}
}
