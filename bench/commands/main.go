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
	"strings"
	"time"

	"headgate/bench/figure"
	"headgate/bench/stage"
)

type options struct {
	headgate, testcluster string
	routes                int // of the largest site; the other two have a tenth and a hundredth
	only                  *regexp.Regexp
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
	r := &results{only: opts.only, progress: os.Stderr}
	for _, part := range []func(context.Context, *stage.Stage, options, *results) error{measureFiles, measureSites, measureSmallChanges} {
		if err := errors.Join(part(ctx, s, opts, r), ctx.Err()); err != nil {
			r.errs = append(r.errs, err)
		}
		if ctx.Err() != nil {
			break
		}
	}
	if len(r.rows)+len(r.errs) == 0 {
		return nil, errors.New("no row matches -only")
	}
	return r, nil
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

// report also prints the rows of a run that has failed or was interrupted.
func report(ctx context.Context, out io.Writer, opts options, r *results) error {
	heading := figure.Heading{
		Command: stage.Command("bench-commands"), Machine: stage.Machine(), Versions: stage.Versions(ctx, []string{opts.headgate, "version"}),
		Notes: []string{
			"the CPU time of the command and the daemon together, without nginx's workers; the least of several runs if it is short",
			"growth: the larger factor from one size to the next",
		},
	}
	if err := heading.Write(out); err != nil {
		return err
	}
	if err := r.writeTable(out); err != nil {
		return err
	}
	return errors.Join(figure.Result(out, r.rows), errors.Join(r.errs...))
}
