package assemble

import (
	"slices"
	"time"

	"headgate/api/admin"
	"headgate/gateway/compose"
	"headgate/gateway/luastate"
	"headgate/gateway/model"
	"headgate/gateway/problem"
	"headgate/gateway/translate/gatewayapi"
	"headgate/internal/sorted"
	"headgate/sync/backend/healthcheck"
	"headgate/sync/nginx/luapush"
	"headgate/sync/nginx/nginxproc"
	"headgate/sync/reconcile"
	"headgate/sync/source/lastgood"
	"headgate/sync/source/lossguard"
)

// Reports holds the current state of the daemon's components.
type Reports struct {
	Loop        reconcile.Status    // the loop that builds the routing state and pushes it to nginx
	Process     nginxproc.Condition // the nginx master process
	LogRevision uint64              // the newest revision in the state log, the file that stores the state pushed to nginx
	LogBytes    int64               // length of the state log
	MasterEnded bool
	// StoredState has the numbers of hosts, routes and so on in the state log. The status shows them after a restart, until the daemon has
	// built a new state.
	StoredState  lastgood.State
	HealthChecks healthcheck.Stats
	LossGuard    lossguard.Condition
}

// Status adds the components' reports to base. The caller fills base with the constant fields and the health of the object source.
func Status(base admin.Status, reports Reports) admin.Status {
	status := StatusWithoutCertificates(base, reports)
	if result := reports.Loop.Result; result != nil {
		status.Certificates = withCertificates(status.Certificates, result.Model)
		status.TLSDependencies = tlsDependencies(result.Model)
	}
	return status
}

// StatusWithoutCertificates is a cheaper Status for callers that poll every second. Listing 5,000 certificates would allocate 320 KB.
func StatusWithoutCertificates(base admin.Status, reports Reports) admin.Status {
	status := base
	loop := reports.Loop
	status.Source.Synced = loop.Synced
	status.Source.WaitsFor = loop.WaitsFor
	status.Revision = admin.Revision{Desired: loop.Desired, Applied: loop.Applied}
	// LastKnownGood is set after a restart, until the first build has finished. The loop has built nothing yet, and nginx serves the state
	// from the state log. So take the revision from what nginx reports (loop.Proxy), and the counts from that log.
	if loop.LastKnownGood {
		status.Revision = admin.Revision{Desired: loop.Proxy.Revision, Applied: loop.Proxy.Revision}
		status.LastKnownGoodState = &admin.LastKnownGoodState{Revision: loop.Proxy.Revision, Pushed: reports.StoredState.Pushed}
		status.Counts = admin.Counts{
			Hostnames: reports.StoredState.Hosts, Routes: reports.StoredState.Routes, Upstreams: reports.StoredState.Upstreams,
			Endpoints:    reports.StoredState.Peers,
			Certificates: reports.StoredState.Certificates,
		}
	}
	status.Ready = loop.Ready
	status.LastKnownGood = loop.LastKnownGood
	status.Error = errorText(loop.Err)
	status.RivalDaemon = loop.OtherDaemon
	status.TooLarge = loop.TooLarge
	status.StateLog = admin.StateLog{Revision: reports.LogRevision, SizeBytes: reports.LogBytes, Error: errorText(loop.LogErr)}
	status.Passes = loop.Passes
	status.Pushes = loop.Pushes
	status.Failures = loop.Failures
	status.Reloads = make(map[string]uint64, len(loop.Reloads))
	for reason, n := range loop.Reloads {
		status.Reloads[string(reason)] = n
	}
	status.LastReload = lastReload(loop.LastReload)
	status.Proxy = proxyStatus(status.Proxy.Mode, reports)
	status.HealthChecks = healthCheckStatus(reports.HealthChecks)
	status.LossGuard = lossGuardStatus(reports.LossGuard)
	status.Problems = convertProblems(loop.Problems)
	if loop.Result != nil {
		status.Counts = countModel(loop.Result.Model)
		status.Counts.Gateways, status.Counts.UnprogrammedGateways = gatewayapi.StatusesOf(loop.Result.Report).CountGateways()
		status.HealthChecks.AllDown = upstreamsAllDown(loop.Result.HealthChecks)
	}
	return status
}

func healthCheckStatus(h healthcheck.Stats) admin.Health {
	return admin.Health{
		Up: h.Up, Down: h.Down, Unknown: h.Unknown, Running: h.Running, LateMs: h.Late.Milliseconds(),
		Succeeded: h.Succeeded, Failed: h.Failed, Inconclusive: h.Inconclusive, WentDown: h.WentDown, CameUp: h.CameUp,
	}
}

