package nginxproc

import (
	"context"
	"errors"
	"fmt"
	"os"
	"time"

	"golang.org/x/sys/unix"

	hostprocess "headgate/internal/process"
)

// HandOver follows an upgrade of nginx's binary (USR2, https://nginx.org/en/docs/control.html#upgrade), and reports whether the new master has
// just taken over. Both masters share the listeners and the control socket, but each has its own dict. So the old workers are retired as soon
// as the new master has a worker.
//
// In external mode the old master stays without workers (WINCH), so that whoever upgrades can end it or go back to it. A managed one runs in
// the foreground, where nginx ignores WINCH, and gets QUIT.
//
// Each push waits for this call. Without an upgrade it only reads the titles of the master's parent and children.
func (p *Proxy) HandOver(ctx context.Context) (bool, error) {
	if !p.mu.TryLock() {
		return false, nil // a start or a reload is under way; the next call will do
	}
	defer p.mu.Unlock()
	p.reap()
	if p.master.pid == 0 {
		return false, nil
	}
	before, after, ok := p.succession()
	if !ok || !p.master.alive() {
		return false, nil
	}
	err := p.retire(ctx, before)
	if errors.Is(err, os.ErrPermission) {
		return false, nil // another user's nginx: Upgrade retires the old master
	}
	if err != nil {
		return false, fmt.Errorf("hand over from master %d to %d: %w", before.pid, after.pid, err)
	}
	p.cfg.Log.Info("proxy handed over to a new binary", "pid", after.pid, "formerPid", before.pid)
	if p.master == after {
		return true, nil
	}
	if p.child != nil {
		p.oldMasters = append(p.oldMasters, p.child)
	}
	p.watch(after, nil)
	if p.unwatch != nil {
		p.unwatch()
	}
	return true, nil
}

// succession finds two masters that both take requests: ours and its successor, or its predecessor and ours.
func (p *Proxy) succession() (before, after process, ok bool) {
	for _, pid := range hostprocess.ByPID(p.master.pid).Children() {
		if c, ok := inspectMaster(pid); ok && p.ours(c) && accepts(c) {
			return p.master, c, true
		}
	}
	parent, ok := inspectMaster(p.master.parent)
	if !ok || !p.ours(parent) || !accepts(parent) {
		return process{}, process{}, false
	}
	return parent, p.master, true
}

// retire ends the workers of before, and returns when none of them takes requests.
func (p *Proxy) retire(ctx context.Context, before process) error {
	if !accepts(before) {
		return nil
	}
	var err error
	for _, how := range retirements(p.cfg.Mode) {
		if err := before.signal(how); err != nil && !errors.Is(err, os.ErrProcessDone) {
			return err
		}
		retiring, cancel := context.WithTimeout(ctx, time.Second)
		err = poll(retiring, 5*time.Millisecond, func() bool { return !accepts(before) })
		cancel()
		if err == nil {
			return nil
		}
	}
	return err
}

// retirements are the signals that end the workers of a master, in the order to try them. WINCH allows a rollback, but a master in the
// foreground, such as a managed one, ignores it.
func retirements(mode Mode) []unix.Signal {
	if mode == Managed {
		return []unix.Signal{unix.SIGQUIT}
	}
	return []unix.Signal{unix.SIGWINCH, unix.SIGQUIT}
}

// accepts reports whether a master has a worker that takes requests. Workers show that in their process title.
func accepts(master process) bool {
	for _, c := range children(master.pid) {
		if c.title == workerTitle {
			return true
		}
	}
	return false
}

// children lists the processes that pid has started and that live.
func children(pid int) []process {
	var list []process
	for _, child := range hostprocess.ByPID(pid).Children() {
		if c, ok := inspect(child); ok {
			list = append(list, c)
		}
	}
	return list
}

// reap collects former masters that were children of ours and have ended since.
func (p *Proxy) reap() {
	left := p.oldMasters[:0]
	for _, f := range p.oldMasters {
		pid, err := unix.Wait4(f.Pid, nil, unix.WNOHANG, nil)
		if pid == 0 && err == nil {
			left = append(left, f)
			continue
		}
		_ = f.Release() // it was waited for
	}
	p.oldMasters = left
}
