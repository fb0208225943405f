package proxyunit

import (
	"context"
	"errors"
	"fmt"
	"runtime"
	"time"

	"golang.org/x/sys/unix"

	"headgate/internal/process"
)

// proxyTimeSlice is nginx's CPU scheduler time slice, and the shortest that Linux allows. A short slice lowers latency: nginx preempts
// a running process instead of waiting 1.4 ms or more for that process's slice to end. nginx's share of the CPU does not change.
const proxyTimeSlice = 100 * time.Microsecond

const callingThread, noSchedFlags = 0, 0

// startWithTimeSlice calls start on a thread with the given time slice, which child processes inherit. Kernels before 6.12 accept the
// slice but ignore it (sched_setattr(2), sched-eevdf). If the kernel rejects the slice, onError gets the error and start runs anyway.
func startWithTimeSlice(slice time.Duration, start func() error, onError func(error)) error {
	done := make(chan error)
	go func() {
		runtime.LockOSThread() // never unlocked, so that Go discards the modified thread
		if err := setTimeSlice(slice); err != nil {
			onError(err)
		}
		done <- start()
	}()
	return <-done
}

func setTimeSlice(slice time.Duration) error {
	attr, err := unix.SchedGetAttr(callingThread, noSchedFlags)
	if err != nil {
		return fmt.Errorf("read the scheduler's settings: %w", err)
	}
	attr.Runtime = uint64(slice) // For a normal process, this field is the time slice in nanoseconds.
	if err := unix.SchedSetAttr(callingThread, attr, noSchedFlags); err != nil {
		return fmt.Errorf("set the time slice: %w", err)
	}
	return nil
}

// setSessionNiceness copies this process's niceness, which the systemd unit sets, to the session of pid.
//
// With autogroup scheduling (sched(7)), the kernel shares the CPU between sessions, so only the session's niceness decides the priority
// relative to other services. Without autogroup, the function does nothing. A negative niceness needs RLIMIT_NICE or CAP_SYS_NICE.
func setSessionNiceness(ctx context.Context, pid int) error {
	// Without CAP_SYS_ADMIN, the kernel allows ten such changes per second for the whole host, so retry on EAGAIN.
	const maxWait = 2 * time.Second
	const retryInterval = 50 * time.Millisecond
	attr, err := unix.SchedGetAttr(callingThread, noSchedFlags)
	if err != nil {
		return fmt.Errorf("read the niceness: %w", err)
	}
	ctx, cancel := context.WithTimeout(ctx, maxWait)
	defer cancel()
	tick := time.NewTicker(retryInterval)
	defer tick.Stop()
	for {
		err := process.ByPID(pid).SetSessionNiceness(int(attr.Nice))
		if err == nil {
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

func (p *Proxy) launch(ctx context.Context) error {
	logFailure := func(err error) { p.log.Info("cannot raise the scheduling priority of nginx", "err", err) }
	startNginx := func() error { return p.nginx.Launch(ctx) }
	if err := startWithTimeSlice(proxyTimeSlice, startNginx, logFailure); err != nil {
		return err
	}
	if err := setSessionNiceness(ctx, p.nginx.Condition().MasterPID); err != nil {
		logFailure(err)
	}
	return nil
}