func upstreamsAllDown(list sorted.List[*compose.Check]) []string {
	var ids []string
	for check := range list.All() {
		notDraining, down := 0, 0
		for i := range check.Peers {
			endpoint := &check.Peers[i]
			if endpoint.Draining {
				continue
			}
			notDraining++
			if endpoint.Down {
				down++
			}
		}
		if notDraining > 0 && down == notDraining {
			ids = append(ids, string(check.Upstream))
		}
	}
	return ids
}

func lossGuardStatus(c lossguard.Condition) admin.LossGuard {
	out := admin.LossGuard{
		AgeSeconds:    c.Age.Seconds(),
		MaxAgeSeconds: c.MaxAge.Seconds(),
		TooOld:        c.TooOld,
		Holds:         c.Holds,
	}
	if isHoldingNow := !c.Since.IsZero(); isHoldingNow {
		out.HeldDeletion = Held(c.Report)
	}
	return out
}

// Held converts a report of the loss guard for the status.
func Held(r lossguard.Report) *admin.Held {
	return &admin.Held{
		Since:         r.Since,
		Until:         r.Until,
		Why:           r.Why,
		SourceIgnored: r.Withheld,
		Before:        admin.Amount(r.Before),
		Now:           admin.Amount(r.Now),
	}
}

func errorText(err error) string {
	if err == nil {
		return ""
	}
	return err.Error()
}

func lastReload(r reconcile.Reload) *admin.Reload {
	if r.Time.IsZero() {
		return nil
	}
	out := &admin.Reload{Time: r.Time, Error: errorText(r.Err)}
	for _, reason := range r.Reasons {
		out.Reasons = append(out.Reasons, string(reason))
	}
	return out
}

func proxyStatus(mode string, reports Reports) admin.Proxy {
	reported := reports.Loop.Proxy
	hasResponded := reported.Boot != "" // Every response of the proxy includes this ID.
	out := admin.Proxy{
		Mode: mode, Reachable: reports.Loop.ProxyErr == nil && hasResponded, Error: errorText(reports.Loop.ProxyErr),
		Restarts:  reports.Process.Restarts,
		MasterPID: reported.MasterPID, NginxVersion: reported.NginxVersion, LuaBuild: reported.LuaBuild, Generation: reported.Generation,
		DictCapacityBytes: reported.Dict.Capacity, DictFreeBytes: reported.Dict.Free, WorkerCrashes: reported.WorkerCrashes,
		LastCrashMs: reported.LastCrashMs,
	}
	if reports.Process.Err != nil {
		out.Error = reports.Process.Err.Error() // the process error is more specific than a connection error
	} else if reports.MasterEnded && out.Reachable {
		// The workers still respond, but their master process has exited.
		out.Error = "headgate is starting a new one"
	}
	for _, w := range reported.Workers {
		out.Workers = append(out.Workers, workerStatus(w))
	}
	return out
}

func workerStatus(w luapush.Worker) admin.Worker {
	return admin.Worker{
		PID: w.PID, Generation: w.Generation, Revision: w.Revision, SeenMs: w.ReportAgeMs, Errors: w.Errors, FailingTasks: w.FailingTasks,
	}
}

func convertProblems(list []problem.Problem) []admin.Problem {
	out := make([]admin.Problem, 0, len(list))
	for _, p := range list {
		out = append(out, Problem(p))
	}
	return out
}

// Problem converts a problem for the status.
func Problem(p problem.Problem) admin.Problem {
	return admin.Problem{
		Kind: p.Object.Kind, Namespace: p.Object.Namespace, Name: p.Object.Name, Origin: p.Object.Origin,
		Field: p.Field, Reason: string(p.Reason), Message: p.Message, Warning: p.Warning, Secret: p.Secret.String(),
	}
}

func countModel(m *model.Model) admin.Counts {
	c := admin.Counts{Hostnames: len(m.Hosts), Upstreams: m.Upstreams.Len(), Certificates: len(m.Certificates)}
	for _, h := range m.Hosts {
		c.Routes += luastate.CountRoutes(h.Routes)
	}
	for u := range m.Upstreams.All() {
		c.Endpoints += len(u.Peers)
	}
	return c
}

func withCertificates(existing []admin.Certificate, m *model.Model) []admin.Certificate {
	out := slices.Grow(slices.Clip(existing), len(m.Certificates)) // Clip keeps append from modifying the caller's array
	for _, c := range m.Certificates {
		// Keep is set if the Secret is invalid. Such an entry has no dates.
		if !c.Keep {
			out = append(out, admin.Certificate{ID: string(c.ID), NotAfter: c.NotAfter, NotBefore: c.NotBefore})
		}
	}
	return out
}

// BaseStatus returns the status fields that never change while the daemon runs.
func BaseStatus(version string, pid int, now time.Time) admin.Status {
	return admin.Status{Version: version, PID: pid, Started: now}
}
