// Package growth distinguishes linear from quadratic work in a unit test.
package growth

import (
	"math"
	"runtime"
	"runtime/debug"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

const (
	// With factor times the input, linear work takes 32 times as long, and quadratic work 1,024 times. The limit leaves room for sorting and
	// for cache misses.
	factor, limit = 32, 5 * 32
	// The fastest run counts, because disturbances only add time.
	runs = 3
)

// ExpectLinear fails the test if the work for an input of the given size takes far too long, compared with that for a small input. prepare
// builds an input and returns the work, which must start no goroutine. Only the CPU time of that work counts, so a busy machine does not
// matter. The test must not be parallel, because garbage collection is paused meanwhile.
func ExpectLinear(t *testing.T, size int, prepare func(size int) (work func())) {
	t.Helper()
	small, large := leastCPUTime(t, size/factor, prepare), leastCPUTime(t, size, prepare)
	if large > limit*small {
		t.Errorf("a size of %d takes %s, and a size of %d takes %s, which is %d times as long", size/factor, small, size, large, large/small)
	}
}

func leastCPUTime(t *testing.T, size int, prepare func(int) func()) time.Duration {
	t.Helper()
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	// The memory limit still starts a collection if quadratic work leaves too much garbage.
	defer debug.SetMemoryLimit(debug.SetMemoryLimit(1 << 30))
	defer debug.SetGCPercent(debug.SetGCPercent(-1))
	least := time.Duration(math.MaxInt64)
	for range runs {
		work := prepare(size)
		runtime.GC()
		start := threadCPUTime(t)
		work()
		least = min(least, threadCPUTime(t)-start)
	}
	return least
}

func threadCPUTime(t *testing.T) time.Duration {
	t.Helper()
	var spent unix.Timespec
	if err := unix.ClockGettime(unix.CLOCK_THREAD_CPUTIME_ID, &spent); err != nil {
		t.Fatal(err)
	}
	return time.Duration(spent.Nano())
}
