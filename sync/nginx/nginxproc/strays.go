package nginxproc

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	hostprocess "headgate/internal/process"
	"headgate/internal/retry"
	"headgate/internal/wakeup"
)

// Stray processes are left when a master or a daemon dies. So the search for them is frequent after a change of master, and then rare.
const (
	firstSweep = 100 * time.Millisecond
	lastSweep  = time.Minute
)

// supervise returns nil when the master has ended, or ctx's error. Meanwhile it ends the strays of a managed one.
func (p *Proxy) supervise(ctx context.Context, m process) error {
	if p.cfg.Mode != Managed {
		return m.wait(ctx) // Launch ends orphans at the next start of the unit
	}
	backoff := retry.Backoff{Initial: firstSweep, Max: lastSweep}
	for period := backoff.Initial; ; period = backoff.Next(period) {
		waiting, cancel := context.WithTimeout(ctx, period)
		err := m.wait(waiting)
		cancel()
		if err == nil || ctx.Err() != nil {
			return err
		}
		if err := p.endStrays(ctx); err != nil && ctx.Err() == nil {
			p.cfg.Log.Warn("nginx processes beside the master were not ended: they may serve old routes", "err", err)
		}
	}
}

// endStrays ends the workers of a dead master, and a second master. They would take requests but miss pushes. A daemon leaves them behind if
// it dies while it replaces a master.
func (p *Proxy) endStrays(ctx context.Context) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.master.pid == 0 || !accepts(p.master) {
		return nil // strays are better than no service
	}
	all, err := holders(p.cfg.Sockets[0])
	if err != nil {
		return err
	}
	for _, m := range all {
		// Parent and child are the two masters of an upgrade: see HandOver.
		if !p.ours(m) || m.same(p.master) || m.pid == p.master.parent || m.parent == p.master.pid {
			continue
		}
		p.cfg.Log.Warn("ending a second master of the proxy", "pid", m.pid, "keptPid", p.master.pid)
		if err := m.kill(ctx, lastRestart); err != nil {
			return err
		}
	}
	lost, err := p.findOrphans()
	// Our master may be dying just now, and its workers must go on serving. It loses its title before it loses its children.
	lost = slices.DeleteFunc(lost, func(o process) bool { return o.parent == p.master.pid })
	if err != nil || len(lost) == 0 || !accepts(p.master) {
		return err
	}
	defer wakeup.Send(p.changed) // they may have taken a push
	return p.endOrphansIf(ctx, func(o process) bool { return among(lost, o) })
}

// findOrphans lists the workers whose master is gone. They go on serving and hold the ports, but cannot be reloaded.
func (p *Proxy) findOrphans() ([]process, error) {
	all, err := holders(p.cfg.Sockets[0])
	return slices.DeleteFunc(all, func(h process) bool {
		parent, ok := inspect(h.parent)
		return h.isMaster() || ok && parent.isMaster()
	}), err
}

// endOrphans ends the workers of a dead master: first gracefully, then by force.
func (p *Proxy) endOrphans(ctx context.Context) error {
	return p.endOrphansIf(ctx, func(process) bool { return true })
}

// endOrphansIf ends the orphans that match.
func (p *Proxy) endOrphansIf(ctx context.Context, these func(process) bool) error {
	p.endLostCacheManagers()
	left := func() ([]process, error) {
		lost, err := p.findOrphans()
		return slices.DeleteFunc(lost, func(o process) bool { return !these(o) }), err
	}
	for _, step := range []struct {
		signal unix.Signal
		wait   time.Duration
	}{{unix.SIGQUIT, 3 * time.Second}, {unix.SIGTERM, time.Second}, {unix.SIGKILL, 5 * time.Second}} {
		lost, err := left()
		if err != nil || len(lost) == 0 {
			return err
		}
		p.cfg.Log.Warn("ending workers whose master is gone", "workers", len(lost), "signal", unix.SignalName(step.signal))
		for _, o := range lost {
			if err := o.signal(step.signal); err != nil && !errors.Is(err, os.ErrProcessDone) {
				return err
			}
		}
		waiting, cancel := context.WithTimeout(ctx, step.wait)
		_ = poll(waiting, 5*time.Millisecond, func() bool { // after a timeout the next signal follows
			lost, err = left()
			return err != nil || len(lost) == 0
		})
		cancel()
		if ctx.Err() != nil {
			return ctx.Err()
		}
	}
	lost, err := left()
	if err == nil && len(lost) > 0 {
		err = fmt.Errorf("process %d, a worker whose master is gone, does not end", lost[0].pid)
	}
	return err
}

// endLostCacheManagers ends the processes with which a dead master managed the response cache. They would run for ever, and delete files of
// the next one. They hold no sockets, so they are recognised by their working directory.
func (p *Proxy) endLostCacheManagers() {
	ours, _ := os.Stat(p.cfg.Prefix) // without it, or without /proc, none is recognised
	all, _ := hostprocess.Host.All()
	for _, candidate := range all {
		if title, _ := candidate.CommandLine(); !strings.HasPrefix(title, cacheTitle) {
			continue
		}
		one, _ := inspect(candidate.PID)
		parent, _ := inspect(one.parent)
		if dir, err := os.Stat(fmt.Sprintf("/proc/%d/cwd", candidate.PID)); err == nil && os.SameFile(dir, ours) && !parent.isMaster() {
			_ = one.signal(unix.SIGTERM) // it may have ended by itself
		}
	}
}
