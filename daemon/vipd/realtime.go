package vipd

import (
	"errors"
	"fmt"
	"os"

	"golang.org/x/sys/unix"

	"headgate/internal/process"
)

// priority is low among real-time processes: the kernel's own threads that matter run above it.
const priority = 10

// maxRounds bounds how often the threads are listed: Go may start one meanwhile.
const maxRounds = 10

// Realtime puts all threads of the process under SCHED_RR (sched(7)), because Go's timers and poller run on other threads than the goroutines
// that wait for them. Later threads inherit it. The kernel reserves a twentieth of each CPU for other processes (sched_rt_runtime_us), so an
// endless loop here cannot take the host down.
func Realtime() error {
	for range maxRounds {
		changed, err := realtimeThreads()
		if err != nil || !changed {
			return err
		}
	}
	return nil
}

func realtimeThreads() (bool, error) {
	ids, err := process.Host.Self().Threads()
	if err != nil {
		return false, fmt.Errorf("list the threads: %w", err)
	}
	changed := false
	for _, id := range ids {
		have, err := unix.SchedGetAttr(id, 0)
		if err == nil && have.Policy == unix.SCHED_RR {
			continue
		}
		err = unix.SchedSetAttr(id, &unix.SchedAttr{Size: unix.SizeofSchedAttr, Policy: unix.SCHED_RR, Priority: priority}, 0)
		if errors.Is(err, unix.ESRCH) {
			continue // it has ended
		}
		if err != nil {
			return changed, fmt.Errorf("run under SCHED_RR: %w", err)
		}
		changed = true
	}
	return changed, nil
}

// isRealtime reports whether this process has a real-time scheduler.
func isRealtime() bool {
	attr, err := unix.SchedGetAttr(os.Getpid(), 0)
	return err == nil && (attr.Policy == unix.SCHED_RR || attr.Policy == unix.SCHED_FIFO)
}

// Scheduler names the scheduler of this process: "SCHED_RR 10" or "SCHED_OTHER".
func Scheduler() string {
	attr, err := unix.SchedGetAttr(os.Getpid(), 0)
	switch {
	case err != nil:
		return "unknown"
	case attr.Policy == unix.SCHED_RR:
		return fmt.Sprintf("SCHED_RR %d", attr.Priority)
	case attr.Policy == unix.SCHED_FIFO:
		return fmt.Sprintf("SCHED_FIFO %d", attr.Priority)
	}
	return "SCHED_OTHER"
}
