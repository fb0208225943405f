// Command report implements `make bench-report`. It runs the benchmarks in plan.go on one machine and one commit.
// From their results, it generates docs/performance.md, its chart, two pages of docs/development, and the table in README.md.
//
// Each result is saved as soon as its benchmark ends, so an interrupted run can be resumed. The results of a complete run are
// committed as results.json. After a template has been edited, `make generate` regenerates the pages from that file.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"io/fs"
	"os"
	"os/exec"
	"os/signal"
	"slices"
	"strings"
	"syscall"
	"time"
)

//go:generate go run . -root ../.. -pages-only

// The paths are relative to the root of the repository.
const (
	workFolder    = "build/bench-report"
	publishedFile = "bench/report/results.json"
)

func main() {
	root := flag.String("root", ".", "the `folder` of the repository")
	pagesOnly := flag.Bool("pages-only", false, "measure nothing, and write the pages from "+publishedFile)
	skip := flag.String("skip", "", "`names` of benchmarks to leave out, separated by commas; the page says that they were not measured")
	keep := flag.String("keep", "", "`names` of benchmarks whose published results stay; the page says that they are older")
	only := flag.String("only", "", "`names` of benchmarks to measure afresh; all other published results stay, as with -keep")
	timeLimit := flag.Duration("for", time.Hour, "leave out the benchmarks that have not ended after this `time`")
	flag.Parse()

	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGINT, syscall.SIGTERM) //nolint:forbidigo // main makes the context
	err := os.Chdir(*root)
	if err == nil && !*pagesOnly {
		err = measureAndPublish(ctx, splitNames(*skip), splitNames(*keep), splitNames(*only), *timeLimit)
	}
	if err == nil {
		err = writePublishedPages()
	}
	stop()
	if err != nil {
		_, _ = fmt.Fprintln(os.Stderr, "bench-report:", err)
		os.Exit(1) //nolint:forbidigo // main exits
	}
}

func splitNames(list string) []string {
	return strings.FieldsFunc(list, func(r rune) bool { return r == ',' })
}

func measureAndPublish(ctx context.Context, skip, keep, only []string, timeLimit time.Duration) error {
	runOrigin, err := currentOrigin(ctx)
	if err != nil {
		return err
	}
	warnOfMissingPeers(os.Stdout)
	r := runner{folder: workFolder, origin: runOrigin, skip: skip, timeLimit: timeLimit, progress: os.Stdout}
	if len(only) > 0 {
		if keep, err = namesExcept(plan(), only); err != nil {
			return err
		}
		// A folder of its own leaves an interrupted full run as it is.
		r.folder = workFolder + "/only"
		if err := os.RemoveAll(r.folder); err != nil {
			return err
		}
	}
	if len(keep) > 0 {
		var published results
		if err := readJSON(publishedFile, &published); err != nil {
			return err
		}
		if r.kept, err = published.selectForReuse(keep, runOrigin); err != nil {
			return err
		}
	}
	all, err := r.runAll(ctx, plan())
	if err != nil {
		return err
	}
	return writeJSON(publishedFile, all)
}

func namesExcept(plan []benchmark, excepted []string) (names []string, err error) {
	for _, b := range plan {
		names = append(names, b.name)
	}
	for _, name := range excepted {
		if !slices.Contains(names, name) {
			return nil, fmt.Errorf("there is no benchmark %q; choose ONLY from %s", name, strings.Join(names, ", "))
		}
	}
	return slices.DeleteFunc(names, func(name string) bool { return slices.Contains(excepted, name) }), nil
}

// warnOfMissingPeers runs before the first benchmark, because the gaps in the pages would only show half an hour later.
func warnOfMissingPeers(w io.Writer) {
	for _, program := range []string{"traefik", "caddy"} {
		if _, err := exec.LookPath(program); err != nil {
			_, _ = fmt.Fprintf(w, "warning: %s is not on the PATH, so its figures will be missing; see docs/development/benchmarks.md\n", program)
		}
	}
}

func writePublishedPages() error {
	var all results
	err := readJSON(publishedFile, &all)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	return writePages(all)
}
