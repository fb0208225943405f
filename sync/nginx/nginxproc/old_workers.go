package nginxproc

import (
	"cmp"
	"errors"
	"os"
	"slices"
	"strings"

	"golang.org/x/sys/unix"
)

// maxOldLoads bounds the earlier configurations whose workers still serve connections. WebSockets may last for days, and each worker keeps its
// memory. Without a bound, a tenant who forces reload after reload could exhaust the host.
const maxOldLoads = 8

// signalReload sends SIGHUP to a master. If that leaves more than maxOldLoads earlier configurations, the workers of the oldest are ended with
// their connections.
func (p *Proxy) signalReload(m process) error {
	surplus := surplusWorkers(children(m.pid))
	if err := m.signal(unix.SIGHUP); err != nil {
		return err
	}
	for _, w := range surplus {
		if err := w.signal(unix.SIGTERM); err != nil {
			if !errors.Is(err, os.ErrProcessDone) {
				p.cfg.Log.Warn("cannot stop a worker of a previous configuration", "pid", w.pid, "err", err)
			}
			continue
		}
		p.cfg.Log.Warn("worker of a previous configuration ended with its connections: too many reloads while they were open",
			"pid", w.pid, "bound", maxOldLoads)
	}
	return nil
}

// DrainingLoads returns how many earlier configurations still have workers, and the limit beyond which the oldest are ended.
func (p *Proxy) DrainingLoads() (now, most int) {
	old, present := split(children(p.Condition().MasterPID))
	return (len(old) + present - 1) / present, maxOldLoads
}

// surplusWorkers lists the old workers that exceed the limit after the next reload.
func surplusWorkers(workers []process) []process {
	old, present := split(workers)
	// Each configuration is assumed to have as many workers as the present one, although an older one may have fewer left.
	surplus := len(old) - (maxOldLoads-1)*present
	return old[:max(0, surplus)]
}

// split gives the old workers, the oldest first, and the number of those that take requests, at least 1.
func split(workers []process) (old []process, present int) {
	for _, w := range workers {
		switch {
		case w.title == workerTitle:
			present++
		case strings.HasPrefix(w.title, workerTitle): // it is shutting down
			old = append(old, w)
		}
	}
	slices.SortFunc(old, func(a, b process) int { return cmp.Compare(a.started, b.started) })
	return old, max(1, present)
}
