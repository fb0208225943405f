package conformance

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	"sigs.k8s.io/yaml"
)

const publishedReportDir = "../../../docs/conformance"

// runAll runs the whole Gateway API conformance suite, and compares its report with the report in docs/conformance. With -update, it
// replaces that report instead.
func (l *lab) runAll(t *testing.T) {
	version := "unknown"
	if out, err := exec.Command("git", "describe", "--tags", "--always", "--dirty").Output(); err == nil {
		version = strings.TrimSpace(string(out))
	}
	name := "experimental-" + version + "-default-report.yaml"
	report := filepath.Join(resultsDir, name)
	// The suite writes no report without a URL and a contact, so pass placeholders. A user can override them with this test's flag
	// -suite-flags.
	l.runSuite(t, "-report-output="+report, "-organization=headgate", "-project=headgate", "-version="+version,
		"-url=https://headgate.example.invalid/", "-contact=none")

	publishedReports, err := filepath.Glob(filepath.Join(publishedReportDir, "*-report.yaml"))
	must(t, err)
	if *update {
		for _, file := range publishedReports {
			must(t, os.Remove(file))
		}
		must(t, os.WriteFile(filepath.Join(publishedReportDir, name), readFile(t, report), 0o644))
		return
	}
	const fix = "run make test-conformance UPDATE=1"
	if len(publishedReports) != 1 {
		t.Fatalf("docs/conformance has %d reports, want 1: %s", len(publishedReports), fix)
	}
	if diff := cmp.Diff(comparableResults(t, publishedReports[0]), comparableResults(t, report)); diff != "" {
		t.Errorf("the report in docs/conformance is outdated: %s\n%s", fix, diff)
	}
}

// comparableResults returns the parts of a report that do not vary between runs: the Gateway API version and the results by profile.
func comparableResults(t *testing.T, path string) map[string]any {
	var report struct {
		GatewayAPIVersion string
		Profiles          []map[string]any // in no particular order
	}
	must(t, yaml.Unmarshal(readFile(t, path), &report))
	all := map[string]any{"version": report.GatewayAPIVersion}
	for _, profile := range report.Profiles {
		all[profile["name"].(string)] = profile
	}
	return all
}

func readFile(t *testing.T, path string) []byte {
	t.Helper()
	content, err := os.ReadFile(path)
	must(t, err)
	return content
}
