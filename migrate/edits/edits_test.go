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
	closed := route("a", "held", "not-converted")
	open := route("a", "held", "own")
	other := route("b", "held", "none")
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
		if string(got.Text) != c.want {
			t.Errorf("%s: got:\n%s\nwant:\n%s", name, got.Text, c.want)
		}
		if kept := strings.Join(got.Kept, ", "); kept != c.kept {
			t.Errorf("%s: kept the edits of %q, want %q", name, kept, c.kept)
		}
		if lost := strings.Join(got.Lost, ", "); lost != c.lost {
			t.Errorf("%s: lost the edits of %q, want %q", name, lost, c.lost)
		}
	}
}

func TestKeepRefusesAFileThatItCannotRead(t *testing.T) {
	generated := route("a", "held", "none")
	// The edited files have invalid YAML, an object without a name, and the same object twice.
	for _, edited := range []string{"kind: [", "kind: HTTPRoute\n", generated + generated} {
		if _, err := edits.Merge([]byte(generated), []byte(edited), []byte(generated), nil); err == nil {
			t.Errorf("%q is accepted", edited)
		}
	}
}
