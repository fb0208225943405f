// Command reach implements `make bench-reach`. It measures how fast a gateway host with default settings reacts when a Kubernetes node
// dies or blocks the pod network, and how that affects clients. It uses the simulated cluster of test/kit/cnilab.
// See docs/development/benchmarks.md.
package main

import (
	"context"
	"fmt"
	"io"
	"os"

	"headgate/bench/figure"
	"headgate/bench/stage"
)

type options struct {
	headgate string
	repeats  int // how often each failure is measured
}

func main() {
	opts := options{repeats: 5}
	if stage.Quick() {
		opts.repeats = 1
	}
	os.Exit(stage.Program{ //nolint:forbidigo // main exits
		Name: "bench-reach", CorePolicy: stage.ShareAllCores, Binaries: []stage.Binary{stage.Headgate(&opts.headgate)},
		Run: stage.MeasureAndReport(&opts, measure, report),
	}.Main())
}

func report(ctx context.Context, out io.Writer, opts options, results *measurements) error {
	heading := figure.Heading{
		Command: stage.Command("bench-reach"), Machine: stage.Machine(),
		Versions: stage.Versions(ctx, []string{opts.headgate, "version"}, []string{"nginx", "-v"}),
		Notes: []string{
			fmt.Sprintf("3 nodes with kube-proxy and flannel (VXLAN), one pod each; %d clients send up to %d requests a second; "+
				"each event %d times", clients, rate, opts.repeats),
			"seconds: from the event until `headgate reach` shows the new peers; it is asked every 0.2 s",
		},
	}
	if err := heading.Write(out); err != nil {
		return err
	}
	var table figure.Table
	table.Row("event", "seconds min", "median", "max", "requests", "failed", "slowest ms", "first failure")
	result := map[string]any{}
	for _, e := range results.events {
		const decimals = 1
		const maxQuantile = 1.0
		reaction := figure.SpreadOf(e.seconds).Rounded(decimals)
		slowest := figure.Milliseconds(e.traffic.Latency(maxQuantile))
		table.Row(e.name, fmt.Sprint(reaction.Min), fmt.Sprint(reaction.Median), fmt.Sprint(reaction.Max),
			fmt.Sprint(e.traffic.Requests), fmt.Sprint(e.traffic.Failed), fmt.Sprintf("%.0f", slowest), e.traffic.FirstFailure)
		result[e.key] = map[string]any{"seconds": reaction, "failed": e.traffic.Failed, "slowestMs": slowest}
	}
	table.Row()
	if err := table.Write(out); err != nil {
		return err
	}
	return figure.Result(out, result)
}
