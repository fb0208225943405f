package main

import (
	"context"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
)

const repository = "../.."

var findPackagesOnce = sync.OnceValues(func() (testPackages, error) { return findTestPackages(context.Background(), repository) })

func packagesOfRepository(t *testing.T) testPackages {
	t.Helper()
	packages, err := findPackagesOnce()
	if err != nil {
		t.Fatal(err)
	}
	return packages
}

func readFile(t *testing.T, path string) string {
	t.Helper()
	text, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}

func submatches(t *testing.T, file, pattern string) []string {
	t.Helper()
	var found []string
	for _, match := range regexp.MustCompile(pattern).FindAllStringSubmatch(readFile(t, filepath.Join(repository, file)), -1) {
		found = append(found, match[1])
	}
	return found
}

func jobsOf(tiers []tier, names ...string) []job {
	var jobs []job
	for _, tier := range tiers {
		if !slices.Contains(names, tier.name) {
			continue
		}
		for _, p := range tier.pieces {
			for _, s := range p.stages {
				jobs = append(jobs, s.jobs...)
			}
		}
	}
	return jobs
}

// runsWhole reports whether the job runs a top-level test with all its subtests.
func runsWhole(j job, test string) bool {
	isPartOfTest := func(name string) bool { return topLevelTest(name) == test }
	return (len(j.only) == 0 || slices.Contains(j.only, test)) && !slices.ContainsFunc(j.except, isPartOfTest)
}

var gateTiers = []string{"check-tree", "test", "test-e2e", "test-proofs"}

// A job with another nginx does not count, because the packages depend on the distribution's.
func TestEveryTestBelongsToTheGateOrToAPiece(t *testing.T) {
	packages := packagesOfRepository(t)
	jobs := jobsOf(plan(packages), append(slices.Clone(gateTiers), "test-full")...)
	for _, p := range packages {
		if len(p.tests) == 0 {
			t.Errorf("%s has test files, but no test was found in them", p.folder)
		}
		for _, test := range p.tests {
			if !slices.ContainsFunc(jobs, func(j job) bool { return j.pkg == p.folder && !j.otherProxy && runsWhole(j, test) }) {
				t.Errorf("nothing runs %s of %s: add it to a piece in test/tiers/full.go", test, p.folder)
			}
		}
	}
}

// Go runs nothing for a name that matches no test, and does not complain.
func TestEveryListedNameExists(t *testing.T) {
	packages := packagesOfRepository(t)
	jobs := jobsOf(plan(packages), append(slices.Clone(gateTiers), "test-full", "test-proxy")...)
	for _, byPackage := range []map[string]string{tooSlowForRaceDetector(), concurrentTests()} {
		for pkg, tests := range byPackage {
			jobs = append(jobs, only(pkg, tests))
		}
	}
	for _, j := range jobs {
		if j.makeArguments != "" {
			continue
		}
		i := slices.IndexFunc(packages, func(p testPackage) bool { return p.folder == j.pkg })
		if i < 0 {
			t.Errorf("%s is listed in test/tiers, but has no tests", j.pkg)
			continue
		}
		for _, name := range slices.Concat(j.only, j.except) {
			test, subtest, isSubtest := strings.Cut(name, "/")
			if !slices.Contains(packages[i].tests, test) || isSubtest && !hasSubtestName(t, j.pkg, subtest) {
				t.Errorf("%s is listed in test/tiers, but %s has no such test", name, j.pkg)
			}
		}
	}
}

// hasSubtestName looks for the name as a string literal. Go prints the spaces of a name as underscores.
func hasSubtestName(t *testing.T, pkg, name string) bool {
	t.Helper()
	files, err := filepath.Glob(filepath.Join(repository, pkg, "*_test.go"))
	if err != nil {
		t.Fatal(err)
	}
	literal := `"` + strings.ReplaceAll(name, "_", " ") + `"`
	return slices.ContainsFunc(files, func(file string) bool { return strings.Contains(readFile(t, file), literal) })
}

func TestEveryListedMakeTargetExists(t *testing.T) {
	const rule = `(?m)^([a-z0-9/.-]+):`
	targets := append(submatches(t, "Makefile", rule), submatches(t, "bench/benchmarks.mk", rule)...)
	for _, j := range jobsOf(plan(nil), append(slices.Clone(gateTiers), "check", "test-full")...) {
		for target := range strings.FieldsSeq(j.makeArguments) {
			if !slices.Contains(targets, target) {
				t.Errorf("make %s is listed, but the Makefile has no such target", target)
			}
		}
	}
}

func TestCIRunsTheGateAndNothingMore(t *testing.T) {
	got := submatches(t, ".ci/run", `(?m)^[^#\n]*\bmake (.+)$`)
	if want := []string{"build", "check-tree", "tidy-check", "test", "test-e2e", "test-proofs"}; !slices.Equal(got, want) {
		t.Errorf(".ci/run calls make with %v, want %v", got, want)
	}
}

func TestTheTestingPageListsThePieces(t *testing.T) {
	var want []string
	for _, p := range fullPieces(nil) {
		want = append(want, p.name)
	}
	if got := submatches(t, "docs/development/testing.md", "(?m)^\\| `([a-z]+)` \\|"); !slices.Equal(got, want) {
		t.Errorf("the table of docs/development/testing.md has the pieces %v, want %v", got, want)
	}
}

func TestProxyTestsIncludeThoseOfEachWriteIntoNginx(t *testing.T) {
	packages := packagesOfRepository(t)
	jobs := jobsOf(plan(packages), "test-proxy")
	rows := submatches(t, "docs/design/nginx-structures.md", `(?m)^\| .\w+\.lua. \|(.*)`)
	tests := regexp.MustCompile(`Test\w+`).FindAllString(strings.Join(rows, " "), -1)
	if len(tests) == 0 {
		t.Fatal("docs/design/nginx-structures.md names no test")
	}
	for _, test := range tests {
		runs := func(j job) bool {
			declares := func(p testPackage) bool { return p.folder == j.pkg && slices.Contains(p.tests, test) }
			return slices.ContainsFunc(packages, declares) && runsWhole(j, test)
		}
		if !slices.ContainsFunc(jobs, runs) {
			t.Errorf("make test-proxy does not run %s: add it to test/tiers/proxy.go", test)
		}
	}
}

func TestSelectionOfPiecesAndJobs(t *testing.T) {
	full := tier{name: "test-full", pieces: fullPieces(nil)}
	if _, err := full.selectPieces("vip,vips"); err == nil || !strings.Contains(err.Error(), `no piece "vips": set PIECE to one of race, `) {
		t.Errorf("a misspelled piece gives the error %v", err)
	}
	pieces, err := full.selectPieces("network, group vip")
	if err != nil {
		t.Fatal(err)
	}
	full.pieces = withJobsMatching(pieces, regexp.MustCompile("system/(cni|acme)"))
	var got []string
	for _, j := range jobsOf([]tier{full}, full.name) {
		got = append(got, j.String())
	}
	want := []string{"make testcluster testflannel", "test/system/cni", "make testcluster", "test/system/acme"}
	if !slices.Equal(got, want) {
		t.Errorf("the jobs are %q, want %q", got, want)
	}
}

// Packages with the same base name, such as config and vip/config, would produce test binaries of the same name.
func TestPackagesWithTheSameNameAreCompiledSeparately(t *testing.T) {
	jobs := slices.Concat(testJobs("config vip/config vip/arp"), raced(job{pkg: "vip/addr"}), makeJobs("build"))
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
