package main

import (
	"io"
	"math"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"
)

func newRunner(t *testing.T) runner {
	return runner{
		folder:    t.TempDir(),
		origin:    origin{Commit: "abc", Machine: "Xeon", MachineHash: "01"},
		timeLimit: time.Hour,
		progress:  io.Discard,
	}
}

func wantError(t *testing.T, err error, text string) {
	t.Helper()
	if err == nil || !strings.Contains(err.Error(), text) {
		t.Errorf("the error is %v, want one with %q", err, text)
	}
}

// Each fake benchmark prints a file. In the first call of runAll, "a" fails, because its file is missing. The second call must run "a"
// again, but reuse the saved result of "b", although the file of "b" has changed.
func TestRerunRepeatsOnlyFailedBenchmarks(t *testing.T) {
	t.Parallel()
	r := newRunner(t)
	outputs := t.TempDir()
	setOutput := func(name, figures string) {
		if err := os.WriteFile(filepath.Join(outputs, name), []byte("a table\nRESULT "+figures+"\n"), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	plan := []benchmark{{name: "a", command: "cat " + outputs + "/a"}, {name: "b", command: "cat " + outputs + "/b"}}
	setOutput("b", `{"ms": 1}`)
	_, err := r.runAll(t.Context(), plan)
	wantError(t, err, "SKIP=a ") // the error tells the user how to skip the failed benchmark

	setOutput("a", `{"rows": [{"ms": 2}]}`)
	setOutput("b", `{"ms": 3}`)
	all, err := r.runAll(t.Context(), plan)
	if err != nil {
		t.Fatal(err)
	}
	for path, want := range map[string]float64{"a.rows.0.ms": 2, "b.ms": 1} {
		if got, err := all.value(path); got != want || err != nil {
			t.Errorf("%s is %v (%v), want %v", path, got, err, want)
		}
	}
	_, err = all.value("a.rows.1.ms")
	wantError(t, err, "no number at a.rows.1.ms")

	// Results from different origins must not be mixed. If the commit, the machine type or the machine hash differs, runAll must refuse to
	// continue the run, and renderPages must refuse the results.
	for _, other := range []origin{
		{Commit: "def", Machine: "Xeon", MachineHash: "01"},
		{Commit: "abc", Machine: "EPYC", MachineHash: "01"},
		{Commit: "abc", Machine: "Xeon", MachineHash: "02"},
	} {
		r.origin = other
		_, err = r.runAll(t.Context(), plan)
		wantError(t, err, "to start a new run")
		all[1].Origin = other
		_, err = renderPages(all, "")
		wantError(t, err, "b is from "+other.String())
	}
}

// A time limit of 0 skips all benchmarks. Rendering then also verifies that the templates only refer to benchmarks that exist.
func TestPageListsBenchmarksSkippedByTheTimeLimit(t *testing.T) {
	r := newRunner(t)
	r.timeLimit = 0
	all, err := r.runAll(t.Context(), plan())
	if err != nil {
		t.Fatal(err)
	}
	files, err := renderPages(all, "before\n"+readmeStart+"outdated\n"+readmeEnd+"after\n")
	if err != nil {
		t.Fatal(err)
	}
	const want = "left out these benchmarks: site, site_debian13, vip,"
	for _, path := range []string{pageFile, methodFile, budgetFile} {
		if page := files[path]; !strings.Contains(page, want) || strings.Contains(page, "NaN") {
			t.Errorf("%s is\n%s", path, page)
		}
	}
	readme := files[readmeFile]
	keepsTheRest := strings.HasPrefix(readme, "before\n") && strings.HasSuffix(readme, "after\n")
	if !keepsTheRest || strings.Contains(readme, "outdated") || !strings.Contains(readme, "(docs/performance.md#tail-latency)") {
		t.Errorf("the README is\n%s", readme)
	}
	_, err = renderPages(all, "no markers")
	wantError(t, err, "must have the lines")

	r.skip = []string{"typo"}
	_, err = r.runAll(t.Context(), plan())
	wantError(t, err, `no benchmark "typo"`)
}

func TestOnlyAMissingPeerGetsAWarning(t *testing.T) {
	folder := t.TempDir()
	if err := os.Symlink("/bin/sh", filepath.Join(folder, "caddy")); err != nil {
		t.Fatal(err)
	}
	t.Setenv("PATH", folder)
	var output strings.Builder
	warnOfMissingPeers(&output)
	if got := output.String(); !strings.Contains(got, "traefik is not on the PATH") || strings.Contains(got, "caddy") {
		t.Errorf("the warnings are %q, want only one for traefik", got)
	}
}

// NaN stands for a value that was not measured.
func TestRoughFiguresHaveTwoDigits(t *testing.T) {
	for value, want := range map[float64]string{0: "0", 1.324: "1.3", 6: "6.0", 151: "150", 3384: "3,400"} {
		if got := roughly(value); got != want {
			t.Errorf("%v is shown as %s, want %s", value, got, want)
		}
	}
}

func TestMissedBudgetsAreMarked(t *testing.T) {
	for want, got := range map[string]string{
		"1.10 | 1.10":              atMost(1.10, 2, 1.10),
		"1.101 | 1.10, **missed**": atMost(1.10, 2, 1.101),
		"1,371 | 700, **missed**":  atMost(700, 0, 1371.2),
		"– | 700":                  atMost(700, 0, math.NaN()),
		"100.0 | 99.9":             atLeast(99.9, 1, 100),
		"99.8 | 99.9, **missed**":  atLeast(99.9, 1, 99.78),
	} {
		if got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}

func TestTheChartShowsRivalsRelativeToHeadgate(t *testing.T) {
	site := result{Name: "site"}
	err := site.parse("versions  headgate 0.4.0, nginx/1.22.1, HAProxy version 2.6.12-1, HAProxy version 3.0.11-1, traefik 3.7.1\n" +
		`RESULT {"site_nginx": {"median": 2}, "site_haproxy": {"median": 0.25}, "site_haproxy3": {"median": 0.5}, ` +
		`"site_traefik": {"median": 0.4}, "not_installed": ["caddy"]}`)
	if err != nil {
		t.Fatal(err)
	}
	bars, err := results{site}.bars()
	if err != nil {
		t.Fatal(err)
	}
	// Each median above is headgate's CPU time divided by the other proxy's. A bar's Cost is the reciprocal, so headgate's own Cost is 1.
	// Caddy is not installed, and gets no bar.
	// The bars are sorted by cost and are 34 units apart. Their widths are scaled so that the longest bar has 420 units.
	for i, want := range []bar{
		{Label: "tuned nginx 1.22.1", Cost: 0.5, Y: 0, Width: 53},
		{Label: "headgate", Cost: 1, Y: 34, Width: 105},
		{Label: "tuned HAProxy 3.0.11", Cost: 2, Y: 68, Width: 210},
		{Label: "tuned Traefik 3.7.1", Cost: 2.5, Y: 102, Width: 263},
		{Label: "tuned HAProxy 2.6.12", Cost: 4, Y: 136, Width: 420},
	} {
		if bars[i] != want {
			t.Errorf("bar %d is %+v, want %+v", i, bars[i], want)
		}
	}
}

// The user can keep a result from an earlier run on the same type of machine, instead of measuring again. The page must then say which
// commit that result is from.
func TestThePageNamesResultsThatWereKept(t *testing.T) {
	r := newRunner(t)
	r.timeLimit = 0 // skips all benchmarks that are not kept
	earlierRun := origin{Commit: "older", Machine: "Xeon", MachineHash: "02"}
	published := results{{Name: "rollout", Origin: earlierRun, Figures: map[string]any{"errors": 0.0, "requests": 777.0}}}
	_, err := published.selectForReuse([]string{"rollout"}, origin{Machine: "EPYC"})
	wantError(t, err, "another type of machine")
	_, err = published.selectForReuse([]string{"typo"}, r.origin)
	wantError(t, err, `"typo"`)

	if r.kept, err = published.selectForReuse([]string{"rollout"}, r.origin); err != nil {
		t.Fatal(err)
	}
	all, err := r.runAll(t.Context(), plan())
	if err != nil {
		t.Fatal(err)
	}
	files, err := renderPages(all, readmeStart+readmeEnd)
	// The page must show the current commit, the kept benchmark with its own commit, and that benchmark's number of requests.
	for _, want := range []string{"commit `abc`", "kept from another commit", "| rollout, kept from `older` (Xeon) |", "777"} {
		if !strings.Contains(files[methodFile], want) {
			t.Errorf("the page lacks %q (%v)", want, err)
		}
	}
}

func TestARunOfOneBenchmarkKeepsTheOthersAndSaysSo(t *testing.T) {
	three := []benchmark{{name: "a"}, {name: "b"}, {name: "c"}}
	if others, err := namesExcept(three, []string{"b"}); strings.Join(others, ",") != "a,c" || err != nil {
		t.Errorf("the kept benchmarks are %q (%v), want a and c", others, err)
	}
	_, err := namesExcept(three, []string{"typo"})
	wantError(t, err, `no benchmark "typo"`)

	all := results{{Name: "a", Kept: true}, {Name: "b"}, {Name: "c", Kept: true}}
	if got := all.Renewed(); got != "b" {
		t.Errorf("the page names %q as measured, want b", got)
	}
}
