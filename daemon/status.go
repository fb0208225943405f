package daemon

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"sync"
	"time"

	"headgate/api/admin"
	"headgate/api/vipclient"
	"headgate/gateway/reach"
	"headgate/internal/health"
	"headgate/internal/socket"
	"headgate/sync/assemble"
	"headgate/sync/nginx/luapush"
	"headgate/sync/reconcile"
	"headgate/sync/stream/relay"
	"headgate/vip/grade"
)

const (
	// processTimeout bounds what a VIP process or stream process that hangs costs an answer.
	processTimeout = 2 * time.Second
	// workerInterval is how often the proxy is asked while a worker lags. An idle one reports once a second.
	workerInterval = 50 * time.Millisecond
	notRunning     = "it is not running"
)

// ownStatus is what the daemon knows without asking another process. It may be called from any goroutine once the daemon is built.
func (d *daemon) ownStatus() admin.Status { return d.statusAt(d.loop.Status()) }

func (d *daemon) statusAt(loop reconcile.Status) admin.Status {
	s := assemble.Status(d.reportsAt(loop))
	s.Grade = assess(s, loop)
	return s
}

// healthAt is statusAt without the list of certificates, which is long on a large site.
func (d *daemon) healthAt(loop reconcile.Status) admin.Status {
	s := assemble.StatusWithoutCertificates(d.reportsAt(loop))
	s.Grade = assess(s, loop)
	return s
}

// reportsAt collects what the parts of the daemon say about themselves.
func (d *daemon) reportsAt(loop reconcile.Status) (admin.Status, assemble.Reports) {
	base := d.base
	base.Time = time.Now()
	base.Proxy.Mode = string(d.config.Proxy.Mode)
	base.Source = d.source.health()
	base.ConfigMap = d.configMapStatus()
	base.RefusedIncludes = d.inForce.Load().included.Refused
	base.MissingIncludes = d.inForce.Load().included.Missing
	base.RefusedConfig = d.refusedConfig()
	if keys := d.awaitingRestart.Load(); keys != nil {
		base.PendingRestart = pendingRestart("headgate", *keys)
	}
	base.Reach = d.ways.Summary()
	base.Forwarding = d.kernel.Trouble()
	base.Tracing = admin.Tracing(d.traces.Stats())
	base.Conditions = d.observeSymptoms()
	d.components.Status(&base)
	if d.source.conflicts != nil {
		loop.Problems = slices.Concat(loop.Problems, d.source.conflicts())
	}
	reports := assemble.Reports{Loop: loop, Process: d.proxy.Condition(), LogRevision: d.stateLog.Revision(), Checks: d.checker.Stats(), Guard: d.guard.Condition()}
	reports.MasterEnded = d.proxy.HasEnded(loop.Proxy.MasterPID)
	if reports.Loop.LastKnownGood && reports.LogRevision == reports.Loop.Proxy.Revision {
		reports.Logged = d.logged()
	}
	if info, err := os.Stat(d.paths.StateLog); err == nil {
		reports.LogBytes = info.Size()
	}
	return base, reports
}

// status is that of the whole host.
func (d *daemon) status(ctx context.Context) admin.Status { return d.withProcesses(ctx, d.ownStatus()) }

// withProcesses asks the VIP process and the stream process. A daemon that only explains has neither.
func (d *daemon) withProcesses(ctx context.Context, s admin.Status) admin.Status {
	if d.private {
		return s
	}
	ctx, cancel := context.WithTimeout(ctx, processTimeout)
	defer cancel()
	var asking sync.WaitGroup
	var graded grade.Assessment
	var ofProcesses health.List
	asking.Go(func() { s.VIPProcess, graded, ofProcesses = d.vipProcess(ctx, s.Reach) })
	s.StreamProcess = d.streamProcess(ctx)
	asking.Wait()
	if s.StreamProcess != nil {
		ofProcesses.AddEach(health.StreamsOutdated, s.StreamProcess.Faults)
	}
	s.Conditions = slices.Concat(s.Conditions, ofProcesses)
	s.Grade = d.shownGrade(s, graded)
	if s.VIPProcess != nil {
		s.PendingRestart = slices.Concat(s.PendingRestart, pendingRestart("headgate-vip", s.VIPProcess.ChangedKeys))
	}
	return s
}

