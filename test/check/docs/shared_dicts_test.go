package docs

import (
	"maps"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"headgate/test/kit/search"
)

// A new nginx has empty shared memory, so whoever adds a dict must decide whether its content may be lost.
func TestEverySharedDictIsMarkedAsKeptOrLost(t *testing.T) {
	namesIn := func(glob, pattern string) []string {
		paths, _ := filepath.Glob("../../../" + glob) // the patterns are valid
		dict := search.Compile(t, pattern)
		names := map[string]bool{}
		for _, path := range paths {
			text, err := os.ReadFile(path)
			if err != nil {
				t.Fatal(err)
			}
			for _, match := range dict.FindAll(string(text)) {
				names[match[1]] = true
			}
		}
		return slices.Sorted(maps.Keys(names))
	}
	declared := namesIn("gateway/nginxconf/*.go", `"lua_shared_dict (\w+)`)
	listed := namesIn("docs/design/proxy-updates.md", "(?m)^\\| `(\\w+)` \\| (?:kept|lost) \\|")
	if !slices.Equal(declared, listed) {
		t.Errorf("nginx.conf declares %v, but docs/design/proxy-updates.md lists %v", declared, listed)
	}
}
