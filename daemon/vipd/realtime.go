package vipd

import (
	"errors"
	"fmt"
	"os"

	"golang.org/x/sys/unix"

	"headgate/internal/process"
)

// realtimePriority is low for a real-time process, so that important kernel threads still take precedence.
const realtimePriority = 10

// maxRounds limits how often EnableRealtime goes through the threads. One round may not be enough, because Go can start a new thread during
// the round.
const maxRounds = 10

// EnableRealtime switches the process to SCHED_RR (sched(7)), so that heartbeats stay on time on a busy host.
// It changes all threads, because Go's timers and network poller can run on any of them. New threads inherit the policy.
// An endless loop cannot freeze the host, because the kernel reserves 5% of each CPU for other processes (sched_rt_runtime_us).
func EnableRealtime() error {
	// Repeat until a round finds no thread that is left to change.
	for range maxRounds {
		changed, err := makeThreadsRealtime()
		if err != nil || !changed {
			return err
		}
	}
	return nil
}

// makeThreadsRealtime switches all current threads to SCHED_RR, and reports whether it changed any.
func makeThreadsRealtime() (bool, error) {
	ids, err := process.Host.Self().Threads()
	if err != nil {
		return false, fmt.Errorf("list the threads: %w", err)
	}
	changed := false
	for _, id := range ids {
		current, err := unix.SchedGetAttr(id, 0)
		if err == nil && current.Policy == unix.SCHED_RR {
			continue
		}
		err = unix.SchedSetAttr(id, &unix.SchedAttr{Size: unix.SizeofSchedAttr, Policy: unix.SCHED_RR, Priority: realtimePriority}, 0)
		if errors.Is(err, unix.ESRCH) {
			continue // The thread has exited.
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
	if err != nil {
		return false
	}
	return attr.Policy == unix.SCHED_RR || attr.Policy == unix.SCHED_FIFO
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
