package text

import (
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"
	"time"

	"headgate/api/admin"
	"headgate/api/vipclient"
	"headgate/cmd/headgate/text/terminal"
	"headgate/gateway/failure"
	"headgate/internal/health"
	"headgate/internal/units"
	"headgate/ops/overview"
)

// maxCausesPerCode keeps a thousand failing Services from hiding that another host is down.
const maxCausesPerCode = 10

// Status prints what needs attention on an edge host, and what it serves. Internals appear only if they have a fault.
func Status(w io.Writer, s admin.Status) error { return (&statusPage{}).write(w, s) }

// VerboseStatus is Status with all internals.
func VerboseStatus(w io.Writer, s admin.Status) error {
	return (&statusPage{verbose: true}).write(w, s)
}

func (p *statusPage) write(w io.Writer, s admin.Status) error {
	p.Page, p.now = terminal.Page{LabelWidth: 13, ControlReplacement: ' '}, s.Time
	conditions := s.AllConditions()
	causes := overview.Causes(s, conditions)
	p.AddLine("headgate", "%s", formatHeadline(conditions.State(), causes))
	p.printCauses(causes)
	printFailures(&p.Page, slices.DeleteFunc(slices.Clone(s.FailedRequests), func(f failure.Summary) bool {
		return !p.verbose && (f.Class == failure.Routine || isListedAsCause(f, conditions, s.Problems))
	}))
	for i, line := range s.Unserved {
		p.AddLine(labelIfFirst(i, "not served"), "%s", line)
	}
	for i, line := range s.IgnoredIngresses {
		p.AddLine(labelIfFirst(i, "ignored"), "%s", line)
	}
	if s.Grade.Grade != "" && (p.verbose || s.Grade.Grade.Level() > 0) {
		p.AddLine("grade", "%s", s.Grade)
	}
	if p.verbose {
		p.AddLine("daemon", "%s, PID %d, started %s", s.Version, s.PID, p.ago(s.Started))
	}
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
	p.AddLine("in objects", "%s", countErrorsAndWarnings(s))
	return p.Print(w)
}

func countErrorsAndWarnings(s admin.Status) string {
	warnings := overview.CountWarnings(s)
	return units.FormatCount(len(s.Problems)-warnings, "error") + ", " + units.FormatCount(warnings, "warning")
}

func isListedAsCause(f failure.Summary, conditions health.List, problems []admin.Problem) bool {
	isItsCondition := func(c health.Condition) bool { return c.FailureReason == string(f.Reason) && c.Subject == f.Host }
	isItsProblem := func(p admin.Problem) bool {
		return !p.Warning && p.Kind == f.Kind && p.Namespace+"/"+p.Name == f.Object
	}
	return slices.ContainsFunc(conditions, isItsCondition) || f.Reason == failure.RouteClosed && slices.ContainsFunc(problems, isItsProblem)
}

// Times are relative to now, the time at which the status was taken.
type statusPage struct {
	// Page lays out two columns, and replaces control characters. An empty label continues the previous entry.
	terminal.Page
	now     time.Time
	verbose bool
}

func (p *statusPage) ago(t time.Time) string {
	if t.IsZero() {
		return "never"
	}
	return p.now.Sub(t).Round(time.Second).String() + " ago"
}

func (p *statusPage) forDuration(t time.Time) string {
	if t.IsZero() {
		return ""
	}
	return " for " + p.now.Sub(t).Round(time.Second).String()
}

// The state covers only the host, so it can be "ok" while objects have errors. It remains the first word, for scripts that look for it.
func formatHeadline(state health.State, causes []overview.Attention) string {
	errorCount := 0
	for _, c := range causes {
		if c.Severity == overview.Critical {
			errorCount++
		}
	}
	if state == health.OK && errorCount > 0 {
		return fmt.Sprintf("%s, but the objects have %s", state, units.FormatCount(errorCount, "error"))
	}
	return formatState(state)
}

