package admin

import (
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"headgate/group/drift"
	"headgate/internal/health"
	"headgate/internal/metric"
	"headgate/internal/shell"
)

const crashShownFor = 10 * time.Minute

// AllConditions returns all conditions of the host.
//
// The result combines s.Conditions with the conditions that can be derived from the other fields of the status, without duplicates.
func (s Status) AllConditions() health.List {
	type key struct {
		code    health.Code
		subject string
	}
	isAlreadyListed := map[key]bool{}
	for _, c := range s.Conditions {
		isAlreadyListed[key{c.Code, c.Subject}] = true
	}
	derived := slices.Concat(s.sourceConditions(), s.servedStateConditions(), s.proxyConditions(), s.workerConditions(),
		s.resourceConditions(), s.featureConditions(), s.clusterConditions(), s.configConditions(), s.processConditions(), s.Group.conditions())
	for _, pending := range s.Pending {
		derived.Add(health.ChangePending, "the newest state is not in force yet: %s", pending)
	}
	derived = slices.DeleteFunc(derived, func(c health.Condition) bool { return isAlreadyListed[key{c.Code, c.Subject}] })
	all := append(derived, s.Conditions...)
	if s.StartedByHand {
		replaceUnitRemedies(all)
	}
	return all.Sorted()
}

// Degraded returns the message of each condition that keeps the host from working correctly.
func (s Status) Degraded() (lines []string) {
	for _, c := range s.AllConditions().Degrading() {
		lines = append(lines, OneLine(c.Message))
	}
	return lines
}

func (s Status) proxyConditions() (list health.List) {
	if !s.Proxy.Reachable {
		c := health.New(health.ProxyUnreachable, "the proxy does not answer: %s", orUnknown(s.Proxy.Error))
		if s.Proxy.Mode == "managed" { // The daemon starts nginx itself, so the usual remedy for the proxy's systemd unit does not apply.
			c = c.WithRemedy("journalctl -u headgate -n 50")
		}
		list = append(list, c)
	} else if s.Proxy.Error != "" {
		list.Add(health.ProxyMasterLost, "nginx has lost its master process, but its workers still serve: %s", s.Proxy.Error)
	}
	if s.Error != "" {
		c := health.New(health.SyncFailed, "the last sync run failed and is being retried: %s", s.Error)
		// Overload does not lower the grade, because it would only move to the next host.
		isProxyOutdated := s.Proxy.Reachable && s.Revision.Applied < s.Revision.Desired
		if isProxyOutdated && !s.overloaded() {
			c = c.LoweringGrade(s.Error)
		}
		list = append(list, c)
	} else if s.Source.Synced && !s.Ready { // All objects have been read, but not all applied.
		list.Add(health.StateIncomplete, "the proxy has not acknowledged a complete state yet")
	}
	if s.RivalDaemon != "" {
		list.Add(health.RivalDaemon, "another daemon (%s) pushes to the same proxy: run only one, or give each its own runtimeDir", s.RivalDaemon)
	}
	if len(s.TooLarge) > 0 {
		list.Add(health.ObjectsTooLarge, "%d objects are too large for the proxy, such as %s", len(s.TooLarge), s.TooLarge[0])
	}
	return list
}

func (s Status) workerConditions() (list health.List) {
	for _, worker := range s.Proxy.Workers {
		pid := strconv.Itoa(worker.PID)
		if len(worker.Errors) > 0 {
			list = append(list, health.New(health.WorkerErrors, "worker %s reports errors", pid).About(pid))
		}
		if worker.SeenMs > hungAfter.Milliseconds() {
			c := health.New(health.WorkerHung, "worker %s hangs, and so do its connections: run `kill -KILL %[1]s`, and nginx replaces it", pid)
			list = append(list, c.About(pid).WithRemedy("kill -KILL "+pid))
		}
		for _, plugin := range slices.Sorted(maps.Keys(worker.FailingTasks)) {
			list = append(list, health.New(health.PluginTaskFailing, "the background task of plugin %s fails: %s",
				plugin, worker.FailingTasks[plugin]).About(plugin))
		}
	}
	if s.Proxy.WorkerCrashes > 0 && s.Proxy.LastCrashMs < crashShownFor.Milliseconds() {
		list.Add(health.WorkerCrashed, "an nginx worker has crashed or was killed, which cut its connections; crashes since nginx started: %d",
			s.Proxy.WorkerCrashes)
	}
	return list
}

func (s Status) resourceConditions() (list health.List) {
	disk, isFull := s.fullDisk()
	if isFull {
		c := health.New(health.DiskFull, "large uploads are rejected, because the disk is full: %s", disk)
		if disk.State == ResourceExhausted {
			c = health.New(health.DiskFull, "out of %s", disk)
		}
		list = append(list, c.LoweringGrade("stateDir is "+strconv.FormatInt(disk.Percent(), 10)+"% full"))
	}
	for _, resource := range s.Resources {
		isReportedAsFullDisk := isFull && resource.Kind == disk.Kind && resource.Name == disk.Name
		if resource.State == ResourceExhausted && !isReportedAsFullDisk {
			list = append(list, health.New(health.ResourceExhausted, "out of %s", resource).About(resource.Kind))
		}
	}
	if writeError := s.StateLog.Error; writeError != "" {
		list = append(list, health.New(health.StateLogFailing, "the state log cannot be written: %s", writeError).LoweringGrade(writeError))
	}
	return list
}

