package reference

import (
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"headgate/config/configmap"
	"headgate/gateway/filter/all"
)

// testBodies returns the text of every test function in the repository, by name.
func testBodies(t *testing.T) map[string]string {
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
	for _, room := range []string{"config", "gateway", "ops", "sync", "test"} {
		if err := filepath.WalkDir(filepath.Join("../../..", room), read); err != nil {
			t.Fatal(err)
		}
	}
	return bodies
}

func TestEveryRowOfTheCompatibilityPageNamesATest(t *testing.T) {
	tests := testBodies(t)
	rows := regexp.MustCompile("(?m)^\\| `([^`]+)` .* \\| (\\S*) \\|$").FindAllStringSubmatch(compatibility(), -1)
	if len(rows) < 400 {
		t.Fatalf("only %d rows", len(rows))
	}
	for _, row := range rows {
		if tests[row[2]] == "" {
			t.Errorf("%s: there is no test %q; annotations name theirs in proofs.go or in filter.Kind.Proofs", row[1], row[2])
		}
	}
	for _, k := range configmap.Keys() {
		if len(k.Settings) > 0 && !strings.Contains(tests[k.Test], k.Name) {
			t.Errorf("%s does not set %s", k.Test, k.Name)
		}
	}
}

// TestKnowsIngressNginx counts the names of ingress-nginx v1.15: 136 and two older spellings.
func TestKnowsIngressNginx(t *testing.T) {
	count := 0
	for _, a := range all.Annotations() {
		if _, found := proofOf(a.Name); found {
			count++
		}
	}
	if count != 138 {
		t.Errorf("%d annotations have a proof, want 138", count)
	}
}
