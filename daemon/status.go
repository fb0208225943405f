package daemon

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"headgate/api/admin"
	"headgate/api/vipclient"
	"headgate/gateway/compose"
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
	// processTimeout keeps a hanging VIP process or stream process from blocking a status request.
	processTimeout = 2 * time.Second
	// workerPollInterval is how often nginx is polled while a worker is behind. An idle worker only reports its state once per second.
	workerPollInterval = 50 * time.Millisecond
	notRunning         = "it is not running"
)

// reporter builds the status for the API, the metrics and systemd. The status comes in two sizes:
//   - The daemon's status covers the parts of this process, and nginx.
//   - The host's status adds two other processes. The VIP process manages the virtual IPs, and the stream process proxies TCP and UDP.
type reporter struct {
	env        *environment
	inputs     *buildInputs
	plane      *dataPlane
	telemetry  *telemetry
	components *components
	syncer     *syncer
	reloader   *reloader

	grading       grading
	symptoms      symptomState
	dashboardPort dashboardPort
	// otherProcesses caches the state of the VIP process and the stream process. watchProcesses updates it.
	otherProcesses atomic.Pointer[admin.Status]
}

// daemonStatus is safe for concurrent use.
func (rp *reporter) daemonStatus() admin.Status { return rp.daemonStatusAt(rp.syncer.loop.Status()) }

func (rp *reporter) daemonStatusAt(loopStatus reconcile.Status) admin.Status {
	loopStatus.Result = rp.withKeptCertificates(loopStatus.Result)
	s := assemble.Status(rp.collectReports(loopStatus))
	s.Grade = assessGrade(s, loopStatus)
	return s
}

func (rp *reporter) withKeptCertificates(built *compose.Result) *compose.Result {
	return rp.plane.kept.addTo(built, rp.plane.stateLog)
}

// statusWithoutCertificates is a cheaper variant of daemonStatusAt, because the list of certificates can be very long.
func (rp *reporter) statusWithoutCertificates(loopStatus reconcile.Status) admin.Status {
	s := assemble.StatusWithoutCertificates(rp.collectReports(loopStatus))
	s.Grade = assessGrade(s, loopStatus)
	return s
}

func (rp *reporter) addRefusedConfig(s *admin.Status) {
	var onlyReloadFailed bool
	if s.RefusedConfig, onlyReloadFailed = rp.reloader.configFileError(); onlyReloadFailed {
		// The usual remedy is `headgate check`, which would call this file valid.
		c := health.New(health.ConfigRefused, "the reload was refused, so the last good configuration is in use: %s", s.RefusedConfig)
		s.Conditions = append(s.Conditions, c.WithRemedy("headgate reload  # after you have removed the cause, or undone the change"))
	}
}

func (rp *reporter) collectReports(loopStatus reconcile.Status) (admin.Status, assemble.Reports) {
	base := rp.env.baseStatus
	base.Time = time.Now()
	base.Proxy.Mode = string(rp.env.config.Proxy.Mode)
	base.StartedByHand = rp.env.config.Proxy.StopWithDaemon
	base.Source = rp.inputs.source.health()
	base.ConfigMap = rp.configMapStatus()
	base.RefusedIncludes = rp.env.active.Load().included.Refused
	base.MissingIncludes = rp.env.active.Load().included.Unusable
	if keys := rp.reloader.awaitingRestart.Load(); keys != nil {
		base.PendingRestart = pendingRestart("headgate", *keys)
	}
	base.Reach = rp.inputs.reachability.Summary()
	base.ForwardingError = rp.plane.kernel.FailureMessage()
	base.Tracing = admin.Tracing(rp.telemetry.traces.Stats())
	rp.addRefusedConfig(&base)
	rp.components.all.Status(&base)
	base.Conditions = slices.Concat(rp.observeSymptoms(base.Resources), rp.dashboardPort.conditions(rp.env.config), base.Conditions)
	if rp.inputs.source.statusConflicts != nil {
		loopStatus.Problems = slices.Concat(loopStatus.Problems, rp.inputs.source.statusConflicts())
	}
	reports := assemble.Reports{
		Loop: loopStatus, Process: rp.plane.proxy.Condition(), LogRevision: rp.plane.stateLog.Revision(),
		HealthChecks: rp.inputs.checker.Stats(), LossGuard: rp.inputs.lossGuard.Condition(),
	}
	// The workers of a dead nginx master keep serving, and keep reporting its PID. So check separately whether the master still runs.
	reports.MasterEnded = rp.plane.proxy.HasEnded(loopStatus.Proxy.MasterPID)
	// The status normally counts the routes that were built from the cluster's objects. If the cluster cannot be read after a start, there
	// are none, and nginx serves the last known good routes from a file, the state log. Count the routes in that file then.
	stateLogMatchesProxy := reports.LogRevision == reports.Loop.Proxy.Revision
	if reports.Loop.LastKnownGood && stateLogMatchesProxy {
		reports.StoredState = rp.plane.storedState()
	}
	if info, err := os.Stat(rp.env.paths.StateLog); err == nil {
		reports.LogBytes = info.Size()
	}
	return base, reports
}

