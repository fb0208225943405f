package annotations_test

import (
	"regexp"
	"strings"
	"testing"

	"headgate/gateway/filter/all"
	"headgate/test/kit/filtertest"
)

// Lists take any value, so TestHostileValues says little about them: only harmless entries may remain.
func FuzzLists(f *testing.F) {
	for _, pattern := range filtertest.HostileValues() {
		f.Add(strings.ReplaceAll(pattern, "%s", "https://a.test,b.test"))
	}
	harmless, blank := regexp.MustCompile(`^[a-z0-9*+./:-]{1,300}$`), regexp.MustCompile(`^[\s\v\x85\pZ,]*$`)
	reader := all.NewReader("x")
	f.Fuzz(func(t *testing.T, value string) {
		values, _ := reader.Read(map[string]string{"x/server-alias": value})
		for _, entry := range values.Aliases.Entries {
			if !harmless.MatchString(entry) || entry == "*" && !strings.Contains(value, "*") && !blank.MatchString(value) {
				t.Errorf("%.60q gives the entry %q", value, entry)
			}
		}
	})
}
