package product

import (
	"errors"
	"fmt"
	"strings"
	"sync"
	"syscall"
	"testing"

	"headgate/internal/process"
)

// Terminate sends SIGTERM to a process. A master of nginx gets it only after its workers have exited. It would otherwise give them 3 s,
// which a busy machine can exceed, and then kill them and log an alert. A worker that really hangs still causes that alert.
func Terminate(pid int) error {
	target := process.ByPID(pid)
	if title, _ := target.CommandLine(); strings.HasPrefix(title, "nginx: master") && syscall.Kill(pid, syscall.SIGSTOP) == nil {
		// SIGTERM must be pending when the master resumes, or the master would replace its workers.
		defer func() { _ = syscall.Kill(pid, syscall.SIGCONT) }()
		_ = Poll(WaitTimeout, inState(pid, "TZ"))
		_ = Poll(WaitTimeout, func() (running error) {
			// The signal is repeated, as the master would do, because a worker overlooks one that arrives just before it calls epoll_wait.
			for _, worker := range target.Children() {
				_ = syscall.Kill(worker, syscall.SIGTERM)
				running = errors.Join(running, inState(worker, "Z")())
			}
			return running
		})
	}
	return syscall.Kill(pid, syscall.SIGTERM)
}

// Suspend freezes a process with SIGSTOP, at most until the test ends. It waits until the process has stopped, because until then the
// kernel may wake only this process for a new connection, which would hang.
func Suspend(tb testing.TB, pid int) (resume func()) {
	tb.Helper()
	Must(tb, syscall.Kill(pid, syscall.SIGSTOP))
	resume = sync.OnceFunc(func() { _ = syscall.Kill(pid, syscall.SIGCONT) }) // later, a shared process may be suspended by another test
	tb.Cleanup(resume)
	Eventually(tb, inState(pid, "T"))
	return resume
}

// AwaitIdleWorkers waits until each worker of an nginx master has slept. A worker records the end of a request only after it has sent the
// response, so on a busy machine another worker can get the client's next request first.
func AwaitIdleWorkers(tb testing.TB, master int) {
	tb.Helper()
	for _, pid := range Children(tb, master) {
		Until(tb, fmt.Sprintf("worker %d is idle", pid), func() bool { return !process.IsBusyState(process.ByPID(pid).State()) })
	}
}

// inState returns a check that passes if the process is gone or in one of the states of proc(5), such as T for stopped and Z for a zombie.
func inState(pid int, states string) func() error {
	return func() error {
		if state := process.ByPID(pid).State(); state != 0 && strings.IndexByte(states, state) < 0 {
			return fmt.Errorf("process %d has the state %c, want one of %s", pid, state, states)
		}
		return nil
	}
}