func (rp *reporter) status(ctx context.Context) admin.Status {
	return rp.withOtherProcesses(ctx, rp.daemonStatus())
}

func (rp *reporter) withOtherProcesses(ctx context.Context, s admin.Status) admin.Status {
	if rp.env.isTemporary {
		return s
	}
	ctx, cancel := context.WithTimeout(ctx, processTimeout)
	defer cancel()
	var fetching sync.WaitGroup
	var vipGrade grade.Assessment
	var conditions health.List
	fetching.Go(func() { s.VIPProcess, vipGrade, conditions = rp.plane.vipProcessStatus(ctx, s.Reach) })
	s.StreamProcess = rp.plane.streamProcessStatus(ctx)
	fetching.Wait()
	if s.StreamProcess != nil {
		conditions.AddEach(health.StreamsOutdated, s.StreamProcess.Faults)
	}
	s.Conditions = slices.Concat(s.Conditions, conditions)
	s.Grade = rp.displayedGrade(s, vipGrade)
	if s.VIPProcess != nil {
		s.PendingRestart = slices.Concat(s.PendingRestart, pendingRestart("headgate-vip", s.VIPProcess.ChangedKeys))
	}
	return s
}

func (dp *dataPlane) vipProcessStatus(ctx context.Context, reachability reach.Summary) (*admin.Process, grade.Assessment, health.List) {
	c := dp.env.active.Load().config
	s, err := vipclient.FetchStatus(ctx, vipclient.PathsOf(c))
	if err == nil {
		conditions := s.HostConditions(c)
		faults := conditions.Degrading().Messages()
		process := &admin.Process{PID: s.PID, Version: s.Version, Faults: faults, KeptVIPs: s.KeptVIPs(), ChangedKeys: s.ChangedKeys}
		return process, s.Grade, conditions
	}
	// The VIP process has not responded. That is only an error if the host needs the process: for VIPs, for ports that the kernel forwards, or
	// for IP routes to the pods. An unreachable node counts too, because it may lack an IP route that the VIP process should have added.
	hasWork := c.NeedsSpeaker() || dp.kernel.Needed() || reachability.Routes > 0 || reachability.MissingRoutes > 0
	hasUnreachableNodes := reachability.Ways[reach.WayNone] > 0
	if hasWork || hasUnreachableNodes {
		return &admin.Process{Error: describeNoResponse(err), OnlyRoutesAreMissing: !hasWork}, grade.Assessment{}, nil
	}
	return nil, grade.Assessment{}, nil
}

