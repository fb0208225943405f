package account

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"os/signal"
	"runtime"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// program is the running binary, even if its path was replaced or is closed to the account.
const program = "/proc/self/exe"

// umask of the packaged units: the daemon writes what nginx, another user, reads.
const umask = 0o022

// outputTimeout is how long to wait for the end of a process's output after it has ended. An nginx that it started may hold the pipe open.
const outputTimeout = 200 * time.Millisecond

// Reexec runs this process's command line again as the account, with exactly these capabilities (CAP_…), and returns its exit code. The child
// gets neither our terminal nor its session, because it could inject input there. SIGHUP is passed on, and the end of ctx becomes SIGTERM.
func (a Account) Reexec(ctx context.Context, capabilities []int, out, errOut io.Writer) (code int, err error) {
	syscall.Umask(umask)
	cmd := exec.CommandContext(context.WithoutCancel(ctx), program) // a cancellation would kill it
	cmd.Args = os.Args
	cmd.Stdout = lossyWriter{out}
	cmd.Stderr = lossyWriter{errOut}
	cmd.WaitDelay = outputTimeout
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true, Pdeathsig: syscall.SIGTERM}
	hangups := make(chan os.Signal, 1)
	if !signal.Ignored(syscall.SIGHUP) {
		signal.Notify(hangups, syscall.SIGHUP)
		defer signal.Stop(hangups)
	}
	err = a.permanently(capabilities, func() error {
		if err := cmd.Start(); err != nil {
			return fmt.Errorf("run as %s: %w", a.Name, err)
		}
		ended := make(chan error, 1)
		go func() { ended <- cmd.Wait() }()
		done := ctx.Done()
		for {
			select {
			case <-done:
				done = nil
				_ = cmd.Process.Signal(syscall.SIGTERM) // it may have ended
			case <-hangups:
				_ = cmd.Process.Signal(syscall.SIGHUP) // likewise
			case err := <-ended:
				return err
			}
		}
	})
	var exit *exec.ExitError
	if err != nil && !errors.As(err, &exit) && !errors.Is(err, exec.ErrWaitDelay) {
		return 0, err
	}
	if code = cmd.ProcessState.ExitCode(); code < 0 {
		return 0, fmt.Errorf("run as %s: %s", a.Name, cmd.ProcessState)
	}
	return code, nil
}

// ReplaceProcess is like Reexec, but replaces this process, so that systemd sees the same PID. It returns only on an error.
func (a Account) ReplaceProcess(capabilities []int) error {
	syscall.Umask(umask)
	return a.permanently(capabilities, func() error {
		return fmt.Errorf("run as %s: %w", a.Name, unix.Exec(program, os.Args, os.Environ()))
	})
}

// HasTerminal reports whether this process has a controlling terminal, into which it could inject input.
func HasTerminal() bool {
	f, err := os.OpenFile("/dev/tty", os.O_RDWR|unix.O_NOCTTY, 0)
	if err != nil {
		return false
	}
	_ = f.Close() // nothing was written
	return true
}

// lossyWriter ignores write errors, because a closed output would end the child.
type lossyWriter struct{ io.Writer }

func (c lossyWriter) Write(p []byte) (int, error) {
	_, _ = c.Writer.Write(p) // see above
	return len(p), nil
}

// permanently runs f on a thread that has permanently become the account, with these capabilities. Processes that f starts inherit that, and
// cannot regain rights even through a set-user-ID program.
func (a Account) permanently(capabilities []int, f func() error) error {
	answer := make(chan error)
	go func() {
		runtime.LockOSThread() // never unlocked, see Look
		err := a.become(capabilities)
		if err != nil {
			err = fmt.Errorf("become %s: %w", a.Name, err)
		} else {
			err = f()
		}
		answer <- err
	}()
	return <-answer
}

// become changes this thread (credentials(7), capabilities(7)).
func (a Account) become(capabilities []int) error {
	var set [2]unix.CapUserData
	for _, c := range capabilities {
		bit := uint32(1) << (c % 32)
		set[c/32].Effective |= bit
		set[c/32].Permitted |= bit
		set[c/32].Inheritable |= bit
	}
	for c := 0; c <= unix.CAP_LAST_CAP; c++ {
		if set[c/32].Permitted&(1<<(c%32)) != 0 {
			continue
		}
		if err := unix.Prctl(unix.PR_CAPBSET_DROP, uintptr(c), 0, 0, 0); err != nil && !errors.Is(err, unix.EINVAL) { // a kernel that does not know it
			return fmt.Errorf("drop capability %d: %w", c, err)
		}
	}
	if err := errors.Join(
		unix.Prctl(unix.PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0), unix.Prctl(unix.PR_SET_KEEPCAPS, 1, 0, 0, 0), a.takeGroups(),
	); err != nil {
		return err
	}
	// Not those of the packages syscall and unix, which change all threads.
	if _, _, errno := unix.RawSyscall(unix.SYS_SETRESGID, uintptr(a.GID), uintptr(a.GID), uintptr(a.GID)); errno != 0 {
		return fmt.Errorf("setresgid: %w", errno)
	}
	if _, _, errno := unix.RawSyscall(unix.SYS_SETRESUID, uintptr(a.UID), uintptr(a.UID), uintptr(a.UID)); errno != 0 {
		return fmt.Errorf("setresuid: %w", errno)
	}
	if err := unix.Capset(&unix.CapUserHeader{Version: unix.LINUX_CAPABILITY_VERSION_3}, &set[0]); err != nil {
		return fmt.Errorf("capset: %w", err)
	}
	for _, c := range capabilities {
		if err := unix.Prctl(unix.PR_CAP_AMBIENT, unix.PR_CAP_AMBIENT_RAISE, uintptr(c), 0, 0); err != nil {
			return fmt.Errorf("keep capability %d: %w", c, err)
		}
	}
	return nil
}
