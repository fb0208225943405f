package text

import (
	"cmp"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"
	"time"

	"headgate/api/admin"
	"headgate/internal/health"
)

// Status prints the output of `headgate status` for one edge host, starting with the conditions that need attention.
//
// A "revision" numbers the routing state that the daemon pushes to nginx, and a "generation" identifies an nginx configuration. The
// "grade" is the health rating by which the hosts decide who owns a virtual IP.
func Status(w io.Writer, s admin.Status) error {
	t := &statusPage{page{labelWidth: 13, control: ' '}, s.Time}
	t.summary(s)
	t.source(s)
	t.clusters(s)
	t.revision(s)
	t.proxy(s)
	t.process("vip", s.VIPProcess)
	t.process("stream", s.StreamProcess)
	t.group(s.Group)
	t.health(s.Health)
	t.resources(s)
	t.activity(s)
	t.failures(s.FailedRequests)
	for i, line := range s.IgnoredIngresses {
		t.line(onlyFirst(i, "ignored"), "%s", line)
	}
	t.problems(s.Problems)
	return t.write(w)
}

// statusPage builds the status output. It shows times relative to now, which is the time at which the status was taken.
type statusPage struct {
	page
	now time.Time
}

func (p *statusPage) ago(t time.Time) string {
	if t.IsZero() {
		return "never"
	}
	return p.now.Sub(t).Round(time.Second).String() + " ago"
}

// forDuration returns the time since t as a suffix such as " for 5m0s", or "" if t is unknown.
func (p *statusPage) since(t time.Time) string {
	if t.IsZero() {
		return ""
	}
	return " for " + p.now.Sub(t).Round(time.Second).String()
}

// formatState returns every state except "ok" in capitals, so that it stands out.
func stateWord(state health.State) string {
	return choose(state == health.OK, string(state), strings.ToUpper(string(state)))
}

func (p *statusPage) summary(s admin.Status) {
	conditions := s.AllConditions()
	p.line("headgate", "%s", stateWord(conditions.State()))
	for _, c := range conditions.Abridged() {
		p.line("", "- %s", admin.OneLine(c.Message))
		p.line("", "  %s (%s) → %s", c.Code, c.Severity, c.Remedy)
	}
	if s.Grade.Grade != "" { // daemons of older releases report no grade
		p.line("grade", "%s", s.Grade)
	}
	p.line("daemon", "%s, PID %d, started %s", s.Version, s.PID, p.ago(s.Started))
}

// printSource prints where the Kubernetes objects come from, such as an API server or files, and whether that source works.
func (p *statusPage) source(s admin.Status) {
	p.line("source", "%s %s: %s, %s%s", s.Source.Kind, s.Source.Detail,
		choose(s.Source.Synced, "synced", "NOT SYNCED"), choose(s.Source.Healthy, "healthy", "UNHEALTHY"), p.since(s.Source.Since))
	if others := s.Source.OtherAPIServers; len(others) > 0 {
		p.line("", "API server %s; if it fails: %s", s.Source.APIServer, strings.Join(others, ", "))
	}
	if c := s.ConfigMap; c != nil {
		p.line("configmap", "%s changes %s", c.Name, choose(len(c.Settings) > 0, strings.Join(c.Settings, ", "), "nothing"))
	}
}

// ifElse is the conditional operator (?:) for strings.
func choose(yes bool, ifSo, ifNot string) string { //nolint:revive // flag-parameter: the boolean is the value to convert
	if yes {
		return ifSo
	}
	return ifNot
}

func (p *statusPage) revision(s admin.Status) {
	p.line("revision", "desired %d, applied %d", s.Revision.Desired, s.Revision.Applied)
	if s.LastKnownGood && s.Counts == (admin.Counts{}) {
		p.line("serves", "the state in the proxy; it cannot be counted, because the state log has another revision")
	} else {
		p.line("serves", "%d hosts, %d routes, %d upstreams, %d endpoints, %d certificates",
			s.Counts.Hosts, s.Counts.Routes, s.Counts.Upstreams, s.Counts.Peers, s.Counts.Certificates)
	}
	if l := s.LastKnownGoodState; l != nil {
		age := ""
		if !l.Pushed.IsZero() {
			age = ", pushed " + p.ago(l.Pushed)
		}
		p.line("", "the last known good state, revision %d%s", l.Revision, age)
	}
	if len(s.Certificates) > 0 {
		first := s.Certificates[0]
		p.line("", "first to expire: %s on %s", first.ID, first.NotAfter.UTC().Format(time.DateOnly))
	}
	if c := s.Counts; c.Gateways > 0 {
		p.line("gateways", "%d of %d programmed; `headgate gateways` lists them", c.Gateways-c.UnprogrammedGateways, c.Gateways)
	}
}

