package arch

import (
	"path"
	"slices"
	"strings"
	"testing"

	"headgate/test/kit/search"
)

// The page cites a Go test as `TestName` (package), and a Lua spec as "its title" (`file`).
func TestAutomaticActionsCiteExistingTests(t *testing.T) {
	const page = "docs/design/automatic-actions.md"
	text := readRepoFile(t, page)
	files := readMatchingFiles(t, func(name string) bool { return strings.HasSuffix(name, "_test.go") })
	for _, m := range search.Compile(t, "`([Tt]est[A-Z]\\w*)`(?: \\(([\\w/]+)\\))?").FindAll(text) {
		name, folder := m[1], m[2]
		declares := func(f repoFile) bool {
			return path.Dir(f.path) == folder && strings.Contains(f.text, "\nfunc "+name+"(")
		}
		if !slices.ContainsFunc(files, declares) {
			t.Errorf("%s cites %s, which the package %q does not have", page, name, folder)
		}
	}
	for _, m := range search.Compile(t, "(\"[^\"\n]+\") \\(`(lua/[\\w/]+\\.lua)`\\)").FindAll(text) {
		title, file := m[1], m[2]
		if !strings.Contains(readRepoFile(t, file), "it("+title) {
			t.Errorf("%s cites the spec %s, which %s does not have", page, title, file)
		}
	}
}
