package annotations_test

import (
	"regexp"
	"strings"
	"testing"

	"headgate/gateway/annotations"
)

// Lists take any value, so TestHostileValues says little about them: only harmless entries may remain, and no mistake allows all origins.
func FuzzLists(f *testing.F) {
	for _, pattern := range hostile() {
		f.Add(strings.ReplaceAll(pattern, "%s", "https://a.test,b.test"))
	}
	harmless, blank := regexp.MustCompile(`^[a-z0-9*+./:-]{1,300}$`), regexp.MustCompile(`^[\s\v\x85\pZ,]*$`)
	reader := annotations.NewReader("x")
	f.Fuzz(func(t *testing.T, value string) {
		values, _ := reader.Read(map[string]string{"x/server-alias": value, "x/cors-allow-origin": value})
		for _, entry := range append(values.CORS.Step().Origins, values.Aliases.Entries...) {
			if !harmless.MatchString(entry) || entry == "*" && !strings.Contains(value, "*") && !blank.MatchString(value) {
				t.Errorf("%.60q gives the entry %q", value, entry)
			}
		}
	})
}
