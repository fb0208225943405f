package stage

import (
	"errors"
	"fmt"
	"os"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"headgate/internal/process"
)

// Priority is the CPU priority of a process, as a nice value from −20 to 19.
// It is also applied to the process's session: with autogroup scheduling (sched(7)), the kernel divides CPU time among sessions first,
// and a process's own nice value only matters within its session.
type Priority int

const (
	// HighPriority is for the measured processes and the benchmark itself, so that other work on the machine disturbs them less.
	HighPriority Priority = -10
	// NormalPriority is for the other processes of the measured host. If such a process competes with one of HighPriority for a core, it gets
	// about a tenth of that core.
	NormalPriority Priority = 0
	// IdlePriority is for processes that would run on another machine in production. They only use otherwise idle CPU time.
	IdlePriority Priority = 19
)

// highPrioritySlice is the scheduler time slice for HighPriority, the same that `headgate proxy start` requests.
// Other processes keep the kernel's longer default, so a high-priority process preempts them as soon as it wakes up.
const highPrioritySlice = 100 * time.Microsecond

// maxRounds limits the passes over a process's threads. One pass may not be enough, because the process can start threads meanwhile.
const maxRounds = 10

// SetPriority sets the priority of all threads of a process, and of its session. New threads and children inherit it.
// It skips real-time threads, and ignores a process that has exited. It needs CAP_SYS_NICE.
func SetPriority(pid int, priority Priority) error {
	for range maxRounds {
		changed, err := setPriorityOfThreads(pid, priority)
		if err != nil {
			return err
		}
		if !changed {
			break
		}
	}
	if err := process.ByPID(pid).SetSessionNiceness(int(priority)); err != nil {
		return fmt.Errorf("set the niceness of the session of process %d: %w", pid, err)
	}
	return nil
}

func isGone(err error) bool { return errors.Is(err, os.ErrNotExist) || errors.Is(err, syscall.ESRCH) }

func setPriorityOfThreads(pid int, priority Priority) (changed bool, err error) {
	threads, err := process.ByPID(pid).Threads()
	if err != nil && !isGone(err) {
		return false, fmt.Errorf("list the threads of process %d: %w", pid, err)
	}
	for _, id := range threads {
		threadChanged, err := setThreadPriority(id, priority)
		if err != nil && !isGone(err) {
			return changed, fmt.Errorf("set the niceness of thread %d of process %d: %w", id, pid, err)
		}
		changed = changed || threadChanged
	}
	return changed, nil
}

// setThreadPriority sets a thread's nice value and time slice with sched_setattr(2). Since Linux 6.12, attr.Runtime is the time slice of a
// normal thread. Older kernels always report 0 there.
func setThreadPriority(id int, priority Priority) (changed bool, err error) {
	attr, err := unix.SchedGetAttr(id, 0)
	if err != nil {
		return false, err
	}
	if attr.Policy != unix.SCHED_NORMAL { // for example, a real-time thread
		return false, nil
	}

	kernelSupportsSlices := attr.Runtime != 0
	hasShortSlice := attr.Runtime == uint64(highPrioritySlice)
	wantsShortSlice := priority == HighPriority
	sliceMustChange := kernelSupportsSlices && (hasShortSlice != wantsShortSlice)
	if attr.Nice == int32(priority) && !sliceMustChange {
		return false, nil
	}

	attr.Nice = int32(priority)
	attr.Runtime = 0 // selects the default slice
	if wantsShortSlice {
		attr.Runtime = uint64(highPrioritySlice)
	}
	return true, unix.SchedSetAttr(id, attr, 0)
}
