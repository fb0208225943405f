package arch

import (
	"go/ast"
	"go/parser"
	"go/token"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// Answers are data, so that commands, an API and a dashboard can show the same. Only cmd/ lays them out for a terminal.
func TestOnlyCommandsPrint(t *testing.T) {
	// These files talk to the user while a command runs: one asks the questions of `headgate init`, and the other reports each object as
	// `headgate bootstrap` applies it.
	const interactive = "ops/setup/ask.go ops/clustersetup/cluster.go"
	checked := func(path string) bool {
		return isGo(path) && !strings.HasSuffix(path, "_test.go") && !inAny(path, interactive) &&
			inAny(path, "daemon ops component sync api group config vip gateway internal")
	}
	for _, f := range files(t, checked) {
		for _, name := range printers(t, f.text) {
			t.Errorf("%s: %s prints: return data, and print it in cmd/headgate/text", f.path, name)
		}
	}
}

// printers finds uses of standard output and of tables, and exported functions that take an io.Writer in a file that writes
// text. A file that only passes bytes on, such as an archive or the output of a child process, does not print.
func printers(t *testing.T, source string) []string {
	t.Helper()
	parsed, err := parser.ParseFile(token.NewFileSet(), "", source, parser.SkipObjectResolution)
	if err != nil {
		t.Fatal(err)
	}
	isWriter := func(p *ast.Field) bool { return selector(p.Type) == "io.Writer" }
	writesText := regexp.MustCompile(`fmt\.Fprint|WriteString\(|"text/template"`).MatchString(source)
	var found []string
	for n := range ast.Preorder(parsed) {
		switch n := n.(type) {
		case *ast.FuncDecl:
			if writesText && n.Name.IsExported() && slices.ContainsFunc(n.Type.Params.List, isWriter) {
				found = append(found, n.Name.Name)
			}
		case *ast.SelectorExpr:
			if name := selector(n); name == "os.Stdout" || name == "tabwriter.NewWriter" || strings.HasPrefix(name, "fmt.Print") {
				found = append(found, name)
			}
		}
	}
	return found
}

func TestPrinters(t *testing.T) {
	got := printers(t, `package x
func (r Report) WriteText(w io.Writer) {}
func writeFrame(w io.Writer) { fmt.Fprintln(w) }
func show() { fmt.Println(); tabwriter.NewWriter(os.Stdout) }`)
	if want := []string{"WriteText", "fmt.Println", "tabwriter.NewWriter", "os.Stdout"}; !slices.Equal(got, want) {
		t.Errorf("found %q, want %q", got, want)
	}
}
