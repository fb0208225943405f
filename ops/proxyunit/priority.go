package proxyunit

import (
	"context"
	"errors"
	"fmt"
	"os"
	"runtime"
	"strconv"
	"time"

	"golang.org/x/sys/unix"
)

// proxySlice is the shortest time slice that the kernel allows. A process with a shorter slice preempts the running one instead of
// waiting for the end of its slice (1.4 ms or more). The slice does not change nginx's share of a core.
const proxySlice = 100 * time.Microsecond

// startWithSlice calls start on a thread with the given time slice, which child processes inherit. The thread is not reused
// afterwards. Kernels before 6.12 accept the slice and ignore it (sched_setattr(2), sched-eevdf). If the kernel refuses it,
// refused gets the error and start runs anyway.
func startWithSlice(slice time.Duration, start func() error, refused func(error)) error {
	done := make(chan error)
	go func() {
		runtime.LockOSThread() // and never unlocked
		if err := setSlice(slice); err != nil {
			refused(err)
		}
		done <- start()
	}()
	return <-done
}

func setSlice(slice time.Duration) error {
	attr, err := unix.SchedGetAttr(0, 0)
	if err != nil {
		return fmt.Errorf("read the scheduler's settings: %w", err)
	}
	attr.Runtime = uint64(slice) //nolint:gosec // a positive constant
	if err := unix.SchedSetAttr(0, attr, 0); err != nil {
		return fmt.Errorf("set the time slice: %w", err)
	}
	return nil
}

// raiseSession gives the session of pid the niceness of this process, which is the unit's. With autogroup (sched(7)), only the
// niceness of the session counts against other services. A negative value needs RLIMIT_NICE or CAP_SYS_NICE. Without autogroup the
// function does nothing.
func raiseSession(ctx context.Context, pid int) error {
	// Without CAP_SYS_ADMIN, the kernel allows ten such changes per second for the whole host.
	const maxWait = 2 * time.Second
	const pause = 50 * time.Millisecond
	attr, err := unix.SchedGetAttr(0, 0)
	if err != nil {
		return fmt.Errorf("read the niceness: %w", err)
	}
	ctx, cancel := context.WithTimeout(ctx, maxWait)
	defer cancel()
	tick := time.NewTicker(pause)
	defer tick.Stop()
	for {
		err := os.WriteFile(fmt.Sprintf("/proc/%d/autogroup", pid), []byte(strconv.Itoa(int(attr.Nice))), 0)
		if err == nil || errors.Is(err, os.ErrNotExist) || errors.Is(err, unix.ESRCH) {
			return nil
		}
		if !errors.Is(err, unix.EAGAIN) {
			return fmt.Errorf("set the niceness of the session: %w", err)
		}
		select {
		case <-ctx.Done():
			return fmt.Errorf("set the niceness of the session: %w", err)
		case <-tick.C:
		}
	}
}

// launch starts nginx with a raised scheduling priority, or without if the kernel refuses that.
func (u *Proxy) launch(ctx context.Context) error {
	refused := func(err error) { u.log.Info("cannot raise the scheduling priority of nginx", "err", err) }
	if err := startWithSlice(proxySlice, func() error { return u.proxy.Launch(ctx) }, refused); err != nil {
		return err
	}
	if err := raiseSession(ctx, u.proxy.Condition().MasterPID); err != nil {
		refused(err)
	}
	return nil
}
