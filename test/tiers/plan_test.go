package main

import (
	"os"
	"slices"
	"strings"
	"testing"
)

// A package counts if one job runs it whole, or if one job runs exactly the tests that another skips.
func TestEveryTestBelongsToATier(t *testing.T) {
	packages, err := packagesWithTests(t.Context(), "../..")
	if err != nil {
		t.Fatal(err)
	}
	jobsOf := map[string][]job{}
	for _, tier := range plan(packages) {
		for _, stage := range tier.stages {
			for _, j := range stage.jobs {
				jobsOf[j.pkg] = append(jobsOf[j.pkg], j)
				if j.pkg != "" && !slices.Contains(packages, j.pkg) {
					t.Errorf("plan.go lists %s, which has no tests", j.pkg)
				}
			}
		}
	}
	for _, pkg := range packages {
		runsWhole := func(j job) bool {
			return j.run == "" && (j.skip == "" || slices.ContainsFunc(jobsOf[pkg], func(other job) bool { return other.run == j.skip }))
		}
		if !slices.ContainsFunc(jobsOf[pkg], runsWhole) {
			t.Errorf("no tier runs all tests of %s: add it to a list in test/tiers/plan.go", pkg)
		}
	}
}

func TestCIRunsEveryTier(t *testing.T) {
	script, err := os.ReadFile("../../.ci/run")
	if err != nil {
		t.Fatal(err)
	}
	for _, tier := range plan(nil) {
		if !strings.Contains(string(script), "\nmake "+tier.name+"\n") {
			t.Errorf(".ci/run does not call make %s", tier.name)
		}
	}
}
