package nginxproc

import (
	"context"
	"fmt"
)

// CheckUpgradable returns ErrNotRunning if there is no master, and another error if the master was started from another path.
func (p *Proxy) CheckUpgradable() error {
	if _, found := p.masterByPIDFile(); !found && p.Condition().MasterPID == 0 {
		return ErrNotRunning
	}
	return p.checkBinary()
}

// replaceManaged is Upgrade for a managed nginx, which ignores USR2 because it is a child of this process. The new master gets copies of
// the listening sockets instead. The old master is ended only when the new one has a worker.
func (p *Proxy) replaceManaged(ctx context.Context) error {
	if !p.find(ctx) {
		return ErrNotRunning
	}
	oldChild := p.child
	inherited := listeners{from: children(p.master.pid), master: p.master}
	defer inherited.close()
	if err := inherited.takeFrom(p.master, map[string]bool{}); err != nil {
		return fmt.Errorf("pass the listening sockets to the new nginx: %w", err)
	}
	// If the daemon is stopped now, it finishes the switch first. Giving up after the old workers have left would end all service.
	if err := p.startWith(context.WithoutCancel(ctx), "", inherited); err != nil {
		return err
	}
	if oldChild != nil {
		p.oldMasters = append(p.oldMasters, oldChild)
	}
	return nil
}

// endPreviousMaster ends the master that an earlier upgrade has left behind, for example because of an open WebSocket. That master is the
// parent of the current one, and nginx ignores USR2 while its parent lives. The old workers keep their connections, and exit by themselves.
func (p *Proxy) endPreviousMaster(ctx context.Context, current process) error {
	parent, ok := inspectMaster(current.parent)
	if !ok || !parent.runs(p.cfg.Conf) {
		return nil
	}
	if err := p.retire(ctx, parent); err != nil {
		return fmt.Errorf("finish the previous upgrade: %w", err)
	}
	return parent.kill(ctx, lastRestart)
}

// WithoutReloads calls f, and makes Apply and Reload wait until it returns. f must not call the methods of p.
func (p *Proxy) WithoutReloads(f func() error) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	return f()
}
