// Command controlplane implements `make bench-control-plane`. It compares two load balancers for the Kubernetes API: a pair of
// headgate hosts, and a pair with keepalived and HAProxy. Both are in front of the same three API servers. The benchmark kills
// machines, and measures the effect on clients. See docs/further-measurements.md.
package main

import (
	"context"
	"fmt"
	"io"
	"os"
	"testing"

	"headgate/bench/figure"
	"headgate/bench/stage"
	"headgate/test/kit/kubelab"
)

type plan struct {
	headgate string // path of the binary
	servers  int    // number of API servers
	rounds   int    // how often a load balancer and an API server are killed
}

func main() {
	p := plan{servers: 3, rounds: 3}
	if stage.Quick() {
		p = plan{servers: 2, rounds: 1}
	}
	os.Exit(stage.Program{ //nolint:forbidigo // main exits
		Name: "bench-control-plane", Division: stage.AllShared, Binaries: []stage.Binary{stage.Headgate(&p.headgate)},
		Prepare: func(ctx context.Context) error { return kubelab.Download(ctx, kubelab.Newest) },
		Run:     stage.Told(&p, measure, report),
	}.Main())
}

func measure(ctx context.Context, _ *stage.Stage, p plan) (pairs []*pair, err error) {
	err = stage.Within(ctx, func(t testing.TB) { pairs = runEvents(t, p) }) //nolint:contextcheck // the lab takes its context from the test
	return pairs, err
}

func report(ctx context.Context, out io.Writer, p plan, pairs []*pair) error {
	heading := figure.Heading{
		Command: stage.Command("bench-control-plane"), Machine: stage.Machine(),
		Versions: stage.Versions(ctx, []string{p.headgate, "version"}, []string{"keepalived", "-v"}, []string{"haproxy", "-v"},
			[]string{kubelab.Program(kubelab.Newest, "kube-apiserver"), "--version"}),
		Notes: []string{
			fmt.Sprintf("%d API servers; HAProxy checks /readyz as often as headgate, and retries a connection on another server", p.servers),
			fmt.Sprintf("left after: until the last request was sent that failed or took over %s", kubelab.SlowRequest),
		},
	}
	if err := heading.Write(out); err != nil {
		return err
	}
	var table figure.Table
	// budget is the target that headgate should meet.
	row := func(title, budget string, cell func(result) string) {
		table.Row(title, cell(pairs[0].result), cell(pairs[1].result), budget)
	}
	table.Row("event", pairs[0].name, pairs[1].name, "budget")
	row("an edge host dies: watches that survive", "all", func(r result) string { return fmt.Sprint(r.WatchesSurvived, " of ", p.rounds) })
	row("rolling restart: failed requests", "0", func(r result) string { return fmt.Sprint(r.RestartFailed, " of ", r.RestartRequests) })
	row("a server dies: left after, s (min/median/max)", "3", func(r result) string {
		spread := figure.SpreadOf(r.LeftSeconds)
		return fmt.Sprintf("%.2f/%.2f/%.2f", spread.Min, spread.Median, spread.Max)
	})
	row("a server dies: failed requests", "", func(r result) string { return fmt.Sprint(r.DeathFailed) })
	row("power cut of all machines: ready after, s", "returns", func(r result) string { return fmt.Sprint(r.PowerCutSeconds) })
	if err := table.Write(out); err != nil {
		return err
	}
	return figure.Result(out, map[string]result{pairs[0].name: pairs[0].result, pairs[1].name: pairs[1].result})
}
