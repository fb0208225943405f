package main

import (
	"os"
	"regexp"
	"slices"
	"testing"
)

// A tier is the set of jobs that one make target runs. This test makes sure that no package's tests are left out of all tiers.
func TestEveryTestBelongsToATier(t *testing.T) {
	tree, err := findTestPackages(t.Context(), "../..")
	if err != nil {
		t.Fatal(err)
	}
	jobsOf := map[string][]job{}
	for _, tier := range plan(tree) {
		for _, stage := range tier.stages {
			for _, j := range stage.jobs {
				jobsOf[j.pkg] = append(jobsOf[j.pkg], j)
				if j.pkg != "" && !slices.Contains(tree.packages, j.pkg) { // A job without a package runs make.
					t.Errorf("the tier %s lists %s, which has no tests", tier.name, j.pkg)
				}
			}
		}
	}
	// A job covers its package if it has no -run filter, and if no skipped test is lost. That holds if the job skips only integration tests,
	// or if a job of the same package runs exactly the skipped tests. A job that skips nothing counts as that other job itself, because both
	// its run and its skip are "".
	runsOrdinaryTests := func(j job) bool {
		anotherRunsTheRest := slices.ContainsFunc(jobsOf[j.pkg], func(other job) bool { return other.run == j.skip })
		return j.run == "" && (j.skip == integrationTests || anotherRunsTheRest)
	}
	for _, pkg := range tree.packages {
		if !slices.ContainsFunc(jobsOf[pkg], runsOrdinaryTests) {
			t.Errorf("no tier runs the tests of %s: move it to test/e2e, test/integration or test/system", pkg)
		}
	}
	// This package has both ordinary tests and integration tests.
	if !slices.ContainsFunc(jobsOf["test/e2e/protection"], func(j job) bool { return j.run == integrationTests }) {
		t.Error("no tier runs the tests of test/e2e/protection whose names end in _Integration")
	}
}

func TestCIRunsEveryTierAndTheCheapChecksFirst(t *testing.T) {
	script, err := os.ReadFile("../../.ci/run")
	if err != nil {
		t.Fatal(err)
	}
	var called []string
	for _, call := range regexp.MustCompile(`(?m)^make (\S+)`).FindAllStringSubmatch(string(script), -1) {
		called = append(called, call[1])
	}
	if want := []string{"check-tree", "test"}; len(called) < len(want) || !slices.Equal(called[:len(want)], want) {
		t.Errorf(".ci/run calls %v, but must begin with %v", called, want)
	}
	for _, tier := range plan(testPackages{}) {
		// `make check` runs nothing that check-tree and test do not run. The extended tier has the tests that do not fit into CI.
		if tier.name != "check" && tier.name != "test-extended" && !slices.Contains(called, tier.name) {
			t.Errorf(".ci/run does not call make %s", tier.name)
		}
	}
}

// Packages with the same base name, such as config and vip/config, would produce test binaries of the same name. So they must be compiled
// in separate batches. Packages with the race detector need their own batch too, and a make job needs none.
func TestPackagesWithTheSameNameAreCompiledSeparately(t *testing.T) {
	jobs := slices.Concat(testJobs("config vip/config vip/arp"), raceJobs("vip/addr"), makeJobs("build"))
	var got [][]string
	for _, batch := range compileBatches(jobs) {
		var names []string
		for _, j := range batch {
			names = append(names, j.pkg)
		}
		got = append(got, names)
	}
	want := [][]string{{"config", "vip/arp"}, {"vip/config"}, {"vip/addr"}}
	if !slices.EqualFunc(got, want, slices.Equal) {
		t.Errorf("the batches are %v, want %v", got, want)
	}
}