// formatState returns every state except "ok" in capitals, so that it stands out.
func formatState(state health.State) string {
	return ifElse(state == health.OK, string(state), strings.ToUpper(string(state)))
}

func (p *statusPage) printCauses(causes []overview.Attention) {
	counts := map[health.Code]int{}
	omitted := 0
	for _, c := range causes {
		if counts[c.Code]++; c.Code != "" && counts[c.Code] > maxCausesPerCode && !p.verbose {
			omitted++
			continue
		}
		p.ContinueEntry("- %s", c.Sentence)
		for _, effect := range c.Effects {
			p.ContinueEntry("  effect: %s", effect)
		}
		p.ContinueEntry("  %s (%s) → %s", c.Cause, c.Severity.Label(), c.Remedy)
	}
	if omitted > 0 {
		p.ContinueEntry("- and %d more of these kinds; add --verbose to see them", omitted)
	}
}

func (p *statusPage) printSource(s admin.Status) {
	p.AddLine("source", "%s %s: %s, %s%s", s.Source.Kind, s.Source.Detail,
		ifElse(s.Source.Synced, "synced", "NOT SYNCED"), ifElse(s.Source.Healthy, "healthy", "UNHEALTHY"), p.forDuration(s.Source.Since))
	if others := s.Source.OtherAPIServers; len(others) > 0 {
		p.ContinueEntry("API server %s; fallbacks: %s", s.Source.APIServer, strings.Join(others, ", "))
	}
	if c := s.ConfigMap; c != nil {
		p.AddLine("configmap", "%s changes %s", c.Name, ifElse(len(c.Settings) > 0, strings.Join(c.Settings, ", "), "nothing"))
	}
}

func ifElse(condition bool, ifTrue, ifFalse string) string { //nolint:revive // flag-parameter: the boolean is the value to convert
	if condition {
		return ifTrue
	}
	return ifFalse
}

func (p *statusPage) printRevision(s admin.Status) {
	if p.verbose || s.LastKnownGood || s.Revision.Desired != s.Revision.Applied {
		p.AddLine("revision", "desired %d, applied %d", s.Revision.Desired, s.Revision.Applied)
	}
	// While LastKnownGood is set, the daemon takes the counts from the state log. If the log has another revision, they stay empty.
	if s.LastKnownGood && s.Counts == (admin.Counts{}) {
		p.AddLine("serves", "the state that the proxy already has; counts are not available, because the state log has a different revision")
	} else {
		c := s.Counts
		p.AddLine("serves", "%s, %s, %s, %s, %s", units.FormatCount(c.Hostnames, "hostname"), units.FormatCount(c.Routes, "route"),
			units.FormatCount(c.Upstreams, "Service port"), units.FormatCount(c.Endpoints, "endpoint"),
			units.FormatCount(c.Certificates, "certificate"))
	}
	if lastGood := s.LastKnownGoodState; lastGood != nil {
		age := ""
		if !lastGood.Pushed.IsZero() {
			age = ", pushed " + p.ago(lastGood.Pushed)
		}
		p.ContinueEntry("the last good state, revision %d%s", lastGood.Revision, age)
	}
	if p.verbose && len(s.Certificates) > 0 {
		first := s.Certificates[0] // the list is sorted by expiry
		p.ContinueEntry("first to expire: %s on %s", first.ID, first.NotAfter.UTC().Format(time.DateOnly))
	}
	if c := s.Counts; c.Gateways > 0 {
		p.AddLine("gateways", "%d of %d programmed; `headgate gateways` lists them", c.Gateways-c.UnprogrammedGateways, c.Gateways)
	}
}

