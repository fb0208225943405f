package text

import (
	"cmp"
	"fmt"
	"io"
	"slices"
	"strings"
	"text/tabwriter"
	"time"

	"headgate/api/admin"
	"headgate/cmd/headgate/text/terminal"
	"headgate/internal/health"
	"headgate/internal/units"
	"headgate/ops/overview"
	"headgate/ops/services"
	"headgate/sync/telemetry/traffic"
	"headgate/vip/speaker"
)

// TopView holds the display options of `headgate top`, a live overview of traffic and health. The zero value has no size limit and
// lists the busiest routes.
type TopView struct {
	// Width and Height are the size of the terminal in characters. Zero means unlimited.
	Width, Height int
	Failing       bool
	// Services is passed here because overview.Overview does not contain the TCP and UDP services.
	Services []services.Service
}

// sparkWidth leaves room for a label and a value in 80 columns.
const sparkWidth = 45

func (v TopView) Top(w io.Writer, o overview.Overview) error {
	var page strings.Builder
	table := tabwriter.NewWriter(&page, 0, 0, columnGap, ' ', 0)
	fmt.Fprintf(table, "%s  %s  revision %d: %s, %s, %s\n\n", o.Host, o.Time.Format(time.TimeOnly), o.Revision,
		units.FormatCount(o.Counts.Hostnames, "hostname"), units.FormatCount(o.Counts.Routes, "route"),
		units.FormatCount(o.Counts.Endpoints, "endpoint"))
	v.printAttentionItems(table, o)
	v.printQueues(table, o.Queues)
	v.printResources(table, o.Resources)
	shownTraffic := o.Traffic
	title := ""
	var uncountedHosts []string
	if g := o.GroupTraffic; g != nil {
		shownTraffic = g.Traffic
		title = admin.OneLine(cmp.Or(g.Only, "GROUP"))
		for _, h := range g.Hosts {
			if h.Unavailable != "" && g.Only == "" {
				uncountedHosts = append(uncountedHosts, admin.OneLine(h.Name))
			}
		}
	}
	printTrafficSummary(table, shownTraffic, title)
	v.printHostsAndVIPs(table, o)
	v.printServices(table)
	v.printFailures(table, shownTraffic.Failures)
	v.printRoutes(table, shownTraffic, o.Queues, uncountedHosts)
	_ = table.Flush() // writing to a strings.Builder cannot fail
	return terminal.PrintUnwrapped(w, v.Fit(page.String()))
}

func (v TopView) Fit(page string) string {
	var fitted strings.Builder
	for i, line := range slices.Collect(strings.Lines(page)) {
		if v.Height > 0 && i >= v.Height {
			break
		}
		runes := []rune(strings.TrimRight(line, " \n"))
		if v.Width > 0 && len(runes) > v.Width {
			runes = append(runes[:v.Width-1], '…')
		}
		fitted.WriteString(string(runes) + "\n")
	}
	return fitted.String()
}

// A section gets a tenth of the terminal's height, so that the routes at the bottom stay on the screen.
func (v TopView) limitRows(n int) int {
	if v.Height == 0 {
		return n
	}
	return min(n, max(1, v.Height/10))
}

func (v TopView) printAttentionItems(w io.Writer, o overview.Overview) {
	if len(o.Attention) == 0 {
		fmt.Fprintln(w, o.Verdict.Text+".")
	}
	shown := v.limitRows(len(o.Attention))
	for _, a := range o.Attention[:shown] {
		sentences := strings.Join(append([]string{a.Sentence}, a.Effects...), "; ")
		fmt.Fprintf(w, "%s\t%s\n\t%s → %s\n", a.Severity.Label(), sentences, cmp.Or(a.Cause, string(a.Code)), a.Remedy)
	}
	if n := len(o.Attention) - shown + o.MoreAttention; n > 0 {
		fmt.Fprintf(w, "and %d more: headgate status\n", n)
	}
}

