package realtime

import (
	"context"
	"fmt"
	"os"
	"runtime"
	"sync"
	"syscall"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"

	"headgate/internal/process"
)

const (
	// cpuBurst is the CPU time that the process may use before the governor wakes up to check it. The governor may wake later, because the
	// kernel looks at CPU timers only once per scheduler tick.
	cpuBurst = 2 * time.Millisecond
	// demotionTime is how long a busy process runs at normal priority. It also bounds the delay that this causes for heartbeats.
	demotionTime = 8 * time.Millisecond
)

// schedulingMu is held by the governor from the demotion of the threads until it has restored their priority. A thread that gives up its
// real-time priority in order to start a program takes the lock first. Otherwise the governor could make that thread real-time again.
var schedulingMu sync.Mutex //nolint:gochecknoglobals // the threads of a process are global

// RunGovernor keeps this real-time process from starving other processes, such as nginx. The process needs real-time priority to send
// heartbeats on time, but the garbage collector and libraries never yield the CPU.
//
// The governor is a thread with an even higher priority. It sleeps on the process's CPU clock, which costs nothing while the process
// is idle. After a burst of CPU use, it briefly demotes the other threads to normal priority.
//
// RunGovernor returns at once if the process has no real-time priority.
func RunGovernor(ctx context.Context) error {
	if !isEnabled() {
		return nil
	}
	thread := make(chan int, 1)
	ended := make(chan error, 1)
	go func() {
		runtime.LockOSThread() // Never unlock, so that the modified thread exits with the goroutine.
		thread <- unix.Gettid()
		realtimeAttr, err := becomeGovernor()
		for err == nil && ctx.Err() == nil {
			if awaitBurst() {
				demote(realtimeAttr)
			}
		}
		ended <- err
	}()
	select {
	case err := <-ended:
		return err
	case <-ctx.Done():
	}
	// ctx has ended, but the governor may be asleep on the CPU clock, which an idle process does not advance. Wake it until it has ended.
	governorThread := <-thread
	for len(ended) == 0 {
		_ = unix.Tgkill(os.Getpid(), governorThread, unix.SIGWINCH) // Interrupt the governor's sleep. Go ignores this signal.
		time.Sleep(time.Millisecond)                                //nolint:forbidigo // retry if it was not asleep yet
	}
	return <-ended
}

func becomeGovernor() (*unix.SchedAttr, error) {
	const callingThread, noFlags = 0, 0
	realtime, err := unix.SchedGetAttr(callingThread, noFlags)
	if err != nil {
		return nil, fmt.Errorf("read the scheduling policy: %w", err)
	}
	higher := &unix.SchedAttr{Policy: unix.SCHED_FIFO, Priority: realtime.Priority + 1}
	if err := unix.SchedSetAttr(callingThread, higher, noFlags); err != nil {
		return nil, fmt.Errorf("raise the priority of a thread: %w", err)
	}
	// Block SIGURG, with which Go preempts goroutines. Once preempted, the governor would depend on demoted threads to run again.
	var preemption unix.Sigset_t
	preemption.Val[0] = 1 << (unix.SIGURG - 1) // In a signal set, bit n-1 stands for signal n.
	if err := unix.PthreadSigmask(unix.SIG_BLOCK, &preemption, nil); err != nil {
		return nil, fmt.Errorf("block preemption: %w", err)
	}
	return realtime, nil
}

func awaitBurst() bool {
	begin, usedBefore := processClock()
	t := unix.NsecToTimespec(int64(cpuBurst))
	err := unix.ClockNanosleep(unix.CLOCK_PROCESS_CPUTIME_ID, 0, &t, nil)
	if err != nil {
		time.Sleep(time.Millisecond) //nolint:forbidigo // never spin at this priority
	}
	end, usedAfter := processClock()
	cpuTime, elapsed := usedAfter-usedBefore, end-begin
	return 2*cpuTime > elapsed
}

// demote selects threads by realtimeAttr, so the governor's own thread, which has a higher priority, is not among them.
func demote(realtimeAttr *unix.SchedAttr) {
	schedulingMu.Lock()
	defer schedulingMu.Unlock()
	pause := unix.NsecToTimespec(int64(demotionTime))
	demotedAttr := &unix.SchedAttr{Size: unix.SizeofSchedAttr, Policy: unix.SCHED_BATCH}
	demoteFor(threadsWithScheduling(realtimeAttr), demotedAttr, realtimeAttr, &pause)
	// Threads that were started meanwhile have inherited the demotion, so restore them too. They may start further threads, so repeat that.
	for range maxRounds {
		late := threadsWithScheduling(&unix.SchedAttr{Policy: unix.SCHED_BATCH})
		if len(late) == 0 {
			return
		}
		setScheduling(late, realtimeAttr)
	}
}

// demoteFor lowers the threads' priority, sleeps, and restores it. Go's scheduler must not interrupt it, because the governor would then
// depend on the demoted threads to run again. So it makes only raw system calls, and go:nosplit removes the stack check, at which a
// goroutine can be preempted.
//
//go:nosplit
//go:norace
func demoteFor(threads []int, low, realtime *unix.SchedAttr, pause *unix.Timespec) {
	setScheduling(threads, low)
	_, _, _ = syscall.RawSyscall(unix.SYS_NANOSLEEP, uintptr(unsafe.Pointer(pause)), 0, 0)
	setScheduling(threads, realtime)
}

//go:nosplit
//go:norace
func setScheduling(threads []int, attr *unix.SchedAttr) {
	for _, id := range threads {
		_, _, _ = syscall.RawSyscall(unix.SYS_SCHED_SETATTR, uintptr(id), uintptr(unsafe.Pointer(attr)), 0) // the thread may have ended
	}
}

func threadsWithScheduling(want *unix.SchedAttr) []int {
	all, _ := process.Host.Self().Threads() // On an error, no thread is changed.
	var matching []int
	for _, id := range all {
		if have, err := unix.SchedGetAttr(id, 0); err == nil && have.Policy == want.Policy && have.Priority == want.Priority {
			matching = append(matching, id)
		}
	}
	return matching
}
