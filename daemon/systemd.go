package daemon

import (
	"context"
	"slices"
	"time"

	"headgate/api/admin"
	"headgate/daemon/notify"
	"headgate/internal/tick"
)

// processInterval is how often the VIP process and the stream process are asked for systemd's status line.
const processInterval = 6 * time.Second

// processStartTime delays the first question, because systemd may start those processes after the daemon.
const processStartTime = 20 * time.Second

func (d *daemon) notifySystemd(ctx context.Context) error {
	status := func() admin.Status {
		s := d.healthAt(d.loop.Status())
		if others := d.otherProcesses.Load(); others != nil {
			s.VIPProcess = others.VIPProcess
			s.StreamProcess = others.StreamProcess
			s.Conditions = slices.Concat(s.Conditions, others.Conditions)
		}
		return s
	}
	return notify.Run(ctx, status, d.loop.Beats, notify.Send)
}

// watchProcesses keeps d.otherProcesses current. It has its own goroutine, so that a process that hangs cannot delay the watchdog.
func (d *daemon) watchProcesses(ctx context.Context) error {
	if !notify.Enabled() {
		return idle(ctx)
	}
	for pause := processStartTime; ; pause = processInterval {
		select {
		case <-ctx.Done():
			return nil
		case <-tick.After(pause):
		}
		others := d.withProcesses(ctx, admin.Status{Reach: d.ways.Summary()})
		d.otherProcesses.Store(&others)
	}
}
