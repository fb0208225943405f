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
	"headgate/cmd/headgate/text/terminal"
	"headgate/internal/health"
)

// Status prints the output of `headgate status` for one edge host, starting with the conditions that need attention.
//
// A "revision" numbers the routing state that the daemon pushes to nginx, and a "generation" identifies an nginx configuration. The
// "grade" is the health rating by which the hosts decide who owns a virtual IP.
func Status(w io.Writer, s admin.Status) error {
	p := &statusPage{Page: terminal.Page{LabelWidth: 13, ControlReplacement: ' '}, now: s.Time}
	p.printSummary(s)
	p.printSource(s)
	p.printClusters(s)
	p.printRevision(s)
	p.printProxy(s)
	p.printProcess("vip", s.VIPProcess)
	p.printProcess("stream", s.StreamProcess)
	p.printGroup(s.Group)
	p.printHealthChecks(s.HealthChecks)
	p.printResources(s)
	p.printActivity(s)
	printFailures(&p.Page, s.FailedRequests)
	for i, line := range s.IgnoredIngresses {
		p.AddLine(labelIfFirst(i, "ignored"), "%s", line) // only the first line gets the label
	}
	p.printProblems(s.Problems)
	return p.Print(w)
}

// statusPage builds the status output. It shows times relative to now, which is the time at which the status was taken.
type statusPage struct {
	// Page lays out two columns, and replaces control characters. Its AddLine takes the label for the left column, and then a format and its
	// arguments. An empty label continues the previous entry.
	terminal.Page
	now time.Time
}

func (p *statusPage) ago(t time.Time) string {
	if t.IsZero() {
		return "never"
	}
	return p.now.Sub(t).Round(time.Second).String() + " ago"
}

// forDuration returns the time since t as a suffix such as " for 5m0s", or "" if t is unknown.
func (p *statusPage) forDuration(t time.Time) string {
	if t.IsZero() {
		return ""
	}
	return " for " + p.now.Sub(t).Round(time.Second).String()
}

// formatState returns every state except "ok" in capitals, so that it stands out.
func formatState(state health.State) string {
	return ifElse(state == health.OK, string(state), strings.ToUpper(string(state)))
}

func (p *statusPage) printSummary(s admin.Status) {
	conditions := s.AllConditions()
	p.AddLine("headgate", "%s", formatState(conditions.State()))
	for _, c := range conditions.Abridged() { // at most ten of each kind
		p.AddLine("", "- %s", admin.OneLine(c.Message))
		p.AddLine("", "  %s (%s) → %s", c.Code, c.Severity, c.Remedy)
	}
	if s.Grade.Grade != "" { // The inner Grade is the rating, such as "impaired". Daemons of older releases report none.
		p.AddLine("grade", "%s", s.Grade)
	}
	p.AddLine("daemon", "%s, PID %d, started %s", s.Version, s.PID, p.ago(s.Started))
}

// printSource prints where the Kubernetes objects come from, such as an API server or files, and whether that source works.
func (p *statusPage) printSource(s admin.Status) {
	p.AddLine("source", "%s %s: %s, %s%s", s.Source.Kind, s.Source.Detail,
		ifElse(s.Source.Synced, "synced", "NOT SYNCED"), ifElse(s.Source.Healthy, "healthy", "UNHEALTHY"), p.forDuration(s.Source.Since))
	if others := s.Source.OtherAPIServers; len(others) > 0 {
		p.AddLine("", "API server %s; if it fails: %s", s.Source.APIServer, strings.Join(others, ", "))
	}
	if c := s.ConfigMap; c != nil {
		p.AddLine("configmap", "%s changes %s", c.Name, ifElse(len(c.Settings) > 0, strings.Join(c.Settings, ", "), "nothing"))
	}
}

// ifElse is the conditional operator (?:) for strings.
func ifElse(condition bool, ifTrue, ifFalse string) string { //nolint:revive // flag-parameter: the boolean is the value to convert
	if condition {
		return ifTrue
	}
	return ifFalse
}

func (p *statusPage) printRevision(s admin.Status) {
	p.AddLine("revision", "desired %d, applied %d", s.Revision.Desired, s.Revision.Applied)
	// LastKnownGood means that the daemon has not read the Kubernetes objects yet, so nginx still serves an earlier routing state. The
	// daemon then takes the counts from the "state log", its copy of that state on disk. If the copy has another revision, they stay empty.
	if s.LastKnownGood && s.Counts == (admin.Counts{}) {
		p.AddLine("serves", "the state in the proxy; it cannot be counted, because the state log has another revision")
	} else {
		p.AddLine("serves", "%d hosts, %d routes, %d upstreams, %d endpoints, %d certificates",
			s.Counts.Hostnames, s.Counts.Routes, s.Counts.Upstreams, s.Counts.Endpoints, s.Counts.Certificates)
	}
	if lastGood := s.LastKnownGoodState; lastGood != nil {
		age := ""
		if !lastGood.Pushed.IsZero() {
			age = ", pushed " + p.ago(lastGood.Pushed)
		}
		p.AddLine("", "the last known good state, revision %d%s", lastGood.Revision, age)
	}
	if len(s.Certificates) > 0 {
		first := s.Certificates[0] // the list is sorted by expiry
		p.AddLine("", "first to expire: %s on %s", first.ID, first.NotAfter.UTC().Format(time.DateOnly))
	}
	if c := s.Counts; c.Gateways > 0 {
		p.AddLine("gateways", "%d of %d programmed; `headgate gateways` lists them", c.Gateways-c.UnprogrammedGateways, c.Gateways)
	}
}

