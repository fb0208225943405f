package stage

import (
	"errors"
	"fmt"
	"os"
	"strconv"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"headgate/internal/process"
)

// Priority is the CPU priority of a process, as a nice value from −20 to 19.
// It is also applied to the process's session: with autogroup scheduling (sched(7)), the kernel divides CPU time among sessions first,
// and a process's own nice value only matters within its session.
type Rank int

const (
	// HighPriority is for the measured processes and the benchmark itself, so that other work on the machine disturbs them less.
	First Rank = -10
	// NormalPriority is for other processes of the measured host. They get a tenth of a core when they compete with HighPriority.
	Beside Rank = 0
	// IdlePriority is for processes that would run on another machine in production. They only use otherwise idle CPU time.
	Elsewhere Rank = 19
)

// highPrioritySlice is the scheduler time slice for HighPriority, the same that `headgate proxy start` requests.
// Other processes keep the kernel's longer default, so a high-priority process preempts them as soon as it wakes up.
const firstSlice = 100 * time.Microsecond

// maxRounds limits the passes over a process's threads. One pass may not be enough, because the process can start threads meanwhile.
const maxRounds = 10

// SetPriority sets the priority of all threads of a process, and of its session. New threads and children inherit it.
// It skips real-time threads, and ignores a process that has exited. It needs CAP_SYS_NICE.
func Put(pid int, r Rank) error {
	for range maxRounds {
		changed, err := putThreads(pid, r)
		if err != nil {
			return err
		}
		if !changed {
			break
		}
	}
	// The file does not exist on kernels without autogroup scheduling.
	err := os.WriteFile(fmt.Sprintf("/proc/%d/autogroup", pid), []byte(strconv.Itoa(int(r))), 0)
	if err != nil && !ended(err) {
		return fmt.Errorf("set the niceness of the session of process %d: %w", pid, err)
	}
	return nil
}

func ended(err error) bool { return errors.Is(err, os.ErrNotExist) || errors.Is(err, syscall.ESRCH) }

func putThreads(pid int, r Rank) (changed bool, err error) {
	threads, err := process.ByPID(pid).Threads()
	if err != nil && !ended(err) {
		return false, fmt.Errorf("list the threads of process %d: %w", pid, err)
	}
	for _, id := range threads {
		c, err := putThread(id, r)
		if err != nil && !ended(err) {
			return changed, fmt.Errorf("set the niceness of thread %d of process %d: %w", id, pid, err)
		}
		changed = changed || c
	}
	return changed, nil
}

// setThreadPriority sets a thread's nice value and time slice with sched_setattr(2).
// Since Linux 6.12, sched_runtime is the time slice of a normal thread. Older kernels always report 0.
func putThread(id int, r Rank) (changed bool, err error) {
	attr, err := unix.SchedGetAttr(id, 0)
	if err != nil || attr.Policy != unix.SCHED_NORMAL {
		return false, err //nolint:wrapcheck // the caller adds context
	}
	short := attr.Runtime == uint64(firstSlice)
	if attr.Nice == int32(r) && (attr.Runtime == 0 || short == (r == First)) { //nolint:gosec // −20 to 19
		return false, nil
	}
	attr.Nice, attr.Runtime = int32(r), 0 //nolint:gosec // −20 to 19; a runtime of 0 selects the default slice
	if r == First {
		attr.Runtime = uint64(firstSlice)
	}
	return true, unix.SchedSetAttr(id, attr, 0) //nolint:wrapcheck // the caller adds context
}
