// Command tiers runs one tier of the tests. It is behind `make test`, `make test-integration` and `make test-system`.
//
// plan.go says what each tier runs, and in which order. Each job gets a log file in build/logs. The last lines of a failed run name
// the test, the assertion, the log file and the command that reruns the test.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"time"

	"headgate/test/kit/needs"
)

func main() {
	only := flag.String("only", "", "a regular expression; run only the build and the jobs whose names match it")
	flag.Parse()
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	err := runTier(ctx, flag.Arg(0), *only)
	stop()
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}

// runTier expects the root of the repository as the current folder.
func runTier(ctx context.Context, name, only string) error {
	started := time.Now()
	wanted, err := regexp.Compile(only)
	if err != nil {
		return fmt.Errorf("ONLY: %w", err)
	}
	root, err := os.Getwd()
	if err != nil {
		return err
	}
	packages, err := packagesWithTests(ctx, root)
	if err != nil {
		return err
	}
	tiers := plan(packages)
	index := slices.IndexFunc(tiers, func(t tier) bool { return t.name == name })
	if index < 0 {
		return fmt.Errorf("there is no tier %q: name test, test-integration or test-system", name)
	}

	r := &runner{root: root, logs: filepath.Join("build", "logs", name), cache: binaryCache(root), out: os.Stdout, skipsFail: needs.InCI()}
	var results []result
	for _, s := range tiers[index].stages {
		if !s.essential {
			s.jobs = slices.DeleteFunc(s.jobs, func(j job) bool { return !wanted.MatchString(j.String()) })
		}
		ofStage, err := r.runStage(ctx, s)
		if err != nil {
			return err
		}
		results = append(results, ofStage...)
		if s.essential && slices.ContainsFunc(ofStage, result.failed) {
			break
		}
	}
	report(os.Stdout, results, time.Since(started))
	if slices.ContainsFunc(results, result.failed) {
		return errors.New("make " + name + " failed")
	}
	return nil
}

// packagesWithTests returns their folders, relative to root.
func packagesWithTests(ctx context.Context, root string) ([]string, error) {
	list := exec.CommandContext(ctx, "go", "list", "-e", "-f", "{{if or .TestGoFiles .XTestGoFiles}}{{.ImportPath}}{{end}}", "./...")
	list.Dir = root
	list.Stderr = os.Stderr
	out, err := list.Output()
	if err != nil {
		return nil, fmt.Errorf("list the packages: %w", err)
	}
	var folders []string
	for importPath := range strings.FieldsSeq(string(out)) {
		folders = append(folders, strings.TrimPrefix(importPath, "headgate/"))
	}
	return folders, nil
}
