package vipd

import (
	"runtime"
	"runtime/debug"
	"sync"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"
)

const (
	// stretch is how long this process may run without a rest. A real-time process leaves its core to nobody else meanwhile, and
	// what the proxy had begun there waits.
	stretch = 3 * time.Millisecond
	// respite is what the others get then; the proxy needs some 0.1 ms for a request.
	respite = time.Millisecond
	// heapGrowth is the percentage by which the heap, a few MiB, may grow between two collections. The collector takes no rests, and its
	// sweeper spins while another real-time process keeps one of our threads off a core.
	heapGrowth = 400
)

// rest makes a real-time process stop for a moment again and again while it has much to do, as for a thousand addresses.
type rest struct {
	clock func() (now, used time.Duration) // used is the time on a core
	sleep func(time.Duration)              // of the whole process
	mu    sync.Mutex                       // guards the rest
	now   time.Duration                    // when this stretch began, and what was used then
	used  time.Duration
}

// newRest also keeps the process to two cores: all its threads go before those of the proxy, and the collector takes every core that
// Go may use. With one a member's death is noticed later, since whatever waits for the kernel holds the others up. nil: no rest is needed.
func newRest(realtime bool) *rest { //nolint:revive // flag-parameter: a property of the process
	if !realtime {
		return nil
	}
	runtime.GOMAXPROCS(min(2, runtime.NumCPU()))
	debug.SetGCPercent(heapGrowth)
	return &rest{clock: processClock, sleep: holdStill}
}

// take is called between two small pieces of work that may be many.
func (r *rest) take() {
	if r == nil {
		return
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	now, used := r.clock()
	ran := used - r.used
	switch {
	case now-r.now-ran >= respite: // it had nothing to do for as long
	case ran >= stretch:
		r.sleep(respite)
		now, used = r.clock()
	default:
		return
	}
	r.now, r.used = now, used
}

func processClock() (now, used time.Duration) {
	return timeOf(unix.CLOCK_MONOTONIC), timeOf(unix.CLOCK_PROCESS_CPUTIME_ID)
}

func timeOf(clock int32) time.Duration {
	var t unix.Timespec
	if err := unix.ClockGettime(clock, &t); err != nil {
		return 0 // both are there
	}
	return time.Duration(t.Nano())
}

// holdStill sleeps without a word to Go's scheduler, which would run other goroutines on this core meanwhile.
func holdStill(d time.Duration) {
	t := unix.NsecToTimespec(int64(d))
	_, _, _ = unix.RawSyscall(unix.SYS_NANOSLEEP, uintptr(unsafe.Pointer(&t)), 0, 0) //nolint:gosec // an interrupted sleep is one, too
}