func (p *statusPage) proxy(s admin.Status) {
	x := s.Proxy
	if !x.Reachable {
		p.line("proxy", "%s, DOES NOT ANSWER", x.Mode)
		return
	}
	p.line("proxy", "%s, nginx %s, master PID %d, generation %s", x.Mode, x.NginxVersion, x.MasterPID, short(x.Generation))
	if x.DictCapacityBytes > 0 {
		used := x.DictCapacityBytes - x.DictFreeBytes
		p.line("", "state memory %s of %s used", size(used), size(x.DictCapacityBytes))
	}
	if x.WorkerCrashes > 0 {
		p.line("", "worker crashes: %d, the last %s ago", x.WorkerCrashes, (time.Duration(x.LastCrashMs) * time.Millisecond).Round(time.Second))
	}
	for _, w := range x.Workers {
		p.line("  worker", "PID %d: revision %d, generation %s, seen %s ago", w.PID, w.Revision, short(w.Generation),
			(time.Duration(w.SeenMs) * time.Millisecond).String())
		for _, e := range w.Errors {
			p.line("", "ERROR %s", admin.OneLine(e))
		}
	}
}

// printProcess prints the version and PID of another headgate process. process is nil if this host does not need that process.
func (p *statusPage) process(label string, x *admin.Process) {
	switch {
	case x == nil:
	case x.Error != "":
		p.line(label, "DOES NOT ANSWER")
	default:
		p.line(label, "%s, PID %d", cmp.Or(x.Version, "an older release"), x.PID)
	}
}

// printGroup prints whether this host differs from the other edge hosts, if it knows any. The details of a difference are printed with
// the conditions in the summary.
func (p *statusPage) group(g admin.Group) {
	if g.Compared+len(g.Replication.Behind) == 0 {
		return
	}
	p.line("group", "compared with %d other host%s: %s", g.Compared, choose(g.Compared == 1, "", "s"), choose(len(g.Differences) == 0, "no difference", "THEY DIFFER"))
}

func size(n int64) string {
	if n < 1<<20 {
		return fmt.Sprintf("%.1f KiB", float64(n)/(1<<10))
	}
	return fmt.Sprintf("%.1f MiB", float64(n)/(1<<20))
}

func short(hash string) string {
	const enough = 12
	if len(hash) > enough {
		return hash[:enough]
	}
	return hash
}

// printHealthChecks prints the totals of the active health checks of endpoints, if there are any.
func (p *statusPage) health(h admin.Health) {
	if h.Up+h.Down+h.Unknown == 0 {
		return
	}
	p.line("checks", "%d endpoints up, %d down, %d not yet known", h.Up, h.Down, h.Unknown)
	if len(h.AllDown) > 0 {
		p.line("", "%d upstreams have only endpoints that are down, such as %s; those still get requests", len(h.AllDown), h.AllDown[0])
	}
}

func (p *statusPage) activity(s admin.Status) {
	p.line("sync runs", "%d (%d failed), %d pushes", s.Passes, s.Failures, s.Pushes)
	var reloads []string
	for _, reason := range slices.Sorted(maps.Keys(s.Reloads)) {
		reloads = append(reloads, fmt.Sprintf("%s %d", reason, s.Reloads[reason]))
	}
	if len(reloads) == 0 {
		reloads = []string{"none"}
	}
	p.line("reloads", "%s", strings.Join(reloads, ", "))
	if r := s.LastReload; r != nil {
		p.line("", "last %s for %s", p.ago(r.Time), strings.Join(r.Reasons, ", "))
		if r.Error != "" {
			p.line("", "it FAILED: %s", admin.OneLine(r.Error))
		}
	}
	p.line("state log", "revision %d, %s, %s", s.StateLog.Revision, size(s.StateLog.SizeBytes), choose(s.StateLog.Error == "", "healthy", "FAILING"))
}

func (p *statusPage) problems(problems []admin.Problem) {
	if len(problems) == 0 {
		p.line("problems", "none")
		return
	}
	p.line("problems", "%d", len(problems))
	for _, problem := range problems {
		p.line("", "%s", problem.Line())
	}
}
