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

// program is the running one, also where its path has been replaced or is closed to the account.
const program = "/proc/self/exe"

// umask of the packaged units: the daemon writes what nginx, another user, reads.
const umask = 0o022

// outputPatience is how long after the end of a process is waited for the end of its output, which an nginx that it has started
// may hold open.
const outputPatience = 200 * time.Millisecond

// Again runs the command line of this process once more, as the account and with these capabilities (CAP_…) and no others, and
// gives its exit code. It has neither our terminal nor its session: whoever has one can type into it. SIGHUP is passed on, the
// end of ctx as SIGTERM.
func (a Account) Again(ctx context.Context, capabilities []int, out, errOut io.Writer) (code int, err error) {
	syscall.Umask(umask)
	cmd := exec.CommandContext(context.WithoutCancel(ctx), program) // which would not let it end in peace
	cmd.Args = os.Args
	cmd.Stdout, cmd.Stderr = careless{out}, careless{errOut}
	cmd.WaitDelay = outputPatience
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true, Pdeathsig: syscall.SIGTERM}
	hangups := make(chan os.Signal, 1)
	if !signal.Ignored(syscall.SIGHUP) {
		signal.Notify(hangups, syscall.SIGHUP)
		defer signal.Stop(hangups)
	}
	err = a.forGood(capabilities, func() error {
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

// Instead is like Again, but this process becomes the other one: systemd and others who watch it notice nothing. It returns only
// an error.
func (a Account) Instead(capabilities []int) error {
	syscall.Umask(umask)
	return a.forGood(capabilities, func() error {
		return fmt.Errorf("run as %s: %w", a.Name, unix.Exec(program, os.Args, os.Environ()))
	})
}

// HasTerminal reports whether this process has a terminal that others could type into by its means.
func HasTerminal() bool {
	f, err := os.OpenFile("/dev/tty", os.O_RDWR|unix.O_NOCTTY, 0)
	if err != nil {
		return false
	}
	_ = f.Close() // nothing was written
	return true
}

// careless drops what cannot be written: a process whose output ends would be ended by it.
type careless struct{ io.Writer }

func (c careless) Write(p []byte) (int, error) {
	_, _ = c.Writer.Write(p) // see above
	return len(p), nil
}

// forGood runs f on a thread that is the account's, with these capabilities, and what f starts from there is, too. There is no way
// back for either: not by a program with the set-user-ID bit, either.
func (a Account) forGood(capabilities []int, f func() error) error {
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
