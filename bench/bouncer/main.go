// Command bouncer is `make bench-bouncer`: what the example plugin crowdsec.lua costs with 100,000 bans. It measures the CPU time of a
// request beside a route without a policy, the memory, and the longest stall of the worker during a download.
// See docs/further-measurements.md.
package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"

	"headgate/bench/figure"
	"headgate/bench/stage"
)

// plan is how much is measured.
type plan struct {
	headgate, plugin string
	// pairs is the number of times that both routes are loaded, and downloads how often all bans are downloaded.
	pairs, downloads int
}

func main() {
	p := plan{pairs: 7, downloads: 5}
	if stage.Quick() {
		p = plan{pairs: 3, downloads: 2}
	}
	plugin := stage.Binary{Flag: "plugin", Default: "examples/plugins/crowdsec.lua", Usage: "the `file` of the bouncer", Path: &p.plugin}
	os.Exit(stage.Program{ //nolint:forbidigo // main exits
		Name: "bench-bouncer", Division: stage.AllShared, Binaries: []stage.Binary{stage.Headgate(&p.headgate), plugin},
		Run: stage.Told(&p, measure, report),
	}.Main())
}

func report(ctx context.Context, out io.Writer, p plan, f *figures) error {
	heading := figure.Heading{
		Command: stage.Command("bench-bouncer"), Machine: stage.Machine(),
		Versions: stage.Versions(ctx, []string{p.headgate, "version"}, []string{"nginx", "-v"}),
		Notes:    []string{fmt.Sprintf("%d bans, one worker, %d pairs of loads, %d downloads", bans, p.pairs, p.downloads)},
	}
	var table figure.Table
	table.Row("figure", "min", "median", "max")
	result := map[string]figure.Spread{}
	for _, row := range []struct {
		key, title string
		values     []float64
	}{
		{"request_ratio", "CPU time of a request, a route without a policy = 1", f.ratios},
		{"stall_ms", "longest stall of the worker during a download, ms", f.stallsMs},
		{"download_cpu_ms", "CPU time of a download, ms", f.downloadsMs},
		{"shared_mib", "growth of shared memory, MiB", f.sharedMiB},
		{"worker_mib", "growth of the worker's own memory, MiB", f.workerMiB},
	} {
		s := figure.SpreadOf(row.values).Rounded(2)
		table.Row(row.title, fmt.Sprint(s.Min), fmt.Sprint(s.Median), fmt.Sprint(s.Max))
		result[row.key] = s
	}
	table.Row()
	return errors.Join(heading.Write(out), table.Write(out), figure.Result(out, result))
}
