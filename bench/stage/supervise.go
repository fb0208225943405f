package stage

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"syscall"
	"time"

	"github.com/prometheus/procfs"
	"golang.org/x/sys/unix"
)

// gracePeriod is how long an interrupted benchmark may take to clean up. It is a limit, because many helpers of the tests wait without
// a context. It must be shorter than the time that bench-report allows.
const gracePeriod = 10 * time.Second

// supervise runs cmd and returns its exit code. When ctx ends, cmd gets SIGTERM, and SIGKILL after gracePeriod. However cmd has ended,
// its descendants are killed before supervise returns. The calling process must have no other children.
func supervise(ctx context.Context, cmd *exec.Cmd) (int, error) {
	// A subreaper inherits the orphans among its descendants, also those in another session or network namespace.
	if err := unix.Prctl(unix.PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0); err != nil {
		return 0, fmt.Errorf("become a subreaper: %w", err)
	}
	if err := cmd.Start(); err != nil {
		return 0, err
	}
	stop := context.AfterFunc(ctx, func() {
		// Both calls fail only if the process has already ended.
		_ = cmd.Process.Signal(syscall.SIGTERM)
		time.AfterFunc(gracePeriod, func() { _ = cmd.Process.Kill() })
	})
	defer stop()
	status, err := reapUntil(cmd.Process.Pid)
	if err := errors.Join(err, killDescendants()); err != nil {
		return 0, err
	}
	if status.Signaled() {
		return 0, fmt.Errorf("ended by a signal: %s", status.Signal())
	}
	return status.ExitStatus(), nil
}

// reapUntil waits for the child pid. It also reaps the orphans that end meanwhile, because a benchmark would take a zombie for a
// process that is still running.
func reapUntil(pid int) (unix.WaitStatus, error) {
	for {
		var status unix.WaitStatus
		ended, err := unix.Wait4(-1, &status, 0, nil)
		if err != nil && !errors.Is(err, unix.EINTR) {
			return 0, fmt.Errorf("wait for process %d: %w", pid, err)
		}
		if ended == pid {
			return status, nil
		}
	}
}

// killDescendants works in rounds, because the children of each killed process become children of this one.
func killDescendants() error {
	for {
		children, err := childPIDs()
		if err != nil || len(children) == 0 {
			return err
		}
		for _, pid := range children {
			_ = unix.Kill(pid, unix.SIGKILL) // It cannot fail, because the ID stays valid until this process reaps it.
		}
		// All other children are dying, too, so this wait ends, and the next round finds those that it has not reaped.
		if _, err := reapUntil(children[0]); err != nil {
			return err
		}
	}
}

func childPIDs() ([]int, error) {
	all, err := procfs.AllProcs()
	if err != nil {
		return nil, fmt.Errorf("list the processes: %w", err)
	}
	var children []int
	for _, p := range all {
		if stat, err := p.Stat(); err == nil && stat.PPID == os.Getpid() {
			children = append(children, p.PID)
		}
	}
	return children, nil
}
