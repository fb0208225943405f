package reference

import (
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"headgate/cmd/headgate/reference/proofs"
	"headgate/config/configmap"
	"headgate/gateway/filter/all"
)

// readTestSources returns the source code of the test functions in the directories listed below, keyed by function name. Tests of the
// same name in different packages are concatenated.
func readTestSources(t *testing.T) map[string]string {
	t.Helper()
	bodies := map[string]string{}
	read := func(path string, _ fs.DirEntry, err error) error {
		if err != nil || !strings.HasSuffix(path, "_test.go") {
			return err
		}
		text, err := os.ReadFile(path)
		for function := range strings.SplitSeq(string(text), "\nfunc ") {
			if name, body, _ := strings.Cut(function, "("); strings.HasPrefix(name, "Test") {
				bodies[name] += body
			}
		}
		return err
	}
	for _, dir := range []string{"config", "gateway", "ops", "sync", "test"} {
		if err := filepath.WalkDir(filepath.Join("../../..", dir), read); err != nil {
			t.Fatal(err)
		}
	}
	return bodies
}

// The page about compatibility with ingress-nginx names a test for each feature. That test must exist. For a supported ConfigMap key,
// the test must also mention the key.
func TestEveryRowOfTheCompatibilityPageNamesATest(t *testing.T) {
	tests := readTestSources(t)
	// The pattern captures the first cell (the feature) and the last cell (the test) of each table row.
	rows := regexp.MustCompile("(?m)^\\| `([^`]+)` .* \\| (\\S*) \\|$").FindAllStringSubmatch(renderCompatibilityPage(), -1)
	if len(rows) < 400 { // Far too few rows mean that the pattern no longer fits the page.
		t.Fatalf("only %d rows", len(rows))
	}
	for _, row := range rows {
		feature, testName := row[1], row[2]
		if tests[testName] == "" {
			t.Errorf("%s: there is no test %q; annotations name theirs in proofs.go or in filter.Kind.Proofs", feature, testName)
		}
	}
	for _, k := range configmap.Keys() {
		// A key is supported if it controls at least one setting of headgate.yaml.
		if len(k.Settings) > 0 && !strings.Contains(tests[k.Test], k.Name) {
			t.Errorf("%s does not set %s", k.Test, k.Name)
		}
	}
}

// ingress-nginx v1.15 has 136 annotations and two older spellings. Each needs a "proof", which is its entry on the compatibility page.
func TestEveryIngressNginxAnnotationIsListed(t *testing.T) {
	count := 0
	for _, a := range all.Annotations() {
		if _, found := proofs.Find(a.Name); found {
			count++
		}
	}
	if count != 138 {
		t.Errorf("%d annotations have a proof, want 138", count)
	}
}
