package edits_test

import (
	"fmt"
	"strings"
	"testing"

	"headgate/migrate/edits"
)

// route returns a minimal HTTPRoute as YAML. The filter "not-converted" marks a route that fails closed.
func route(name, annotation, filters string) string {
	const format = "---\nkind: HTTPRoute\nmetadata:\n  annotations:\n    dns: %s\n  name: %s\nspec:\n  filters:\n  - %s\n"
	return fmt.Sprintf(format, annotation, name, filters)
}

// Each case has the three inputs of the merge: the previously generated file, the user's edited file and the newly generated file.
// Then come the expected output, and the objects whose edits are kept and lost. Usually the user has replaced "not-converted" by the
// policy "own". In "the take-over", the new run only changes an annotation, so both changes must survive.
func TestKeep(t *testing.T) {
	const policy = "---\n# mine\nkind: EdgePolicy\nmetadata: {name: own}\n"
	closed, open, other := route("a", "held", "not-converted"), route("a", "held", "own"), route("b", "held", "none")
	for name, c := range map[string]struct{ last, edited, generated, want, kept, lost string }{
		"no edit":        {closed, closed, other, other, "", ""},
		"the same input": {closed, open + "# why\n", closed, open + "# why\n", "HTTPRoute a", ""},
		"the take-over": {
			closed, open + policy, route("a", "free", "not-converted"), policy + route("a", "free", "own"), "EdgePolicy own, HTTPRoute a", "",
		},
		"a removed object":         {closed + other, other, closed + other, other, "HTTPRoute a", ""},
		"a new check in the input": {closed, open, route("a", "held", "login"), route("a", "held", "login"), "", "HTTPRoute a"},
		"a route that is gone":     {closed + other, open + other, other, other, "", "HTTPRoute a"},
		"line ends of Windows":     {closed, strings.ReplaceAll(closed, "\n", "\r\n"), other, other, "", ""},
	} {
		got, err := edits.Merge([]byte(c.last), []byte(c.edited), []byte(c.generated), nil)
		if err != nil {
			t.Fatalf("%s: %v", name, err)
		}
		if string(got.Text) != c.want || strings.Join(got.Kept, ", ") != c.kept || strings.Join(got.Lost, ", ") != c.lost {
			t.Errorf("%s: kept %q, lost %q:\n%s\nwant:\n%s", name, got.Kept, got.Lost, got.Text, c.want)
		}
	}
}

func TestKeepRefusesAFileThatItCannotRead(t *testing.T) {
	generated := route("a", "held", "none")
	for _, edited := range []string{"kind: [", "kind: HTTPRoute\n", generated + generated} {
		if _, err := edits.Merge([]byte(generated), []byte(edited), []byte(generated), nil); err == nil {
			t.Errorf("%q is accepted", edited)
		}
	}
}
