package nginxproc

import (
	"context"
	"slices"
	"time"

	hostprocess "headgate/internal/process"
)

const (
	// busyFactor times Config.ReloadTimeout is the longest wait. By default that is 50 s, which is less than systemd's
	// TimeoutStartSec for the proxy and its WatchdogSec for the daemon.
	busyFactor = 5
	// idleGrace is how long nginx must have been idle before the wait ends. The master also sleeps during a normal reload.
	idleGrace = 3 * time.Second
)

// pollMaster is poll with the deadline for a master that starts or reloads. That deadline is Config.ReloadTimeout, but it is
// extended while the master or one of its new processes runs, or waits for a CPU or a disk.
//
// On an overloaded host, starting 64 workers can take half a minute. Rolling back would not help there: it is another reload.
func (p *Proxy) pollMaster(ctx context.Context, master process, period time.Duration, done func() bool) error {
	timeout := p.cfg.ReloadTimeout
	ctx, cancel := context.WithTimeout(ctx, busyFactor*timeout)
	defer cancel()
	oldChildren := hostprocess.ByPID(master.pid).Children()
	deadline := time.Now().Add(timeout)
	expired := false
	err := poll(ctx, period, func() bool {
		if done() {
			return true
		}
		if time.Until(deadline) < idleGrace && isStartingWorkers(master, oldChildren) {
			deadline = time.Now().Add(idleGrace + time.Second) // so /proc is read only once a second while nginx is busy
		}
		expired = time.Now().After(deadline)
		return expired
	})
	if expired {
		return context.DeadlineExceeded
	}
	return err
}

// isStartingWorkers ignores the old workers, which are busy with requests even if the master hangs.
func isStartingWorkers(master process, oldChildren []int) bool {
	return isBusy(master.pid) || slices.ContainsFunc(hostprocess.ByPID(master.pid).Children(), func(pid int) bool {
		return !slices.Contains(oldChildren, pid) && isBusy(pid)
	})
}