// vipProcess is nil if the process neither answers nor has anything to do. The grade is empty unless the process reports one.
func (d *daemon) vipProcess(ctx context.Context, ways reach.Summary) (*admin.Process, grade.Assessment, health.List) {
	c := d.inForce.Load().config
	s, err := vipclient.Ask(ctx, vipclient.PathsOf(c))
	if err == nil {
		conditions := s.HostConditions(c)
		faults := conditions.Degrading().Messages()
		return &admin.Process{PID: s.PID, Version: s.Version, Faults: faults, ChangedKeys: s.ChangedKeys}, s.Grade, conditions
	}
	// A node that is not reached may lack a route that only this process could add.
	if c.SharesAddresses() || d.kernel.Needed() || ways.Routes+ways.MissingRoutes+ways.Ways[reach.WayNone] > 0 {
		return &admin.Process{Error: whySilent(err)}, grade.Assessment{}, nil
	}
	return nil, grade.Assessment{}, nil
}

// streamProcess is nil if the process neither answers nor has anything to do.
func (d *daemon) streamProcess(ctx context.Context) *admin.Process {
	wanted := d.relay.Condition()
	s, err := relay.Ask(ctx, d.paths.ProxyDir)
	switch {
	case err != nil && wanted.Needed:
		return &admin.Process{Error: whySilent(err)}
	case err != nil:
		return nil
	}
	p := &admin.Process{PID: s.PID, Version: s.Version}
	if wanted.Err != nil && s.Table != wanted.Table {
		p.Faults = []string{"the stream process does not have the newest streams: " + wanted.Err.Error()}
	}
	return p
}

func whySilent(err error) string {
	if errors.Is(err, context.DeadlineExceeded) {
		return fmt.Sprintf("it has been silent for %s", processTimeout)
	}
	return socket.Reason(err, notRunning)
}

// awaitStatus applies the newest state of the source, and waits until all parts of the host have it or ctx ends.
func (d *daemon) awaitStatus(ctx context.Context) admin.Status {
	var pending []string
	add := func(bad bool, why string) {
		if bad {
			pending = append(pending, why)
		}
	}
	add(d.source.rescan != nil && d.source.rescan(ctx) != nil, "the folders of manifests are being read, or a file in them is still being written")
	pending = append(pending, d.components.CatchUp(ctx)...)
	loop, left, err := d.loop.CatchUp(ctx)
	add(err != nil, "a sync run is under way")
	add(left != "", left)
	if len(pending) == 0 && loop.Ready {
		add(!d.awaitWorkers(ctx, &loop), fmt.Sprintf("not all workers of the proxy have reported revision %d", loop.Applied))
	}
	add(!d.kernel.Current(), "the VIP process has not acknowledged the TCP and UDP services")
	add(!d.private && !d.relay.Condition().Current, "the stream process has not acknowledged its streams")
	own := d.statusAt(loop)
	s := d.withProcesses(context.WithoutCancel(ctx), own)
	add(own.Grade.Grade == grade.Current && s.Grade.Grade == grade.Stale, "the VIP process does not know yet that this host is current")
	s.Pending = pending
	return s
}

// awaitWorkers reports whether all workers that take connections came to serve the loop's configuration and at least its revision.
// Later revisions do not prolong the wait, so it ends in a cluster that never rests, too. It notes the workers in loop.
func (d *daemon) awaitWorkers(ctx context.Context, loop *reconcile.Status) bool {
	lags := func(w luapush.Worker) bool { return w.Generation != loop.Proxy.Generation || w.Revision < loop.Applied }
	for {
		if s, err := d.control.State(ctx); err == nil {
			loop.Proxy.Workers = s.Workers
			serving := slices.DeleteFunc(slices.Clone(s.Workers), func(w luapush.Worker) bool { return w.Leaving })
			if len(serving) > 0 && !slices.ContainsFunc(serving, lags) {
				return true
			}
		}
		select {
		case <-ctx.Done():
			return false
		case <-time.After(workerInterval):
		}
	}
}
