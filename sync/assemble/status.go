package assemble

import (
	"slices"
	"time"

	"headgate/api/admin"
	"headgate/gateway/compose"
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

// Reports holds the current state of the daemon's components. Status turns it into the data that `headgate status` shows.
type Reports struct {
	Loop        reconcile.Status
	Process     nginxproc.Condition
	LogRevision uint64 // the newest revision in the state log, the file that stores the state pushed to nginx
	LogBytes    int64  // length of the state log
	// MasterEnded is true if the last known nginx master process has exited.
	MasterEnded bool
	// Logged summarises the state log. It is used after a restart, while nginx serves the stored state because no new state is built yet.
	Logged lastgood.State
	Checks healthcheck.Stats
	Guard  lossguard.Condition
}

// Status adds the components' reports to base. The caller fills base with the constant fields and the health of the object source.
func Status(base admin.Status, t Reports) admin.Status {
	s := StatusWithoutCertificates(base, t)
	if result := t.Loop.Result; result != nil {
		s.Certificates = withCertificates(s.Certificates, result.Model)
	}
	return s
}

// StatusWithoutCertificates is a cheaper Status for callers that poll every second. Listing 5,000 certificates would allocate 320 KB.
func StatusWithoutCertificates(base admin.Status, t Reports) admin.Status {
	s := base
	l := t.Loop
	s.Source.Synced = l.Synced
	s.Revision = admin.Revision{Desired: l.Desired, Applied: l.Applied}
	if l.LastKnownGood { // nothing has been built yet, so the proxy serves the contents of the state log
		s.Revision = admin.Revision{Desired: l.Proxy.Revision, Applied: l.Proxy.Revision}
		s.LastKnownGoodState = &admin.LastKnownGoodState{Revision: l.Proxy.Revision, Pushed: t.Logged.Pushed}
		s.Counts = admin.Counts{
			Hosts: t.Logged.Hosts, Routes: t.Logged.Routes, Upstreams: t.Logged.Upstreams, Peers: t.Logged.Peers,
			Certificates: t.Logged.Certificates,
		}
	}
	s.Ready = l.Ready
	s.LastKnownGood = l.LastKnownGood
	s.Error = text(l.Err)
	s.Rival = l.Rival
	s.TooLarge = l.TooLarge
	s.StateLog = admin.StateLog{Revision: t.LogRevision, SizeBytes: t.LogBytes, Error: text(l.LogErr)}
	s.Passes = l.Passes
	s.Pushes = l.Pushes
	s.Failures = l.Failures
	s.Reloads = make(map[string]uint64, len(l.Reloads))
	for reason, n := range l.Reloads {
		s.Reloads[string(reason)] = n
	}
	s.LastReload = lastReload(l.LastReload)
	s.Proxy = proxy(s.Proxy.Mode, t)
	s.Health, s.LossGuard = checks(t.Checks), guard(t.Guard)
	s.Problems = problems(l.Problems)
	if l.Result != nil {
		s.Counts = counts(l.Result.Model)
		s.Counts.Gateways, s.Counts.UnprogrammedGateways = gatewayapi.StatusesOf(l.Result.Report).CountGateways()
		s.Health.AllDown = allDown(l.Result.Checks)
	}
	return s
}

func checks(h healthcheck.Stats) admin.Health {
	return admin.Health{
		Up: h.Up, Down: h.Down, Unknown: h.Unknown, Running: h.Running, LateMs: h.Late.Milliseconds(),
		Succeeded: h.Succeeded, Failed: h.Failed, Void: h.Void, WentDown: h.WentDown, CameUp: h.CameUp,
	}
}

// upstreamsAllDown returns the IDs of the upstreams in which every endpoint (peer) is down, not counting draining endpoints.
func allDown(list sorted.List[*compose.Check]) []string {
	var ids []string
	for c := range list.All() {
		candidates, down := 0, 0
		for i := range c.Peers {
			if p := &c.Peers[i]; !p.Draining {
				candidates++
				if p.Down {
					down++
				}
			}
		}
		if candidates > 0 && down == candidates {
			ids = append(ids, string(c.Upstream))
		}
	}
	return ids
}

func guard(c lossguard.Condition) admin.LossGuard {
	out := admin.LossGuard{AgeSeconds: c.Age.Seconds(), MaxAgeSeconds: c.MaxAge.Seconds(), TooOld: c.TooOld, Holds: c.Holds}
	if !c.Since.IsZero() {
		out.Held = Held(c.Report)
	}
	return out
}

// Held converts a report of the loss guard for the status. The loss guard holds back deletions when many objects vanish at once.
func Held(r lossguard.Report) *admin.Held {
	return &admin.Held{
		Since: r.Since, Until: r.Until, Why: r.Why, Withheld: r.Withheld, Before: admin.Amount(r.Before), Now: admin.Amount(r.Now),
	}
}

func text(err error) string {
	if err == nil {
		return ""
	}
	return err.Error()
}

func lastReload(r reconcile.Reload) *admin.Reload {
	if r.Time.IsZero() {
		return nil
	}
	out := &admin.Reload{Time: r.Time, Error: text(r.Err)}
	for _, reason := range r.Reasons {
		out.Reasons = append(out.Reasons, string(reason))
	}
	return out
}

func proxy(mode string, t Reports) admin.Proxy {
	p := t.Loop.Proxy
	out := admin.Proxy{
		Mode: mode, Reachable: t.Loop.ProxyErr == nil && p.Boot != "", Error: text(t.Loop.ProxyErr), Restarts: t.Process.Restarts,
		MasterPID: p.MasterPID, NginxVersion: p.NginxVersion, LuaBuild: p.LuaBuild, Generation: p.Generation,
		DictCapacityBytes: p.Dict.Capacity, DictFreeBytes: p.Dict.Free, WorkerCrashes: p.WorkerCrashes, LastCrashMs: p.LastCrashMs,
	}
	if t.Process.Err != nil {
		out.Error = t.Process.Err.Error() // the process error is more specific than a connection error
	} else if t.MasterEnded && out.Reachable {
		out.Error = "headgate is starting a new one"
	}
	for _, w := range p.Workers {
		out.Workers = append(out.Workers, worker(w))
	}
	return out
}

func worker(w luapush.Worker) admin.Worker {
	return admin.Worker{
		PID: w.PID, Generation: w.Generation, Revision: w.Revision, SeenMs: w.SeenMs, Errors: w.Errors, FailingTasks: w.FailingTasks,
	}
}

func problems(list []problem.Problem) []admin.Problem {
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
		Field: p.Field, Reason: string(p.Reason), Message: p.Message, Warning: p.Warning,
	}
}

func counts(m *model.Model) admin.Counts {
	c := admin.Counts{Hosts: len(m.Hosts), Upstreams: m.Upstreams.Len(), Certificates: len(m.Certificates)}
	for _, h := range m.Hosts {
		c.Routes += len(h.Routes)
	}
	for u := range m.Upstreams.All() {
		c.Peers += len(u.Peers)
	}
	return c
}

// withCertificates returns existing plus the model's certificates. It skips entries marked Keep, which have no certificate data: their
// Secret is invalid, and the proxy keeps its previous certificate.
func withCertificates(own []admin.Certificate, m *model.Model) []admin.Certificate {
	out := slices.Grow(slices.Clip(own), len(m.Certificates))
	for _, c := range m.Certificates {
		if !c.Keep {
			out = append(out, admin.Certificate{ID: string(c.ID), NotAfter: c.NotAfter, NotBefore: c.NotBefore})
		}
	}
	return out
}

// BaseStatus returns the status fields that never change while the daemon runs.
func Base(version string, pid int, now time.Time) admin.Status {
	return admin.Status{Version: version, PID: pid, Started: now}
}
