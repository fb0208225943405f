package annotations_test

import (
	"regexp"
	"strings"
	"testing"

	"headgate/gateway/filter/all"
	"headgate/test/kit/filtertest"
)

// A list annotation skips invalid entries instead of rejecting the value, so TestHostileValues cannot check much about it.
// FuzzLists checks that the remaining entries contain only harmless characters, and that no wildcard appears from nowhere.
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
