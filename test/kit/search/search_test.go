package search

import (
	"fmt"
	"strings"
	"testing"
)

type recordingTB struct {
	testing.TB
	cleanup func()
	errors  []string
}

func (r *recordingTB) Cleanup(f func()) { r.cleanup = f }

func (r *recordingTB) Errorf(format string, args ...any) {
	r.errors = append(r.errors, fmt.Sprintf(format, args...))
}

func TestAnExpressionThatNeverMatchesFailsTheTest(t *testing.T) {
	tb := &recordingTB{TB: t}
	pattern := Compile(tb, `a(\d)`, `stale`)
	if got := fmt.Sprint(pattern.FindAll("a1 a2"), pattern.FindAll("b")); got != "[[a1 1] [a2 2]] []" {
		t.Errorf("found %s", got)
	}
	tb.cleanup()
	if len(tb.errors) != 1 || !strings.Contains(tb.errors[0], "`stale`") {
		t.Errorf("got the errors %q, want one about the stale expression", tb.errors)
	}
}

func TestNormalizeLua(t *testing.T) {
	for _, c := range []struct{ declarations, use, want string }{
		{`local x = require "a.b" -- why`, `x.f(x)`, `a.b.f(a.b)`},
		{"local x = require \"a\"\nlocal f, g = x.f, y.g", `f(g)`, `a.f(y.g)`},
		{`local N = 204`, `f(N, "N", t.N, t:N(), s..N)`, `f(204, "N", t.N, t:N(), s..204)`},
		{`    local n = 200`, `f(n)`, `f(n)`},
		{`local x = a.b()`, `x.f()`, `x.f()`},
		{"--[[\nlocal x = a.b\n]]", `x("--")-- x`, `x("--")`},
	} {
		if got := NormalizeLua(c.declarations + "\n" + c.use); !strings.HasSuffix(got, "\n"+c.want) {
			t.Errorf("after %q, %s becomes %q, want %s", c.declarations, c.use, got, c.want)
		}
	}
}
