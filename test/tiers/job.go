package main

import (
	"cmp"
	"fmt"
	"os"
	"regexp"
	"strings"
)

// A job is the test runner's unit of work. It either runs the tests of one Go package, or calls make.
type job struct {
	pkg   string   // the folder, such as "test/e2e/policy"
	race  bool     // with the race detector
	run   string   // the pattern for go test -run
	skip  string   // the pattern for go test -skip
	flags []string // extra flags that the package's tests define
	// mustNotSkip makes every skipped test a failure in CI, even if the test is on the list of allowed skips.
	mustNotSkip bool

	makeArguments string // for a job that calls make; pkg is then empty
}

func (j job) String() string {
	switch {
	case j.makeArguments != "":
		return "make " + j.makeArguments
	case j.run == largestSiteTest: // the scale test with the largest configuration has its own job
		return j.pkg + " (largest site)"
	case j.race:
		return j.pkg + " (race)"
	}
	return j.pkg
}

var nonWordCharacters = regexp.MustCompile(`\W+`)

// fileName is the base name of the job's log and of its test binary, such as "test-cli-race".
func (j job) fileName() string {
	return strings.Trim(nonWordCharacters.ReplaceAllString(j.String(), "-"), "-")
}

// testFlags returns the arguments of the test binary. The tests are shuffled with the seed in HEADGATE_TEST_SEED, which defaults to 1.
// The value "random" becomes -test.shuffle=on, with which Go picks a seed.
func (j job) testFlags() []string {
	seed := cmp.Or(os.Getenv("HEADGATE_TEST_SEED"), "1")
	shuffle := strings.Replace(seed, "random", "on", 1)
	return append([]string{
		"-test.v=test2json", "-test.paniconexit0", "-test.timeout=30m", "-test.parallel=4",
		"-test.shuffle=" + shuffle, "-test.run=" + j.run, "-test.skip=" + j.skip,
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
		command += " TESTS=" + topLevelTest(test)
	}
	// HEADGATE_TEST_PROXY selects the nginx binary. It matters only for the jobs of `make test-proxy`, which test a particular nginx build.
	// mustNotSkip identifies those jobs, because no other job sets it.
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

func topLevelTest(test string) string {
	name, _, _ := strings.Cut(test, "/")
	return name
}