func (dp *dataPlane) streamProcessStatus(ctx context.Context) *admin.Process {
	wanted := dp.relay.Condition()
	s, err := relay.FetchStatus(ctx, dp.env.paths.ProxyDir)
	switch {
	case err != nil && wanted.Needed:
		return &admin.Process{Error: describeNoResponse(err)}
	case err != nil:
		return nil
	}
	p := &admin.Process{PID: s.PID, Version: s.Version}
	if wanted.Err != nil && s.Table != wanted.Table {
		p.Faults = []string{"the stream process does not have the newest streams: " + wanted.Err.Error()}
	}
	return p
}

func describeNoResponse(err error) string {
	if errors.Is(err, context.DeadlineExceeded) {
		return fmt.Sprintf("it has been silent for %s", processTimeout)
	}
	return socket.DescribeError(err, notRunning)
}

func (rp *reporter) awaitStatus(ctx context.Context) admin.Status {
	var pending []string
	addPendingIf := func(isPending bool, why string) {
		if isPending {
			pending = append(pending, why)
		}
	}
	if rp.inputs.source.rescan != nil {
		rescanErr := rp.inputs.source.rescan(ctx)
		addPendingIf(rescanErr != nil, "the folders of manifests are being read, or a file in them is still being written")
	}
	pending = append(pending, rp.components.all.CatchUp(ctx)...)
	loopStatus, unfinished, err := rp.syncer.loop.CatchUp(ctx)
	addPendingIf(err != nil, "a sync run is under way")
	addPendingIf(unfinished != "", unfinished)
	if len(pending) == 0 && loopStatus.Ready {
		workersCaughtUp := rp.plane.awaitWorkers(ctx, &loopStatus)
		addPendingIf(!workersCaughtUp, fmt.Sprintf("not all workers of the proxy have reported revision %d", loopStatus.Applied))
	}
	addPendingIf(!rp.plane.kernel.IsAcknowledged(), "the VIP process has not acknowledged the TCP and UDP services")
	addPendingIf(!rp.env.isTemporary && !rp.plane.relay.Condition().Current, "the stream process has not acknowledged its streams")
	statusOfDaemon := rp.daemonStatusAt(loopStatus)
	hostStatus := rp.withOtherProcesses(context.WithoutCancel(ctx), statusOfDaemon) // queries the other processes even if ctx has ended
	daemonGrade, vipProcessGrade := statusOfDaemon.Grade.Grade, hostStatus.Grade.Grade
	vipProcessIsBehind := daemonGrade == grade.Current && vipProcessGrade == grade.Stale
	addPendingIf(vipProcessIsBehind, "the VIP process does not know yet that this host is up to date")
	hostStatus.Pending = pending
	return hostStatus
}

// awaitWorkers stores the workers' latest reports in loopStatus. It does not wait for a revision that arrives meanwhile, so the wait also
// ends in a cluster that changes constantly.
func (dp *dataPlane) awaitWorkers(ctx context.Context, loopStatus *reconcile.Status) bool {
	isBehind := func(w luapush.Worker) bool {
		runsOtherNginxConf := w.Generation != loopStatus.Proxy.Generation
		hasOlderRoutes := w.Revision < loopStatus.Applied
		return runsOtherNginxConf || hasOlderRoutes
	}
	for {
		if s, err := dp.control.State(ctx); err == nil {
			loopStatus.Proxy.Workers = s.Workers
			serving := slices.DeleteFunc(slices.Clone(s.Workers), func(w luapush.Worker) bool { return w.ShuttingDown })
			if len(serving) > 0 && !slices.ContainsFunc(serving, isBehind) {
				return true
			}
		}
		select {
		case <-ctx.Done():
			return false
		case <-time.After(workerPollInterval):
		}
	}
}

func (rp *reporter) configMapStatus() *admin.ConfigMap {
	active := rp.env.active.Load()
	if active == nil || rp.env.config.Compat.IngressNginx.ConfigMap == "" {
		return nil
	}
	return &admin.ConfigMap{
		Name: rp.env.config.Compat.IngressNginx.ConfigMap, Keys: active.configMap.Applied,
		Settings: changedKeys(active.configMap.fileConfig, active.config),
	}
}
