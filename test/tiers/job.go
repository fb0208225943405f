package main

import (
	"cmp"
	"fmt"
	"os"
	"regexp"
	"strings"
)

// A job runs the tests of one package, or calls make.
type job struct {
	pkg   string   // the folder, such as "test/e2e/policy"
	race  bool     // with the race detector
	run   string   // as -run of go test
	skip  string   // as -skip of go test
	flags []string // the package's own flags
	// mustNotSkip makes every skip a failure in CI, even one that allowedSkips matches.
	mustNotSkip bool

	makeArguments string // set instead of pkg
}

func (j job) String() string {
	switch {
	case j.makeArguments != "":
		return "make " + j.makeArguments
	case j.run == largestSite:
		return j.pkg + " (largest site)"
	case j.race:
		return j.pkg + " (race)"
	}
	return j.pkg
}

var unfitForFileName = regexp.MustCompile(`\W+`)

// fileName is the base name of the job's log and of its test binary, such as "test-cli-race".
func (j job) fileName() string {
	return strings.Trim(unfitForFileName.ReplaceAllString(j.String(), "-"), "-")
}

// testFlags returns the arguments of the test binary. The order of the tests follows the seed of test/kit/seed.
func (j job) testFlags() []string {
	order := strings.Replace(cmp.Or(os.Getenv("HEADGATE_TEST_SEED"), "1"), "random", "on", 1)
	return append([]string{
		"-test.v=test2json", "-test.paniconexit0", "-test.timeout=30m", "-test.parallel=4",
		"-test.shuffle=" + order, "-test.run=" + j.run, "-test.skip=" + j.skip,
	}, j.flags...)
}

// rerunCommand returns the shell command that runs one test again, or the whole job if test is "". It names the top-level test,
// because a subtest often builds on those before it.
func (j job) rerunCommand(test string) string {
	if j.makeArguments != "" {
		return j.String()
	}
	command := "make test-package PACKAGE=" + j.pkg
	if test != "" {
		command += " TESTS=" + topLevel(test)
	}
	if proxy := os.Getenv("HEADGATE_TEST_PROXY"); proxy != "" && j.mustNotSkip {
		command = "HEADGATE_TEST_PROXY=" + proxy + " " + command
	}
	if j.race {
		command += " RACE=1"
	}
	if len(j.flags) > 0 {
		command += fmt.Sprintf(" FLAGS='%s'", strings.Join(j.flags, " "))
	}
	return command
}

func topLevel(test string) string {
	name, _, _ := strings.Cut(test, "/")
	return name
}
