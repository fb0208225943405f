package main

import (
	"context"
	"fmt"
	"io"
	"strings"
	"time"

	"headgate/bench/figure"
	"headgate/bench/stage"
	"headgate/test/kit/viplab"
)

// outageSummary is the JSON result for one kind of fault. For each repetition, it uses the longer of the IPv4 and the IPv6 outage.
type outageSummary struct {
	Failed int     `json:"failed"` // the failed connections in all repetitions
	Min    float64 `json:"min_ms"`
	Median float64 `json:"median_ms"`
	Max    float64 `json:"max_ms"`
}

func (r *eventResult) summary() outageSummary {
	var longerOutagesMs []float64
	outages := outageSummary{}
	for i := range r.ipv4 {
		longerOutagesMs = append(longerOutagesMs, figure.Milliseconds(max(r.ipv4[i].Outage, r.ipv6[i].Outage)))
		outages.Failed += r.ipv4[i].Failed + r.ipv6[i].Failed
	}
	s := figure.SpreadOf(longerOutagesMs).Rounded(1)
	outages.Min, outages.Median, outages.Max = s.Min, s.Median, s.Max
	return outages
}

func formatOutages(list []viplab.Damage) string {
	var values []float64
	for _, d := range list {
		values = append(values, figure.Milliseconds(d.Outage))
	}
	return formatSpread(values)
}

func formatSpread(values []float64) string {
	if len(values) == 0 {
		return "-"
	}
	s := figure.SpreadOf(values)
	return fmt.Sprintf("%.0f/%.0f/%.0f", s.Min, s.Median, s.Max)
}

// In the JSON, headgate's failovers by ARP are at the top level, and those of the other implementations are nested under their names.
func report(ctx context.Context, out io.Writer, opts options, measured *measurements) error {
	heading := figure.Heading{
		Command: stage.Command("bench-vip"), Machine: stage.Machine(),
		Versions: stage.Versions(ctx, []string{opts.headgate, "version"}, []string{"nginx", "-v"}, []string{"/usr/sbin/keepalived", "-v"}),
		Notes: []string{
			fmt.Sprintf("each event %d times (keepalived %d); a new connection each 1 ms by IPv4 and 2 ms by IPv6, 300 ms for each",
				opts.repeats, opts.keepalivedRepeats),
			"outage: from the first failure to the first success after the last one, min/median/max in ms; dual: " +
				"the longest time in which both hosts had the address",
			fmt.Sprintf("keepalived: advert_int %g, a script each second; its outages are looked at for %s and then count as they are",
				opts.advertInterval.Seconds(), maxObservation),
			fmt.Sprintf("bgp_all, bgp_owner: both hosts or the owner announce the VIP to a router (%s), with BFD at 50 ms × 3", opts.router),
			"kill_daemon: both hosts have the address of a keepalived that was killed until it is started again, here after 4 s",
		},
	}
	if err := heading.Write(out); err != nil {
		return err
	}
	var table figure.Table
	// The column "by" names the failover implementation, and "dual" is the time in which both hosts had the virtual IP (VIP). "not over"
	// counts the repetitions in which clients were still failing when the observation ended.
	table.Row("event", "by", "failed", "IPv4 ms", "IPv6 ms", "dual ms", "not over")
	jsonResult := map[string]any{}
	jsonResult["keepalived"] = map[string]outageSummary{}
	withARP := []*contenderResults{measured.headgate, measured.keepalived}
	for _, implementation := range append(withARP, measured.withBGP...) {
		if implementation == nil {
			continue
		}
		nested := map[string]outageSummary{}
		if implementation != measured.headgate {
			jsonResult[implementation.name] = nested
		}
		for _, outcome := range implementation.eventResults {
			outages := outcome.summary()
			switch {
			case outcome.key == baselineEvent:
			case implementation == measured.headgate:
				jsonResult[outcome.key] = outages
			default:
				nested[outcome.key] = outages
			}
			table.Row(outcome.key, implementation.name, fmt.Sprint(outages.Failed),
				formatOutages(outcome.ipv4), formatOutages(outcome.ipv6), formatSpread(milliseconds(outcome.splitBrain)),
				fmt.Sprint(outcome.unfinished))
		}
	}
	if err := table.Write(out); err != nil {
		return err
	}
	jsonResult["takeover_1000_ms"] = figure.SpreadOf(measured.takeovers).Rounded(1)
	jsonResult["takeover_1000_others_ms"] = figure.SpreadOf(measured.bystander.duringTakeover.longest).Rounded(1)
	jsonResult["takeover_1000_others_failed"] = measured.bystander.duringTakeover.failed + measured.bystander.duringFailback.failed
	jsonResult["cluster_start_ms"] = figure.SpreadOf(measured.starts).Rounded(1)
	jsonResult["planned_moves"] = measured.moves
	jsonResult["flows_survived"] = survivalRate(measured.headgate)
	jsonResult["false_failovers"] = measured.falseFailovers
	if _, err := io.WriteString(out, formatOtherResults(opts, measured)); err != nil {
		return err
	}
	if err := reportFaults(out, opts, measured.faults, jsonResult); err != nil {
		return err
	}
	if err := reportBusySite(out, opts.busy, measured.busy, jsonResult); err != nil {
		return err
	}
	if err := reportStaleness(out, measured.stale, jsonResult); err != nil {
		return err
	}
	if err := reportBGP(out, measured, jsonResult); err != nil {
		return err
	}
	if err := reportLimits(out, measured, jsonResult); err != nil {
		return err
	}
	return figure.Result(out, jsonResult)
}

func formatOtherResults(opts options, measured *measurements) string {
	var text strings.Builder
	fmt.Fprintf(&text, "\nopen connections that survived planned_stop   headgate %s, keepalived %s\n",
		formatSurvivors(measured.headgate), formatSurvivors(measured.keepalived))
	fmt.Fprintf(&text, "planned moves among 3 hosts                   %s\n", measured.moves)
	fmt.Fprintf(&text, "1,000 addresses taken over and announced      %s ms\n", formatSpread(measured.takeovers))
	fmt.Fprintf(&text, "  longest wait at another address of the host %s; as they go back: %s; before: %s\n",
		&measured.bystander.duringTakeover, &measured.bystander.duringFailback, &measured.bystander.beforeTakeover)
	fmt.Fprintf(&text, "3 hosts started at once, first owner          %s ms; moves after that: %d\n",
		formatSpread(measured.starts), measured.flaps)
	fmt.Fprintf(&text, "under %d CPU hogs for %s                       moves: %d; verdicts against living hosts: %d\n\n",
		opts.stress.hogs, opts.stress.duration, measured.falseFailovers, measured.falseDetections)
	return text.String()
}

func milliseconds(list []time.Duration) []float64 {
	var values []float64
	for _, d := range list {
		values = append(values, figure.Milliseconds(d))
	}
	return values
}

func survivalRate(s *contenderResults) float64 {
	if s == nil || s.survived.open == 0 {
		return 0
	}
	return figure.Round(float64(s.survived.alive)/float64(s.survived.open), 3)
}

func formatSurvivors(s *contenderResults) string {
	if s == nil {
		return "not measured"
	}
	return fmt.Sprintf("%d of %d", s.survived.alive, s.survived.open)
}
