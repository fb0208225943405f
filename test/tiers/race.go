package main

import (
	"regexp"
	"slices"
	"strings"
)

// computeOnlyPackages matches the packages whose unit tests only compute, and so gain nothing from the race detector.
var computeOnlyPackages = regexp.MustCompile(`^(gateway/.*|migrate/.*|cmd/headgate/(cli|reference|text.*)|ops/(diff|gateways)|config.*|` +
	`internal/(shell|sorted|spelling|textfile|units)|` +
	`vip/(election|speaker)|bench/(churn|cpu|figure|planning|propagation|report)|lua|web)$`)

// tooSlowForRaceDetector returns, by package, the tests that simulate hours or try many random inputs. The race detector would make them
// ten times slower, and the other tests of their packages cover the same goroutines.
func tooSlowForRaceDetector() map[string]string {
	return map[string]string{
		"component/acme":         "TestAServedCertificateNeverGetsWorse",
		"sync/reconcile":         "TestBadProfilesKeepComing TestAChangedEndpointAllocatesNoMoreInALargerSite",
		"sync/source/manifests":  "TestWhatIsSalvaged",
		"sync/status/kubestatus": "TestALastingProblemStaysVisible TestManyLastingProblemsAreNoStorm",
	}
}

// concurrentTests returns the tests that use goroutines, although the rest of their package only computes.
func concurrentTests() map[string]string {
	return map[string]string{
		"gateway/compose": "TestManySecretsAtOnceEqualOneByOne", "ops/diff": "TestConcurrentPreviewsEqualSingleOnes", "vip/speaker": "TestRun",
	}
}

// racedUnitJobs returns the unit tests that run once more with the race detector.
func racedUnitJobs(packages testPackages) []job {
	tooSlow, concurrent := tooSlowForRaceDetector(), concurrentTests()
	var jobs []job
	for _, p := range packages.units() {
		switch {
		case concurrent[p.folder] != "":
			jobs = append(jobs, only(p.folder, concurrent[p.folder]))
		case !computeOnlyPackages.MatchString(p.folder):
			jobs = append(jobs, job{pkg: p.folder, except: slices.Concat(p.integrationTests(), strings.Fields(tooSlow[p.folder]))})
		}
	}
	return raced(jobs...)
}
