package acceptance

import (
	"fmt"
	"strings"
	"testing"
)

// problem is one of the daemon's own account.
type problem struct{ name, field, reason, message string }

// problemsOf gives what is told of one Ingress.
func (g *gateway) problemsOf(ingress string) []problem {
	g.t.Helper()
	var list []problem
	all, _ := g.status()["problems"].([]any)
	for _, one := range all {
		fields, _ := one.(map[string]any)
		text := func(key string) string { s, _ := fields[key].(string); return s }
		if text("name") == ingress {
			list = append(list, problem{text("name"), text("field"), text("reason"), text("message")})
		}
	}
	return list
}

// TestRowsNotServedYet runs the rows whose annotations are not served: each is told on its Ingress, with what happens to it, and
// nothing is open that was closed. A row that gets served leaves this list for a case of its own.
func TestRowsNotServedYet(t *testing.T) {
	g := start(t, "")
	rows := map[string]struct {
		pairs  []string // annotations; each of them is told
		answer string
		word   string // of what is told
	}{
		"I05 snippets-off": {[]string{"server-snippet", "return 418;", "configuration-snippet", "return 418;"}, "200 echo", "served without it"},
	}
	manifests := g.service("echo")
	names := map[string]string{}
	for row, c := range rows {
		names[row] = fmt.Sprintf("row-%d", len(names))
		manifests = join(manifests, ingress(names[row], names[row]+".test", "/", "Prefix", "echo", annotations(c.pairs...)))
	}
	g.apply(manifests)
	for row, c := range rows {
		t.Run(row, func(t *testing.T) {
			outer := g.t
			g.t = t
			defer func() { g.t = outer }()
			g.wants("http://"+names[row]+".test/", c.answer)
			told := g.problemsOf(names[row])
			for i := 0; i < len(c.pairs); i += 2 {
				field := "metadata.annotations[nginx.ingress.kubernetes.io/" + c.pairs[i] + "]"
				found := false
				for _, p := range told {
					found = found || (p.field == field && p.reason == "Unsupported" && strings.Contains(p.message, c.word))
				}
				if !found {
					t.Errorf("nothing is told of %s with %q: %+v", field, c.word, told)
				}
			}
		})
	}
}
