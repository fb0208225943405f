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
	// maxStretch is how long this process may run without a pause. Meanwhile the proxy's work on that core waits.
	maxStretch = 3 * time.Millisecond
	// pauseLength is the length of the pause. The proxy needs about 0.1 ms for a request.
	pauseLength = time.Millisecond
	// heapGrowth is the percentage by which the heap, a few MiB, may grow between two collections. The collector never pauses, and its sweeper
	// spins while another real-time process keeps one of our threads off a core.
	heapGrowth = 400
)

// throttle throttles a real-time process with short pauses during long work, such as adding a thousand addresses.
type throttle struct {
	clock func() (now, used time.Duration) // used is CPU time
	sleep func(time.Duration)              // of the whole process
	mu    sync.Mutex                       // guards the rest
	now   time.Duration                    // when this stretch began, and the CPU time until then
	used  time.Duration
}

// newThrottle returns nil if no throttle is needed. It also limits the process to two cores, because all its threads preempt the proxy, and the
// collector uses every core that it may. With one core, a blocking system call would delay failure detection.
func newThrottle(realtime bool) *throttle { //nolint:revive // flag-parameter: a property of the process
	if !realtime {
		return nil
	}
	runtime.GOMAXPROCS(min(2, runtime.NumCPU()))
	debug.SetGCPercent(heapGrowth)
	return &throttle{clock: processClock, sleep: rawSleep}
}

// yield pauses if that is due. Call it between the small steps of long work.
func (r *throttle) yield() {
	if r == nil {
		return
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	now, used := r.clock()
	ran := used - r.used
	switch {
	case now-r.now-ran >= pauseLength: // the process was idle for that long anyway
	case ran >= maxStretch:
		r.sleep(pauseLength)
		now, used = r.clock()
	default:
		return
	}
	r.now = now
	r.used = used
}

func processClock() (now, used time.Duration) {
	return timeOf(unix.CLOCK_MONOTONIC), timeOf(unix.CLOCK_PROCESS_CPUTIME_ID)
}

func timeOf(clock int32) time.Duration {
	var t unix.Timespec
	if err := unix.ClockGettime(clock, &t); err != nil {
		return 0 // both clocks always exist
	}
	return time.Duration(t.Nano())
}

// rawSleep sleeps without telling Go's scheduler, which would run other goroutines on this core meanwhile.
func rawSleep(d time.Duration) {
	t := unix.NsecToTimespec(int64(d))
	_, _, _ = unix.RawSyscall(unix.SYS_NANOSLEEP, uintptr(unsafe.Pointer(&t)), 0, 0) //nolint:gosec // an interrupted sleep is one, too
}
