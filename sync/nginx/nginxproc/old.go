package nginxproc

import (
	"cmp"
	"errors"
	"os"
	"slices"
	"strings"

	"golang.org/x/sys/unix"
)

// oldLoads is the number of earlier loads of the configuration whose workers may serve on beside those of the present one. Requests
// end soon, WebSockets may last for days, and each worker that they hold keeps its memory: without a bound, somebody
// whose objects force a reload again and again would fill the host.
const oldLoads = 8

// signalReload has a master read its configuration (nginx: SIGHUP). Where that leaves more than oldLoads old loads, the
// workers of the oldest ones are ended with the connections that they have.
func (p *Proxy) signalReload(m process) error {
	surplus := beyond(children(m.pid))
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
			"pid", w.pid, "bound", oldLoads)
	}
	return nil
}

// DrainingLoads says how many earlier loads of the configuration have workers that are not done yet, and how many may have: beyond
// that, the oldest are ended with the connections that they have.
func (p *Proxy) DrainingLoads() (now, most int) {
	old, present := split(children(p.Condition().MasterPID))
	return (len(old) + present - 1) / present, oldLoads
}

// beyond lists the old workers that are too many as soon as those that take requests are old as well.
func beyond(workers []process) []process {
	old, present := split(workers)
	// Each load has as many workers as the present one; what is left of an older one may be fewer.
	surplus := len(old) - (oldLoads-1)*present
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
