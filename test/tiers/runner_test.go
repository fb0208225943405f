package main

import (
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"headgate/test/kit/needs"
)

// samplePreamble begins each generated test file. Its function firstRun returns true only once, so that a test can fail at first and pass
// at its rerun.
const samplePreamble = `package sample
import ("os"; "testing")
func firstRun() bool { return os.Mkdir("ran", 0o700) == nil }
var _ testing.T
`

// Each case makes the test runner build and run a generated package. The wanted text must be in the last 60 lines of the report,
// because CI may show no more than that.
func TestReportOfAStage(t *testing.T) {
	const timeout = `t.Fatal("` + needs.SetupTimeout + `no host")` // source code that fails with the marker of a setup timeout
	for name, c := range map[string]struct {
		source string
		want   []string
	}{
		"an assertion among logs": {
			source: `func TestA(t *testing.T) { t.Run("b", func(t *testing.T) {
				for range 100 { t.Log("noise") }
				t.Error("got 200, want 401")
				for range 100 { t.Log("noise") }
			}) }`,
			// The assertion is on line 7 of the file, because samplePreamble has four lines.
			want: []string{
				"FAILED: sample TestA/b\n    a_test.go:7: got 200, want 401\n  log:   build/logs/sample.log\n",
				"rerun: make test-package PACKAGE=sample TESTS=TestA\n", "0 passed, 1 failed",
			},
		},
		"many failures": {
			source: `func TestA(t *testing.T) { for range 40 { t.Run("b", func(t *testing.T) { for range 40 { t.Error("x") } }) } }`,
			want:   []string{"FAILED: sample TestA/b\n", "ALSO FAILED: sample TestA/b#05", "40 failed"},
		},
		"a panic":         {`func TestA(t *testing.T) { go panic("boom"); select {} }`, []string{"panic: boom", "1 failed"}},
		"a compile error": {`func TestA(t *testing.T) { missing() }`, []string{"undefined: missing", "1 failed"}},
		"nothing ran":     {`func TestMain(*testing.M) {}`, []string{"the package ran no test", "1 failed"}},
		"a skip":          {`func TestA(t *testing.T) { t.Skip("no nginx") }`, []string{"may not skip", "no nginx", "1 failed"}},
		"an allowed skip": {`func TestA(t *testing.T) { t.Skip("make test-matrix runs it") }`, []string{"0 failed, 1 skipped"}},
		"one setup timeout": {
			source: `func TestA(t *testing.T) { if firstRun() { ` + timeout + ` } }`,
			want:   []string{"FLAKY: sample TestA", "1 passed, 0 failed"},
		},
		"two setup timeouts": {`func TestA(t *testing.T) { ` + timeout + ` }`, []string{"no host", "1 failed"}},
		// The test also has a real failure, so it must not be repeated.
		"a lost request beside a setup timeout": {
			source: `func TestA(t *testing.T) { if firstRun() { t.Run("b", func(t *testing.T) { ` + timeout + ` }); t.Error("lost") } }`,
			want:   []string{"lost", "2 failed"},
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			got := runSamplePackage(t, t.TempDir(), c.source, job{pkg: "sample"})
			for _, want := range c.want {
				if !strings.Contains(got, want) {
					t.Errorf("the report lacks %q:\n%s", want, got)
				}
			}
		})
	}
}

// Three versions of one test are run with the same cache. The runner must never run the binary of an earlier version.
func TestACachedBinaryRunsOnlyIfItIsUpToDate(t *testing.T) {
	cache := t.TempDir()
	for _, step := range []struct{ body, want string }{
		{``, "1 passed, 0 failed"},
		{`missing()`, "undefined: missing"},
		{`t.Error("the new code ran")`, "the new code ran"},
	} {
		got := runSamplePackage(t, cache, "func TestA(t *testing.T) {"+step.body+"}", job{pkg: "sample"})
		if !strings.Contains(got, step.want) {
			t.Errorf("the report lacks %q:\n%s", step.want, got)
		}
		if kept, _ := os.ReadDir(cache); len(kept) != 1 || kept[0].Name() != "sample.test" {
			t.Errorf("the cache holds %v, want only sample.test", kept)
		}
	}
}

func TestJobsSelectTestsByTheirWholeNames(t *testing.T) {
	const source = `
		func TestA(t *testing.T) {
			for _, name := range []string{"b: c", "b: cd"} { t.Run(name, func(t *testing.T) { t.Error("ran") }) }
		}
		func TestAB(t *testing.T) { t.Error("ran") }
		func TestC(t *testing.T) { t.Error("ran") }`
	for name, c := range map[string]struct {
		job  job
		want []string
	}{
		"only":   {only("sample", "TestA/b:_c TestC"), []string{"TestA/b:_c", "TestC"}},
		"except": {except("sample", "TestA/b:_c TestC"), []string{"TestA/b:_cd", "TestAB"}},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			var ran []string
			for line := range strings.Lines(runSamplePackage(t, t.TempDir(), source, c.job)) {
				if test, found := strings.CutPrefix(line, "FAILED: sample "); found {
					ran = append(ran, strings.TrimSpace(test))
				}
			}
			if slices.Sort(ran); !slices.Equal(ran, c.want) {
				t.Errorf("the job ran %v, want %v", ran, c.want)
			}
		})
	}
}

func TestAJobWithAnotherProxyMayNotSkip(t *testing.T) {
	const source = `func TestA(t *testing.T) { t.Skip(os.Getenv("HEADGATE_TEST_PROXY"), "has no HTTP/3") }`
	got := runSamplePackage(t, t.TempDir(), source, job{pkg: "sample", otherProxy: true})
	for _, want := range []string{"/opt/nginx has no HTTP/3", "rerun: HEADGATE_TEST_PROXY=/opt/nginx make test-package", "1 failed"} {
		if !strings.Contains(got, want) {
			t.Errorf("the report lacks %q:\n%s", want, got)
		}
	}
}

func runSamplePackage(t *testing.T, cache, source string, sample job) string {
	t.Helper()
	r := &runner{root: t.TempDir(), logs: "build/logs", cache: cache, proxy: "/opt/nginx", out: io.Discard, skipsFail: true}
	if err := os.Mkdir(filepath.Join(r.root, "sample"), 0o700); err != nil {
		t.Fatal(err)
	}
	for name, text := range map[string]string{"go.mod": "module example\ngo 1.27\n", "sample/a_test.go": samplePreamble + source} {
		if err := os.WriteFile(filepath.Join(r.root, name), []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	results, err := r.runPieces(t.Context(), []piece{{stages: []stage{labStage("sample", 1, sample)}}})
	if err != nil {
		t.Fatal(err)
	}
	var out strings.Builder
	const wallTime, cpuTime = 0, 0
	report(&out, results, wallTime, cpuTime)
	const linesShownByCI = 60
	const linesAfterTheReport = 3 // the runner and make print these when they exit
	lines := strings.SplitAfter(out.String(), "\n")
	firstShownLine := max(0, len(lines)+linesAfterTheReport-linesShownByCI)
	return strings.Join(lines[firstShownLine:], "")
}