func (p *statusPage) printProxy(s admin.Status) {
	proxy := s.Proxy
	// Mode is "managed" if the daemon starts nginx, and otherwise "external".
	if !proxy.Reachable {
		p.AddLine("proxy", "%s, DOES NOT ANSWER", proxy.Mode)
		return
	}
	p.AddLine("proxy", "%s, nginx %s, master PID %d, generation %s",
		proxy.Mode, proxy.NginxVersion, proxy.MasterPID, shortenHash(proxy.Generation))
	if proxy.DictCapacityBytes > 0 { // the shared memory that holds the routing state
		used := proxy.DictCapacityBytes - proxy.DictFreeBytes
		p.AddLine("", "state memory %s of %s used", formatBytes(used), formatBytes(proxy.DictCapacityBytes))
	}
	// LastCrashMs, and SeenMs below, are ages in milliseconds: the time since the last crash, and since a worker's last report.
	if proxy.WorkerCrashes > 0 {
		p.AddLine("", "worker crashes: %d, the last %s ago",
			proxy.WorkerCrashes, (time.Duration(proxy.LastCrashMs) * time.Millisecond).Round(time.Second))
	}
	for _, w := range proxy.Workers {
		p.AddLine("  worker", "PID %d: revision %d, generation %s, seen %s ago", w.PID, w.Revision, shortenHash(w.Generation),
			(time.Duration(w.SeenMs) * time.Millisecond).String())
		for _, e := range w.Errors {
			p.AddLine("", "ERROR %s", admin.OneLine(e))
		}
	}
}

// printProcess prints the version and PID of another headgate process. process is nil if this host does not need that process.
func (p *statusPage) printProcess(label string, process *admin.Process) {
	switch {
	case process == nil: // print nothing
	case process.Error != "":
		p.AddLine(label, "DOES NOT ANSWER")
	default:
		p.AddLine(label, "%s, PID %d", cmp.Or(process.Version, "an older release"), process.PID)
	}
}

// printGroup prints whether this host differs from the other edge hosts, if it knows any. The details of a difference are printed with
// the conditions in the summary.
func (p *statusPage) printGroup(g admin.Group) {
	// Compared is the number of hosts whose state was compared with this host's. ErrorsByHost lists the hosts with which replication fails.
	if g.Compared == 0 && len(g.Replication.ErrorsByHost) == 0 {
		return
	}
	p.AddLine("group", "compared with %d other host%s: %s",
		g.Compared, ifElse(g.Compared == 1, "", "s"), ifElse(len(g.Differences) == 0, "no difference", "THEY DIFFER"))
}

func formatBytes(n int64) string {
	if n < 1<<20 {
		return fmt.Sprintf("%.1f KiB", float64(n)/(1<<10))
	}
	return fmt.Sprintf("%.1f MiB", float64(n)/(1<<20))
}

func shortenHash(hash string) string {
	const maxLength = 12
	if len(hash) > maxLength {
		return hash[:maxLength]
	}
	return hash
}

// printHealthChecks prints the totals of the active health checks of endpoints, if there are any.
func (p *statusPage) printHealthChecks(h admin.Health) {
	if h.Up+h.Down+h.Unknown == 0 {
		return
	}
	p.AddLine("checks", "%d endpoints up, %d down, %d not yet known", h.Up, h.Down, h.Unknown)
	if len(h.AllDown) > 0 {
		p.AddLine("", "%d upstreams have only endpoints that are down, such as %s; those still get requests", len(h.AllDown), h.AllDown[0])
	}
}

func (p *statusPage) printActivity(s admin.Status) {
	// In a sync run (a "pass"), the daemon builds the routing state. In a push, it sends the changes to nginx.
	p.AddLine("sync runs", "%d (%d failed), %d pushes", s.Passes, s.Failures, s.Pushes)
	var reloads []string
	for _, reason := range slices.Sorted(maps.Keys(s.Reloads)) {
		reloads = append(reloads, fmt.Sprintf("%s %d", reason, s.Reloads[reason]))
	}
	if len(reloads) == 0 {
		reloads = []string{"none"}
	}
	p.AddLine("reloads", "%s", strings.Join(reloads, ", "))
	if r := s.LastReload; r != nil {
		p.AddLine("", "last %s for %s", p.ago(r.Time), strings.Join(r.Reasons, ", "))
		if r.Error != "" {
			p.AddLine("", "it FAILED: %s", admin.OneLine(r.Error))
		}
	}
	p.AddLine("state log", "revision %d, %s, %s",
		s.StateLog.Revision, formatBytes(s.StateLog.SizeBytes), ifElse(s.StateLog.Error == "", "healthy", "FAILING"))
}

func (p *statusPage) printProblems(problems []admin.Problem) {
	if len(problems) == 0 {
		p.AddLine("problems", "none")
		return
	}
	p.AddLine("problems", "%d", len(problems))
	for _, problem := range problems {
		p.AddLine("", "%s", problem.Line())
	}
}