func (s Status) featureConditions() (list health.List) {
	if s.ForwardingError != "" {
		list.Add(health.ForwardingOutdated, "TCP and UDP services are not updated in the kernel: %s", s.ForwardingError)
	}
	for _, failed := range s.FailedComponents {
		c := health.New(health.ComponentFailed, "component %s has failed and is being retried: %s", failed.Name, failed.Error)
		list = append(list, c.About(failed.Name))
	}
	for _, fault := range s.ACME {
		list.Add(health.ACMEFailing, "ACME: %s", fault)
	}
	if s.Tracing.Error != "" {
		list.Add(health.TracingFailing, "traces are not exported: %s", s.Tracing.Error)
	}
	for _, upstream := range s.HealthChecks.AllDown {
		c := health.New(health.EndpointsUnhealthy, "all pods of %s fail their health check", upstream)
		list = append(list, c.About(upstream).WithRemedy("headgate backends "+shell.Quote(upstream)))
	}
	return list
}

func (s Status) configConditions() (list health.List) {
	if s.RefusedConfig != "" {
		list.Add(health.ConfigRefused, "the configuration file is invalid, so the last good version is in use; run `headgate check`: %s",
			s.RefusedConfig)
	}
	for _, pending := range s.PendingRestart {
		list.Add(health.RestartPending, "a restart is pending: %s", pending)
	}
	for _, refused := range s.RefusedIncludes {
		list.Add(health.DirectivesRefused, "nginx directives are refused: %s", refused)
	}
	// The conditions below are all about missing files: files with custom nginx directives, and files that the other hosts of the group have.
	// The health grade shows only the text of the first such condition, so give each of them the whole list of files.
	allMissing := strings.Join(slices.Concat(s.Group.MissingFiles, s.MissingIncludes), ", ")
	if len(s.MissingIncludes) > 0 {
		c := health.New(health.DirectivesMissing, "nginx directives are not in force: %s", strings.Join(s.MissingIncludes, ", "))
		list = append(list, c.LoweringGrade(allMissing))
	}
	for _, file := range s.Group.MissingFiles {
		c := health.New(health.FilesMissing,
			"this host lacks the %s, which other hosts of its group have: copy it from another host and run `headgate reload`", file)
		list = append(list, c.About(file).LoweringGrade(allMissing))
	}
	return list
}

func (g Group) conditions() (list health.List) {
	for _, difference := range g.Differences {
		c := health.New(health.HostsDiffer, "%s%s", difference, difference.Advice()).About(firstOrEmpty(difference.Hosts))
		if difference.Part == drift.Configuration || difference.Part == drift.Files {
			c = c.WithRemedy("headgate reload  # on the host that is wrong, after you have corrected its files")
		}
		list = append(list, c)
	}
	for _, host := range slices.Sorted(maps.Keys(g.Replication.ErrorsByHost)) {
		c := health.New(health.CountsNotShared, "limits and sessions are not shared with %s: %s", host, g.Replication.ErrorsByHost[host])
		list = append(list, c.About(host))
	}
	return list
}

func conditionMetrics() metric.Table[Status] {
	byCode := func(s Status, emit metric.Emit) {
		for code, count := range s.Conditions.CountByCode() {
			emit(float64(count), string(code))
		}
	}
	byState := func(s Status, emit metric.Emit) {
		for _, state := range []health.State{health.OK, health.NeedsAttention, health.Drained, health.Degraded} {
			emit(metric.Bool(s.State == state), string(state))
		}
	}
	crashes := func(s Status) float64 { return float64(s.Proxy.WorkerCrashes) }
	return metric.Table[Status]{
		metric.GaugeVec("headgate_host_conditions",
			"Current conditions of this host, by code. Codes that do not apply have no series.",
			[]string{"code"}, byCode),
		metric.GaugeVec("headgate_route_failing",
			"1 for each Ingress or route with the condition RouteFailing, for about 50 of them at most.",
			[]string{"namespace", "kind", "ingress"}, emitFailingRoutes),
		metric.GaugeVec("headgate_host_state",
			"1 for the state that `headgate status` shows: ok, needs attention, drained, degraded.",
			[]string{"state"}, byState),
		metric.Counter("headgate_nginx_worker_crashes_total",
			"nginx workers that crashed or were killed, and that nginx has replaced.",
			crashes),
	}
}

// An object has a condition for each of its hostnames and Services, but Prometheus rejects a series that appears twice.
func emitFailingRoutes(s Status, emit metric.Emit) {
	seen := map[[2]string]bool{}
	for _, c := range s.Conditions {
		if key := [2]string{c.RouteKind, c.Route}; c.Code == health.RouteFailing && !seen[key] {
			seen[key] = true
			namespace, _, _ := strings.Cut(c.Route, "/")
			emit(1, namespace, c.RouteKind, c.Route)
		}
	}
}
