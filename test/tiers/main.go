// Command tiers runs one tier of the test suite. Each tier is a make target, such as `make check`, `make test` or
// `make test-system`. A tier is a sequence of stages, and a stage is a group of jobs, such as the tests of one package.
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
	"os/signal"
	"path/filepath"
	"regexp"
	"slices"
	"syscall"
	"time"

	"headgate/test/kit/needs"
)

func main() {
	only := flag.String("only", "", "a regular expression; run only the build and the jobs whose names match it")
	listUnits := flag.Bool("list-units", false, "print the packages with unit tests that need no root, and run nothing")
	flag.Parse()
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	var err error
	if *listUnits {
		err = printUnitTestPackages(ctx)
	} else {
		err = runTier(ctx, flag.Arg(0), *only)
	}
	stop()
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}

func printUnitTestPackages(ctx context.Context) error {
	packages, err := findTestPackages(ctx, ".")
	if err != nil {
		return err
	}
	for _, folder := range packages.unitTestPackages() {
		fmt.Println("./" + folder)
	}
	return nil
}

// runTier runs the named tier and prints a summary. The regular expression in only selects the jobs. The current folder must be the
// repository root.
func runTier(ctx context.Context, name, only string) error {
	started := time.Now()
	jobFilter, err := regexp.Compile(only)
	if err != nil {
		return fmt.Errorf("ONLY: %w", err)
	}
	root, err := os.Getwd()
	if err != nil {
		return err
	}
	packages, err := findTestPackages(ctx, root)
	if err != nil {
		return err
	}
	tiers := plan(packages)
	index := slices.IndexFunc(tiers, func(t tier) bool { return t.name == name })
	if index < 0 {
		return fmt.Errorf("there is no tier %q: test/tiers/plan.go lists them", name)
	}

	r := &runner{root: root, logs: filepath.Join("build", "logs", name), cache: binaryCache(root), out: os.Stdout, skipsFail: needs.InCI()}
	var results []result
	for _, s := range tiers[index].stages {
		// An essential stage, such as the build, is needed by the later stages. It is never filtered, and its failure ends the run.
		if !s.essential {
			s.jobs = slices.DeleteFunc(s.jobs, func(j job) bool { return !jobFilter.MatchString(j.String()) })
		}
		stageResults, err := r.runStage(ctx, s)
		if err != nil {
			return err
		}
		results = append(results, stageResults...)
		if s.essential && slices.ContainsFunc(stageResults, result.failed) {
			break
		}
	}
	report(os.Stdout, results, time.Since(started), cpuOfChildren())
	if slices.ContainsFunc(results, result.failed) {
		return errors.New("make " + name + " failed")
	}
	return nil
}

// cpuOfChildren returns the CPU time of all commands that this run has waited for, including the compiler and the linker.
func cpuOfChildren() time.Duration {
	var usage syscall.Rusage
	_ = syscall.Getrusage(syscall.RUSAGE_CHILDREN, &usage) // it fails only for invalid arguments
	return time.Duration(usage.Utime.Nano() + usage.Stime.Nano())
}
