// Command commands implements `make bench-commands`. It measures the CPU time of the commands and of the API's routes on sites of growing
// size, and prints the growth. See docs/development/benchmarks.md.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"os/exec"
	"regexp"
	"slices"
	"strings"
	"time"

	"headgate/bench/figure"
	"headgate/bench/stage"
)

const (
	// linearBudget is the most that ten times the routes may multiply the CPU time by.
	linearBudget = 12
	// A short operation is repeated until it has used sampleTime or run maxSamples times, and the median counts.
	sampleTime = 300 * time.Millisecond
	maxSamples = 9
)

type options struct {
	headgate, testcluster string
	routes                int // of the largest site; the other two have a tenth and a hundredth
	only                  *regexp.Regexp
}

func (o options) sizes() []int { return []int{o.routes / 100, o.routes / 10, o.routes} }

// row holds the CPU times of one operation on one shape of site, from the smallest site to the largest.
type row struct {
	Name   string    `json:"name"`
	Sizes  []int     `json:"sizes"`
	CPUMs  []float64 `json:"cpu_ms"`
	Budget float64   `json:"budget"` // for the growth from one size to the next
}

type results struct {
	only *regexp.Regexp
	rows []*row
}

func main() {
	opts := options{routes: 20_000, only: regexp.MustCompile("")}
	if stage.Quick() {
		opts.routes = 2000
	}
	os.Exit(stage.Program{ //nolint:forbidigo // main exits
		Name: "bench-commands", CorePolicy: stage.ShareAllCores,
		Binaries: []stage.Binary{stage.Headgate(&opts.headgate), stage.Testcluster(&opts.testcluster)},
		Flags: func(flags *flag.FlagSet) {
			flags.IntVar(&opts.routes, "routes", opts.routes, "routes of the largest site")
			flags.Func("only", "measure only the rows whose names match this `regex`", func(text string) (err error) {
				opts.only, err = regexp.Compile(text)
				return err
			})
		},
		Run: stage.MeasureAndReport(&opts, measure, report),
	}.Main())
}

func measure(ctx context.Context, s *stage.Stage, opts options) (*results, error) {
	r := &results{only: opts.only}
	for _, part := range []func(context.Context, *stage.Stage, options, *results) error{measureFiles, measureSites, measureSmallChanges} {
		if err := part(ctx, s, opts, r); err != nil {
			return nil, err
		}
	}
	if len(r.rows) == 0 {
		return nil, errors.New("no row matches -only")
	}
	return r, nil
}

func (r *results) wants(name string) bool { return r.only.MatchString(name) }

// sample adds the CPU time of operation to the row with this name, unless -only excludes it.
func (r *results) sample(name string, size int, budget float64, operation func() (time.Duration, error)) error {
	if !r.wants(name) {
		return nil
	}
	var times []time.Duration
	for total := time.Duration(0); total < sampleTime && len(times) < maxSamples; {
		spent, err := operation()
		if err != nil {
			return fmt.Errorf("%s, at a size of %d: %w", name, size, err)
		}
		times = append(times, spent)
		total += spent
	}
	at := slices.IndexFunc(r.rows, func(other *row) bool { return other.Name == name })
	if at < 0 {
		at = len(r.rows)
		r.rows = append(r.rows, &row{Name: name, Budget: budget})
	}
	r.rows[at].Sizes = append(r.rows[at].Sizes, size)
	r.rows[at].CPUMs = append(r.rows[at].CPUMs, figure.Milliseconds(figure.Percentile(times, 0.5)))
	return nil
}

// runCommand runs headgate in dir, and returns the CPU time of the process and its children. A line that ends in findings may exit with 1.
func runCommand(ctx context.Context, binary, dir, line string) (time.Duration, error) {
	line, mayExitWith1 := strings.CutSuffix(line, findings)
	cmd := exec.CommandContext(ctx, binary, strings.Fields(line)...)
	cmd.Dir = dir
	output, err := cmd.CombinedOutput()
	if err != nil && (!mayExitWith1 || cmd.ProcessState.ExitCode() != 1) {
		return 0, fmt.Errorf("headgate %s: %w: %.500s", line, err, output)
	}
	return cmd.ProcessState.UserTime() + cmd.ProcessState.SystemTime(), nil
}

// findings marks a command whose exit code 1 only says that it has found something in its input.
const findings = " || true"

// nameOf returns the words of a command line before its first flag.
func nameOf(line string) string {
	name, _, _ := strings.Cut(strings.TrimSuffix(line, findings), " --")
	return name
}

// The growth of a very short operation is noise, so each time counts as at least a millisecond.
func (r *row) growth() (worst float64) {
	for i := 1; i < len(r.CPUMs); i++ {
		worst = max(worst, max(r.CPUMs[i], 1)/max(r.CPUMs[i-1], 1))
	}
	return figure.Round(worst, 1)
}

func report(ctx context.Context, out io.Writer, opts options, r *results) error {
	heading := figure.Heading{
		Command: stage.Command("bench-commands"), Machine: stage.Machine(), Versions: stage.Versions(ctx, []string{opts.headgate, "version"}),
		Notes: []string{
			"the CPU time of the command and the daemon together, without nginx's workers; the median if it is short",
			"growth: the larger factor from one size to the next",
		},
	}
	if err := heading.Write(out); err != nil {
		return err
	}
	var table figure.Table
	table.Row("shape/operation", "sizes", "CPU ms", "growth", "budget")
	for _, row := range r.rows {
		budget := fmt.Sprint(row.Budget)
		if row.growth() > row.Budget {
			budget += " MISSED"
		}
		table.Row(row.Name, fmt.Sprint(row.Sizes), fmt.Sprintf("%.1f", row.CPUMs), fmt.Sprint(row.growth()), budget)
	}
	if err := table.Write(out); err != nil {
		return err
	}
	return figure.Result(out, r.rows)
}
