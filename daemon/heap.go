package daemon

import (
	"context"
	"os"
	"runtime/debug"
	"runtime/metrics"
	"time"

	"headgate/internal/tick"
)

// These set how much the heap may grow between two collections, in percent of the live heap. GOGC overrides them.
const (
	// whileLoading applies to the first load, which makes much garbage. With 50,000 routes and as many endpoints it lowers the peak by 50 MiB
	// against 50 percent, for a second of CPU.
	whileLoading = 25
	// whenLoaded is for a heap that changes little: a collection costs more than many changes.
	whenLoaded = 20
)

const (
	// spareBytes is the least that the heap may grow by. Otherwise a site with 1,000 routes and 20 changes a second would be collected every
	// 0.4 s, for a fifth of all CPU time.
	spareBytes = 32 << 20
	// smallestHeap is Go's own minimum (4 MiB at 100 percent), below which the percentage has no effect.
	smallestHeap = 4 << 20
	// growthPeriod is how often the percentage is adjusted. It is short, so that a growing site does not keep the percentage of a small one.
	growthPeriod = time.Second
)

func growBy(percent int) {
	if os.Getenv("GOGC") == "" {
		debug.SetGCPercent(percent)
	}
}

// growth is the percentage for a loaded daemon in whose heap so many bytes lived at the last collection.
func growth(live uint64) int {
	return max(whenLoaded, int(100*spareBytes/max(live, smallestHeap))) //nolint:gosec // 800 at most
}

// settleMemory returns the first load's memory to the system once that is served, and then adjusts the heap's growth to its size. The loop
// goes on meanwhile.
func (sy *syncer) settleMemory(ctx context.Context) error {
	select {
	case <-ctx.Done():
		return nil
	case <-sy.loaded:
	}
	growBy(whenLoaded)
	debug.FreeOSMemory()
	for percent := whenLoaded; ; {
		if now := growth(liveBytes()); differs(now, percent) {
			percent = now
			growBy(percent)
		}
		select {
		case <-ctx.Done():
			return nil
		case <-tick.After(growthPeriod):
		}
	}
}

// differs reports whether the new percentage is worth a stop of the world.
func differs(now, before int) bool {
	const enough = 10 // percent of the one before
	return 100*max(now-before, before-now) > enough*before
}

// liveBytes is what the last collection left in the heap.
func liveBytes() uint64 {
	sample := []metrics.Sample{{Name: "/gc/heap/live:bytes"}}
	metrics.Read(sample)
	return sample[0].Value.Uint64()
}
