package nginxproc

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	hostprocess "headgate/internal/process"
)

// The titles that nginx gives its processes.
const (
	masterTitle = "nginx: master process "
	workerTitle = "nginx: worker process" // of a worker that takes requests
	cacheTitle  = "nginx: cache "         // begins those of the cache's manager and loader
)

// process is one process of this host. The start time distinguishes it from a later one with the same ID.
type process struct {
	pid     int
	started uint64 // clock ticks since boot (proc(5), field 22)
	parent  int
	title   string // the command line, NULs as spaces
	copied  bool   // it was forked, and has neither executed a program nor detached itself
}

// forkedFlag is PF_FORKNOEXEC among the flags of a process (include/linux/sched.h), which ps(1) shows as F 1.
const forkedFlag = 0x40

// inspect reads a process from /proc. ok is false when there is none, or only its zombie.
func inspect(pid int) (process, bool) {
	stat, err := hostprocess.ByPID(pid).Stat()
	if err != nil || stat.State == "Z" || stat.State == "X" {
		return process{}, false
	}
	title, err := hostprocess.ByPID(pid).CommandLine()
	if err != nil {
		return process{}, false
	}
	copied := stat.Flags&forkedFlag != 0 && stat.Session != pid
	return process{pid: pid, started: stat.Starttime, parent: stat.PPID, title: title, copied: copied}, true
}

// inspectMaster is inspect for a process with the title of a master. Of any other it reads only the title.
func inspectMaster(pid int) (process, bool) {
	if title, _ := hostprocess.ByPID(pid).CommandLine(); !strings.HasPrefix(title, masterTitle) {
		return process{}, false
	}
	return inspect(pid)
}

// isBusy reports whether a process is running, or is waiting for a CPU or a disk.
func isBusy(pid int) bool { return hostprocess.IsBusyState(hostprocess.ByPID(pid).State()) }

// alive reports whether p still runs (and is not another process by now).
func (p process) alive() bool {
	now, ok := inspect(p.pid)
	return ok && now.started == p.started
}

// same reports whether p and q are one process, whatever its title is by now.
func (p process) same(q process) bool { return p.pid == q.pid && p.started == q.started }

// isMaster does not trust the title alone, which a worker has from its master until it has started.
func (p process) isMaster() bool { return strings.HasPrefix(p.title, masterTitle) && !p.copied }

// runs reports whether p is a master that was started with our configuration file.
func (p process) runs(conf string) bool {
	return p.isMaster() && strings.Contains(p.title+" ", " -c "+conf+" ")
}

// program is the path by which a master was started.
func (p process) program() string {
	path, _, _ := strings.Cut(strings.TrimPrefix(p.title, masterTitle), " ")
	return path
}

// signal sends sig, unless p is gone: then the error is os.ErrProcessDone.
func (p process) signal(sig unix.Signal) error {
	if !p.alive() {
		return fmt.Errorf("signal %s to process %d: %w", unix.SignalName(sig), p.pid, os.ErrProcessDone)
	}
	if err := unix.Kill(p.pid, sig); err != nil {
		return fmt.Errorf("signal %s to process %d: %w", unix.SignalName(sig), p.pid, err)
	}
	return nil
}

// kill ends a master and leaves its workers serving. A graceful stop would end them, too, and would remove the sockets of the next master,
// which have the same paths.
func (p process) kill(ctx context.Context, maxWait time.Duration) error {
	if err := p.signal(unix.SIGKILL); err != nil && !errors.Is(err, os.ErrProcessDone) {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, maxWait)
	defer cancel()
	if err := p.wait(ctx); err != nil {
		return fmt.Errorf("end master %d: %w", p.pid, err)
	}
	return nil
}

// wait returns nil when p has ended (a zombie has ended), or ctx's error.
func (p process) wait(ctx context.Context) error {
	fd, err := unix.PidfdOpen(p.pid, unix.PIDFD_NONBLOCK)
	if err != nil {
		return p.waitPolling(ctx) // a kernel before 5.10, or p is gone
	}
	f := os.NewFile(uintptr(fd), "pidfd")
	defer func() { _ = f.Close() }() // nothing was written
	if !p.alive() {                  // else the descriptor might be that of a later process
		return nil
	}
	conn, err := f.SyscallConn()
	if err != nil {
		return p.waitPolling(ctx)
	}
	stop := context.AfterFunc(ctx, func() { _ = f.SetReadDeadline(time.Unix(1, 0)) })
	defer stop()
	err = conn.Read(func(fd uintptr) bool {
		n, err := unix.Poll([]unix.PollFd{{Fd: int32(fd), Events: unix.POLLIN}}, 0) //nolint:gosec // a descriptor
		return err == nil && n == 1
	})
	if ctx.Err() != nil {
		return ctx.Err()
	}
	if err != nil {
		return p.waitPolling(ctx)
	}
	return nil
}

func (p process) waitPolling(ctx context.Context) error {
	return poll(ctx, 100*time.Millisecond, func() bool { return !p.alive() })
}

// poll asks done at once and then every period, until it says yes or ctx ends.
func poll(ctx context.Context, period time.Duration, done func() bool) error {
	t := time.NewTicker(period)
	defer t.Stop()
	for !done() {
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-t.C:
		}
	}
	return nil
}

// holders are the nginx processes that have the listening unix socket at path open. Reading other
// users' descriptors needs privileges: without them those processes are not seen.
func holders(path string) ([]process, error) {
	inodes, err := hostprocess.UnixListeners(path)
	if err != nil || len(inodes) == 0 {
		return nil, err
	}
	all, err := hostprocess.Host.All()
	if err != nil {
		return nil, err
	}
	var found []process
	for _, candidate := range all {
		p, ok := inspect(candidate.PID)
		if ok && strings.HasPrefix(p.title, "nginx: ") && candidate.HasAnySocket(inodes...) {
			found = append(found, p)
		}
	}
	return found, nil
}
