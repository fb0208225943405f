package relay

import (
	"runtime/metrics"
	"testing"
)

func TestOnlyAnIdleRelayCollectsEagerly(t *testing.T) {
	read := func() (percent, forcedCycles uint64) {
		samples := []metrics.Sample{{Name: "/gc/gogc:percent"}, {Name: "/gc/cycles/forced:gc-cycles"}}
		metrics.Read(samples)
		return samples[0].Value.Uint64(), samples[1].Value.Uint64()
	}
	usual, cyclesBefore := read()
	var tuner heapTuner
	for _, step := range []struct {
		services        int
		percent, cycles uint64
	}{{1, usual, 0}, {0, idleGCPercent, 1}, {0, idleGCPercent, 1}, {2, usual, 1}, {0, idleGCPercent, 2}, {1, usual, 2}} {
		tuner.adapt(step.services)
		if percent, cycles := read(); percent != step.percent || cycles-cyclesBefore != step.cycles {
			t.Errorf("%+v: GOGC is %d, after %d forced collections", step, percent, cycles-cyclesBefore)
		}
	}
}
