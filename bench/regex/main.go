// Command regex implements `make bench-regex`. It measures for how long one request can block an nginx worker with regular
// expressions. It uses patterns that are slow although they stay below PCRE's match limit. See docs/performance.md.
package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"

	"headgate/api/admin"
	"headgate/bench/cluster"
	"headgate/bench/edge"
	"headgate/bench/figure"
	"headgate/bench/load"
	"headgate/bench/stage"
)

const address = "127.0.0.1:8000"

// options holds the settings of a benchmark run.
type plan struct {
	headgate, nginx string // paths of the binaries
	repeats         int    // requests per case
}

// caseResult holds the HTTP status of one case, and for how long its requests blocked the worker.
type row struct {
	key    string
	status int
	holds  figure.Spread
}

func main() {
	p := plan{repeats: 15, nginx: os.Getenv("HEADGATE_TEST_PROXY")}
	if stage.Quick() {
		p.repeats = 3
	}
	os.Exit(stage.Program{ //nolint:forbidigo // main exits
		Name: "bench-regex", Division: stage.AllShared, Binaries: []stage.Binary{stage.Headgate(&p.headgate)}, Run: stage.Told(&p, measure, report),
	}.Main())
}

func measure(ctx context.Context, s *stage.Stage, p plan) ([]row, error) {
	ctx, cancel := context.WithCancel(ctx)
	var backends errgroup.Group
	defer func() { cancel(); _ = backends.Wait() }() // they report no errors
	if err := cluster.ServeBackends(ctx, &backends); err != nil {
		return nil, err
	}
	g, err := start(ctx, s, p)
	if err != nil {
		return nil, err
	}
	var rows []row
	for _, c := range cases() {
		r := row{key: c.key}
		holds := make([]float64, 1+p.repeats)
		for i := range holds {
			if r.status, holds[i], err = hold(ctx, g, "http://"+c.host()+c.path); err != nil {
				return nil, fmt.Errorf("%s: %w", c.key, err)
			}
		}
		r.holds = figure.SpreadOf(holds[1:]).Rounded(1) // Skip the first request, which compiles the patterns.
		rows = append(rows, r)
	}
	return rows, nil
}

func start(ctx context.Context, s *stage.Stage, p plan) (*edge.Gateway, error) {
	dir, err := s.Folder("manifests")
	if err != nil {
		return nil, err
	}
	if err := os.WriteFile(filepath.Join(dir, "site.yaml"), []byte(site()), 0o600); err != nil {
		return nil, fmt.Errorf("write the manifests: %w", err)
	}
	c := edge.Config{Name: "edge", Binary: p.headgate, Manifests: dir, HTTP: address, HTTPS: "127.0.0.1:8443", Workers: 1, Proxy: p.nginx}
	return edge.Start(ctx, s, c, func(status admin.Status) error {
		if len(status.Problems) > 0 || len(status.Degraded()) > 0 {
			return fmt.Errorf("the site is not served: %v %v", status.Problems, status.Degraded())
		}
		return nil
	})
}

// measureStall sends one request, and returns its status and the CPU time of the worker's longest event loop iteration.
// /v1/stalls makes the worker observe its event loop for 200 ms, and the request is sent 50 ms into that window.
func hold(ctx context.Context, g *edge.Gateway, url string) (status int, ms float64, err error) {
	var seen struct {
		MaxCPU float64 `json:"maxCpuMs"`
	}
	var watching errgroup.Group
	watching.Go(func() error { return g.Control(ctx, "/v1/stalls?ms=200", &seen) })
	client := load.Config{Address: address}.Client()
	defer client.CloseIdleConnections()
	early := stage.Wait(ctx, 50*time.Millisecond)
	a := load.Get(ctx, client, url)
	err = errors.Join(watching.Wait(), early, a.Err)
	return a.Status, seen.MaxCPU, err
}

func report(ctx context.Context, out io.Writer, p plan, rows []row) error {
	heading := figure.Heading{
		Command: stage.Command("bench-regex"), Machine: stage.Machine(),
		Versions: stage.Versions(ctx, []string{p.headgate, "version"}, []string{cmp.Or(p.nginx, "nginx"), "-v"}),
		Notes:    []string{fmt.Sprintf("CPU time of the longest turn of the worker's event loop, %d requests each; budget 20 ms", p.repeats)},
	}
	var table figure.Table
	table.Row("case", "status", "ms min", "median", "max")
	result, longest := map[string]float64{}, 0.0
	for _, r := range rows {
		table.Row(strings.ReplaceAll(r.key, "_", " "), fmt.Sprint(r.status), fmt.Sprint(r.holds.Min), fmt.Sprint(r.holds.Median), fmt.Sprint(r.holds.Max))
		result[r.key+"_ms"], longest = r.holds.Max, max(longest, r.holds.Max)
	}
	result["regex_hold_ms"] = longest
	table.Row()
	return errors.Join(heading.Write(out), table.Write(out), figure.Result(out, result))
}
