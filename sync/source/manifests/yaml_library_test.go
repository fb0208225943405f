package manifests

import (
	"strings"
	"testing"
)

// kubectl accepts more than YAML's specification does, and releases of the library differ in that, and in the lines that they report.
func TestSloppyYAMLIsReadAsKubectlReadsIt(t *testing.T) {
	const head, spec = "apiVersion: v1\nkind: Service\nmetadata:\n  name: web\n", "spec: {ports: [{port: 80}]}\n"
	for name, c := range map[string]struct{ rest, wantErrorAt string }{
		"no space before a comment":  {rest: "  annotations: {a: b}# why\n" + spec},
		"the same in a block scalar": {rest: "  annotations:\n    a: |# why\n      b\n" + spec},
		"too little indentation":     {rest: "spec:\n  ports:\n      - {name: x,\nport: 80}\n"},
		"an unclosed quote":          {rest: "  namespace: \"shop\nspec:\n  ports: []\n", wantErrorAt: "f:5"},
		"a missing colon":            {rest: "spec\n  ports: []\n", wantErrorAt: "f:5"},
	} {
		var origins []string
		for _, fault := range snapshotOf(t, head+c.rest).Faults {
			origins = append(origins, fault.Origin)
		}
		if got := strings.Join(origins, " "); got != c.wantErrorAt {
			t.Errorf("%s: the errors are at %q, want %q", name, got, c.wantErrorAt)
		}
	}
}