func (v TopView) printQueues(w io.Writer, queues []traffic.Queue) {
	shown := v.limitRows(len(queues))
	for _, q := range queues[:shown] {
		fmt.Fprintf(w, "queue\t%s waiting for %s → headgate top --clients --route %s\n", units.FormatCount(q.Queued, "request"),
			admin.OneLine(string(q.Upstream)), admin.OneLine(q.Upstream.Service()))
	}
	if n := len(queues) - shown; n > 0 {
		fmt.Fprintf(w, "and %d more: headgate backends\n", n)
	}
}

func printTrafficSummary(w io.Writer, t traffic.Traffic, title string) {
	if t.Unavailable != "" {
		fmt.Fprintf(w, "\nNo traffic statistics: %s\n", admin.OneLine(t.Unavailable))
		return
	}
	fmt.Fprintf(w, "\n%s\tNOW\tLAST HOUR\tPEAK\n", title)
	row := func(label string, now float64, hour []*float64, format func(float64) string) {
		line, peak := sparkline(hour)
		fmt.Fprintf(w, "%s\t%s\t%s\t%s\n", label, format(now), line, format(max(now, peak)))
	}
	row("req/s", t.Now.Rate, t.Hour.Rate, formatRate)
	row("5xx", t.Now.ErrorShare, t.Hour.ErrorShare, formatPercent)
	row("p99", t.Now.P99Ms, t.Hour.P99Ms, formatLatency)
}

// A nil value was not measured, and a column without any measurement shows a dot.
func sparkline(values []*float64) (line string, peak float64) {
	columns := slices.Repeat([]float64{-1}, sparkWidth) // -1 marks a column without a measurement
	for i, value := range values {
		if value != nil {
			column := i * sparkWidth / len(values)
			columns[column] = max(columns[column], *value)
			peak = max(peak, *value)
		}
	}
	bars := []rune("▁▂▃▄▅▆▇█")
	drawn := slices.Repeat([]rune{'·'}, sparkWidth)
	for i, value := range columns {
		if value >= 0 {
			fractionOfPeak := value / cmp.Or(peak, 1)
			nearestBar := int(fractionOfPeak*float64(len(bars)-1) + 0.5)
			drawn[i] = bars[nearestBar]
		}
	}
	return string(drawn), peak
}

func formatRate(rate float64) string {
	if rate < 10 {
		return fmt.Sprintf("%.2f", rate)
	}
	return fmt.Sprintf("%.0f", rate)
}

func formatPercent(share float64) string {
	if share > 0 && share < 0.001 {
		return "<0.1%"
	}
	return fmt.Sprintf("%.1f%%", 100*share)
}

// Latencies come from a histogram, so only the bound is known for the first bucket (up to 5 ms) and the last (over 10 minutes).
func formatLatency(ms float64) string {
	switch {
	case ms == 0:
		return "-"
	case ms <= 5:
		return "<5ms"
	case ms < 1000:
		return fmt.Sprintf("%.0fms", ms)
	case ms < 10000:
		return fmt.Sprintf("%.1fs", ms/1000)
	case ms < 600_000:
		return fmt.Sprintf("%.0fs", ms/1000)
	}
	return ">600s"
}