func (p *statusPage) printProxy(s admin.Status) {
	proxy := s.Proxy
	if !proxy.Reachable {
		p.AddLine("proxy", "%s, DOES NOT ANSWER", proxy.Mode)
		return
	}
	if !p.verbose && !slices.ContainsFunc(proxy.Workers, func(w admin.Worker) bool { return len(w.Errors) > 0 }) {
		return
	}
	p.AddLine("proxy", "%s, nginx %s, master PID %d, generation %s",
		proxy.Mode, proxy.NginxVersion, proxy.MasterPID, shortenHash(proxy.Generation))
	if proxy.DictCapacityBytes > 0 {
		used := proxy.DictCapacityBytes - proxy.DictFreeBytes
		p.ContinueEntry("state memory %s of %s used", formatBytes(used), formatBytes(proxy.DictCapacityBytes))
	}
	if proxy.WorkerCrashes > 0 {
		p.ContinueEntry("worker crashes: %d, the last %s ago",
			proxy.WorkerCrashes, (time.Duration(proxy.LastCrashMs) * time.Millisecond).Round(time.Second))
	}
	for _, w := range proxy.Workers {
		p.AddLine("  worker", "PID %d: revision %d, generation %s, seen %s ago", w.PID, w.Revision, shortenHash(w.Generation),
			(time.Duration(w.SeenMs) * time.Millisecond).String())
		for _, e := range w.Errors {
			p.ContinueEntry("ERROR %s", admin.OneLine(e))
		}
	}
}

func (p *statusPage) printProcess(label string, process *admin.Process) {
	switch {
	case process == nil:
	case process.Error != "":
		p.AddLine(label, "DOES NOT ANSWER")
	case p.verbose:
		p.AddLine(label, "%s, PID %d", process.Version, process.PID)
	}
	if process != nil && len(process.KeptVIPs) > 0 {
		p.AddLine("standby", "%s", vipclient.DescribeKeptVIPs(process.KeptVIPs))
	}
}

func (p *statusPage) printGroup(g admin.Group) {
	if g.Compared == 0 && len(g.Replication.ErrorsByHost) == 0 {
		return
	}
	p.AddLine("group", "compared with %s: %s",
		units.FormatCount(g.Compared, "other host"), ifElse(len(g.Differences) == 0, "no difference", "THEY DIFFER"))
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

func (p *statusPage) printHealthChecks(h admin.Health) {
	if h.Down > 0 || p.verbose && h.Up+h.Unknown > 0 {
		p.AddLine("health checks", "%s up, %d down, %d not yet known", units.FormatCount(h.Up, "endpoint"), h.Down, h.Unknown)
	}
	if len(h.AllDown) > 0 {
		p.ContinueEntry("if all endpoints of a Service port are down, they still get requests")
	}
}

func (p *statusPage) printActivity(s admin.Status) {
	if p.verbose || s.Error != "" {
		p.AddLine("sync runs", "%d (%d failed), %d %s", s.Passes, s.Failures, s.Pushes, ifElse(s.Pushes == 1, "push", "pushes"))
	}
	if p.verbose || s.LastReload != nil && s.LastReload.Error != "" {
		p.printReloads(s)
	}
	if p.verbose || s.StateLog.Error != "" {
		p.AddLine("state log", "revision %d, %s, %s",
			s.StateLog.Revision, formatBytes(s.StateLog.SizeBytes), ifElse(s.StateLog.Error == "", "healthy", "FAILING"))
	}
}

func (p *statusPage) printReloads(s admin.Status) {
	var reloads []string
	for _, reason := range slices.Sorted(maps.Keys(s.Reloads)) {
		reloads = append(reloads, fmt.Sprintf("%s %d", reason, s.Reloads[reason]))
	}
	if len(reloads) == 0 {
		reloads = []string{"none"}
	}
	p.AddLine("reloads", "%s", strings.Join(reloads, ", "))
	if r := s.LastReload; r != nil {
		p.ContinueEntry("last %s for %s", p.ago(r.Time), strings.Join(r.Reasons, ", "))
		if r.Error != "" {
			p.ContinueEntry("it FAILED: %s", admin.OneLine(r.Error))
		}
	}
}
