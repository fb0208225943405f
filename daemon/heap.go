package daemon

import (
	"context"
	"os"
	"runtime/debug"
	"runtime/metrics"
	"time"

	"headgate/internal/tick"
)

// These are the daemon's GC percentages: how much the heap may grow between two garbage collections. GOGC overrides them.
const (
	// gcPercentWhileLoading applies to the initial load, which produces a lot of garbage. With 50,000 routes and 50,000 endpoints, it
	// lowers peak memory by 50 MiB compared with a value of 50, and costs one more second of CPU time.
	gcPercentWhileLoading = 25
	// minGCPercent is the lower bound afterwards. The heap then changes little, and one collection costs more than many updates.
	minGCPercent = 20
)

const (
	// minHeapGrowth is the number of bytes by which the heap may always grow. It raises the percentage for small heaps: for example, a heap of
	// 16 MiB gets 200 percent. Without it, a daemon with 1,000 routes and 20 changes per second would collect garbage every 0.4 s, which would
	// take a fifth of its CPU time.
	minHeapGrowth = 32 << 20
	// smallestHeap is Go's own minimum (4 MiB at 100 percent), below which the percentage has no effect.
	smallestHeap = 4 << 20
	// gcTuneInterval is how often the percentage is adjusted. It is short, so that a growing heap soon gets a lower percentage.
	gcTuneInterval = time.Second
)

func setGCPercent(percent int) {
	if os.Getenv("GOGC") == "" {
		debug.SetGCPercent(percent)
	}
}

// gcPercentFor returns the GC percentage for a live heap of the given size in bytes, after the initial load.
func gcPercentFor(live uint64) int {
	return max(minGCPercent, int(100*minHeapGrowth/max(live, smallestHeap)))
}

// tuneGC waits for the initial load, and returns its unused memory to the operating system.
// Then it keeps adjusting the GC percentage to the size of the heap, until ctx ends.
func (sy *syncer) tuneGC(ctx context.Context) error {
	select {
	case <-ctx.Done():
		return nil
	case <-sy.passSucceeded:
	}
	setGCPercent(minGCPercent)
	debug.FreeOSMemory()
	for percent := minGCPercent; ; {
		if wanted := gcPercentFor(liveBytes()); isWorthChanging(wanted, percent) {
			percent = wanted
			setGCPercent(percent)
		}
		select {
		case <-ctx.Done():
			return nil
		case <-tick.After(gcTuneInterval):
		}
	}
}

// isWorthChanging reports whether the wanted percentage differs from the current one by more than a tenth. Smaller changes are skipped,
// because each change briefly pauses all goroutines.
func isWorthChanging(wanted, current int) bool {
	const thresholdPercent = 10
	difference := max(wanted-current, current-wanted)
	return 100*difference > thresholdPercent*current
}

// liveBytes returns the size of the live heap after the last garbage collection.
func liveBytes() uint64 {
	sample := []metrics.Sample{{Name: "/gc/heap/live:bytes"}}
	metrics.Read(sample)
	return sample[0].Value.Uint64()
}