func (v TopView) printHostsAndVIPs(w io.Writer, o overview.Overview) {
	forDuration := func(since time.Time) string {
		if since.IsZero() {
			return ""
		}
		return " for " + max(0, o.Time.Sub(since)).Round(time.Second).String()
	}
	fmt.Fprintln(w)
	for _, h := range o.Hosts {
		reason := h.Reason
		const bestLevel = 0
		rating := h.Grade.Grade
		if h.State == health.Degraded && rating.Level() > bestLevel {
			reason = "grade " + h.Grade.String()
		}
		state := formatState(h.State) + ifElse(reason != "", ": "+reason, "") + ifElse(h.Drain.Text != "", "; "+h.Drain.Text, "")
		fmt.Fprintf(w, "host\t%s\t%s%s\n", admin.OneLine(h.Name), formatHostRate(o.GroupTraffic, h.Name), admin.OneLine(state))
	}
	shown := v.limitRows(len(o.VIPs))
	for _, vip := range o.VIPs[:shown] {
		owner := ifElse(vip.Owner != "", "at "+vip.Owner, "NO OWNER")
		fmt.Fprintf(w, "VIP\t%s\t%s\n", admin.OneLine(vip.Name), admin.OneLine(owner+forDuration(vip.Since)+formatVIPDetails(vip)))
	}
	if n := len(o.VIPs) - shown + o.MoreVIPs; n > 0 {
		fmt.Fprintf(w, "and %d more: headgate vip status\n", n)
	}
}

func formatVIPDetails(vip overview.VIP) string {
	var addresses, parts []string
	for _, entry := range vip.Addresses {
		if address := speaker.IPOf(entry).String(); address != vip.Name {
			addresses = append(addresses, address)
		}
	}
	for _, names := range [][]string{addresses, vip.UsedBy} {
		if len(names) > 0 {
			parts = append(parts, names[0]+andMore(len(names)-1))
		}
	}
	return ifElse(len(parts) > 0, ": "+strings.Join(parts, ", "), "")
}

func formatHostRate(g *traffic.GroupTraffic, host string) string {
	if g == nil {
		return ""
	}
	for _, h := range g.Hosts {
		if h.Name == host && h.Unavailable == "" {
			return formatRate(h.Now.Rate) + " req/s, "
		}
	}
	return "not counted, "
}

func (v TopView) printServices(w io.Writer) {
	const maxServices = 10
	isHidden := func(s services.Service) bool { return v.Failing && s.State == services.Serving }
	list := slices.DeleteFunc(slices.Clone(v.Services), isHidden)
	if len(list) == 0 {
		return
	}
	openConnections := func(s services.Service) uint64 {
		if s.Traffic == nil {
			return 0
		}
		return s.Traffic.Active
	}
	slices.SortStableFunc(list, func(a, b services.Service) int { return cmp.Compare(openConnections(b), openConnections(a)) })
	shown := min(maxServices, v.limitRows(len(list)))
	fmt.Fprintln(w)
	_ = Services(w, services.List{Services: list[:shown]}) // w writes to a strings.Builder, which cannot fail
	if n := len(list) - shown; n > 0 {
		fmt.Fprintf(w, "and %d more: headgate services\n", n)
	}
}

func (v TopView) printRoutes(w io.Writer, t traffic.Traffic, queues []traffic.Queue, uncountedHosts []string) {
	routes := t.Busiest
	if v.Failing {
		routes = t.Failing
	}
	if len(routes) == 0 {
		if t.Unavailable == "" {
			caveat := ifElse(len(uncountedHosts) == 0, "", ", but those of "+strings.Join(uncountedHosts, ", ")+" are not counted")
			requests := ifElse(len(queues) > 0, "finished requests", "requests")
			fmt.Fprintf(w, "\nNo %s in the last half minute%s.\n", ifElse(v.Failing, "errors", requests), caveat)
		}
		return
	}
	fmt.Fprintln(w, "\nREQ/S\t5XX\t4XX\tP50\tP99\tHOSTNAME\tSERVICE\tOBJECT")
	for _, r := range routes {
		fmt.Fprintf(w, "%s\t%s\t%s\t%s\t%s\t%s\t%s\t%s\n", formatRate(r.Rate), formatPercent(r.ErrorShare), formatPercent(r.ClientErrorShare),
			formatLatency(r.P50Ms), formatLatency(r.P99Ms), admin.OneLine(cmp.Or(r.Host, "*")),
			admin.OneLine(ifElse(r.Service != "", r.Service+":"+r.Port, "-")), admin.OneLine(cmp.Or(r.Object, "(no route)")))
	}
}
