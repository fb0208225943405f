package gossip

import (
	"log/slog"
	"testing"
)

func TestLostDatagramsAreNoBlockedPort(t *testing.T) {
	tracker := newConditionTracker(slog.New(slog.DiscardHandler))
	failProbes := func(count int) int {
		for range count {
			tracker.record(UDPBlocked, "edge2", "let UDP pass")
		}
		return len(tracker.list())
	}
	for range 10 {
		if failProbes(udpProbesToConfirm-1) > 0 {
			t.Fatal("a few lost probes count as a blocked port")
		}
		tracker.clear("edge2", UDPBlocked)
	}
	if failProbes(udpProbesToConfirm) != 1 || tracker.countsByKind()[UDPBlocked] != 1 {
		t.Errorf("a blocked port is reported as %v, and counted as %v", tracker.list(), tracker.countsByKind())
	}
}
