package arch

import (
	"go/ast"
	"go/parser"
	"go/token"
	"path"
	"slices"
	"strings"
	"testing"
)

func TestNamesOfPackages(t *testing.T) {
	refused := []string{"util", "utils", "common", "helper", "helpers", "types", "manager", "misc", "base", "shared", "sync"}
	for _, p := range packages(t) {
		if slices.Contains(refused, p.Name) {
			t.Errorf("%s: the package name %q is not allowed: name the package after its content", p.path(), p.Name)
		}
		if strings.ContainsAny(p.Name, "_ABCDEFGHIJKLMNOPQRSTUVWXYZ") && !strings.HasSuffix(p.Name, "_test") {
			t.Errorf("%s: the package name %q is not one lower-case noun", p.path(), p.Name)
		}
	}
}

// A Go file directly in sync/ would create a package named sync, which could be confused with the standard library's.
func TestSyncHoldsNoGoFile(t *testing.T) {
	for _, f := range files(t, isGo) {
		if path.Dir(f.path) == "sync" {
			t.Errorf("%s: sync/ holds no Go file of its own, only packages below it", f.path)
		}
	}
}

func TestEveryPackageHasAComment(t *testing.T) {
	for _, p := range packages(t) {
		if p.Doc == "" && len(p.GoFiles) > 0 {
			t.Errorf("%s: add a package comment that describes its input, output, limits and callers", p.path())
		}
	}
}

func TestGoFiles(t *testing.T) {
	for _, f := range files(t, isGo) {
		fset := token.NewFileSet()
		parsed, err := parser.ParseFile(fset, f.path, f.text, parser.ParseComments|parser.SkipObjectResolution)
		if err != nil {
			t.Errorf("%v", err)
			continue
		}
		for _, fault := range faults(fset, parsed) {
			t.Errorf("%s:%d: %s", f.path, fault.line, fault.why)
		}
	}
}

type fault struct {
	line int
	why  string
}

// findViolations checks a Go file against three conventions:
//   - There are no init functions.
//   - A call of time.Sleep or SkipNow has a comment with its reason, on the same line or on the line above.
//   - Pure packages (gateway/ and its helpers, which only compute) do not read the clock or call retry.Sleep.
func faults(fset *token.FileSet, f *ast.File) []fault {
	var found []fault
	report := func(n ast.Node, why string) {
		found = append(found, fault{fset.Position(n.Pos()).Line, why})
	}
	commented := linesWithComments(fset, f)
	name := fset.Position(f.Pos()).Filename
	pure := inAny(name, "gateway "+pureHelpers) && !strings.HasSuffix(name, "_test.go")
	ast.Inspect(f, func(n ast.Node) bool {
		switch n := n.(type) {
		case *ast.FuncDecl:
			if n.Name.Name == "init" && n.Recv == nil {
				report(n, "init() is not allowed: initialize in a constructor, and start work in Run")
			}
		case *ast.CallExpr:
			called := selector(n.Fun)
			line := fset.Position(n.Pos()).Line
			if needsReason(called) && !commented[line] && !commented[line-1] {
				report(n, called+" without its reason in a comment beside it")
			}
			if pure && (called == "time.Now" || called == "time.Since" || strings.HasPrefix(called, "retry.Sleep")) {
				report(n, called+" in a pure package: take the time as an argument")
			}
		}
		return true
	})
	return found
}

// needsReason reports whether a call must be explained in a comment. t.Skip and t.Skipf need none, because they take the reason as an
// argument.
func needsReason(called string) bool {
	return slices.Contains([]string{"time.Sleep", "t.SkipNow", "b.SkipNow"}, called)
}

// qualifiedName returns an expression of the form x.Name as a string, such as "time.Sleep". For any other expression, it returns "".
func selector(fun ast.Expr) string {
	s, ok := fun.(*ast.SelectorExpr)
	if !ok {
		return ""
	}
	x, ok := s.X.(*ast.Ident)
	if !ok {
		return ""
	}
	return x.Name + "." + s.Sel.Name
}

// linesWithComments returns the set of line numbers that contain a comment or a part of one.
func linesWithComments(fset *token.FileSet, f *ast.File) map[int]bool {
	lines := map[int]bool{}
	for _, group := range f.Comments {
		for _, c := range group.List {
			for line := fset.Position(c.Pos()).Line; line <= fset.Position(c.End()).Line; line++ {
				lines[line] = true
			}
		}
	}
	return lines
}

func TestFaults(t *testing.T) {
	for _, c := range []struct {
		name, file, source string
		want               int
	}{
		{"init", "sync/x/x.go", "package x\nfunc init() {}", 1},
		{"method called init", "sync/x/x.go", "package x\ntype T int\nfunc (T) init() {}", 0},
		{"bare sleep", "sync/x/x.go", "package x\nimport \"time\"\nfunc f() {\n\ttime.Sleep(1)\n}", 1},
		{"sleep with its reason", "sync/x/x.go", "package x\nimport \"time\"\nfunc f() {\n\t// There is no event to wait for.\n\ttime.Sleep(1)\n}", 0},
		{"skip with its reason", "sync/x/x.go", "package x\nfunc f(t T) {\n\tt.Skip(\"no nginx\") // it is optional\n}", 0},
		{"clock in gateway", "gateway/x/x.go", "package x\nimport \"time\"\nvar _ = time.Now()", 1},
		{"clock in sync", "sync/x/x.go", "package x\nimport \"time\"\nvar _ = time.Now()", 0},
	} {
		fset := token.NewFileSet()
		parsed, err := parser.ParseFile(fset, c.file, c.source, parser.ParseComments)
		if err != nil {
			t.Fatal(err)
		}
		if got := faults(fset, parsed); len(got) != c.want {
			t.Errorf("%s: %d violations, want %d: %v", c.name, len(got), c.want, got)
		}
	}
}

// The repository must build on any machine and with any package mirror. No file may therefore contain a machine-specific path or the
// host name of a package registry.
func TestNoFileNamesAMachine(t *testing.T) {
	// The strings are split so that this file passes its own test.
	refused := []string{
		"/" + "work/", "/" + "farm/", "/" + "home/",
		"proxy." + "golang.org", "sum." + "golang.org", "goproxy." + "io", "goproxy." + "cn",
		"deb." + "debian.org", "registry." + "npmjs.org", "security." + "debian.org",
	}
	text := func(path string) bool { return !strings.HasSuffix(path, ".png") && !strings.HasSuffix(path, ".gz") }
	for _, f := range files(t, text) {
		for number, line := range strings.Split(f.text, "\n") {
			for _, word := range refused {
				if strings.Contains(line, word) {
					t.Errorf("%s:%d: names %q", f.path, number+1, word)
				}
			}
		}
	}
}

// A committed private key might end up in production. Examples and tests must generate their keys when they run.
func TestNoKeyIsCommitted(t *testing.T) {
	marks := []string{"-----BEGIN " + "PRIVATE KEY", "-----BEGIN " + "RSA PRIVATE KEY", "-----BEGIN " + "EC PRIVATE KEY"}
	for _, f := range files(t, func(string) bool { return true }) {
		for _, mark := range marks {
			if strings.Contains(f.text, mark+"-----\n") {
				t.Errorf("%s: holds a private key", f.path)
			}
		}
	}
}
