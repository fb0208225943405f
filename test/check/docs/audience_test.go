package docs

import (
	"regexp"
	"testing"
)

func TestTheManualDescribesOnlyTodaysProduct(t *testing.T) {
	userPage := regexp.MustCompile(`^docs/((start|applications|operations|migration|reference)/.*|concepts|comparison|security)\.md$`)
	for fix, pattern := range map[string]string{
		"move it to docs/upgrade-notes.md":                 `\b([Rr]eleases?|headgate) 0\.\d`,
		"name tests only in the pages for contributors":    `\bTest[A-Z]\w+`,
		"state the fact that users need on their own page": `\]\([./]*(design|internals)/[^)]*`,
	} {
		misplaced := regexp.MustCompile(pattern)
		for _, p := range readPages(t) {
			if found := misplaced.FindString(p.text); found != "" && userPage.MatchString(p.path) {
				t.Errorf("%s has %q; %s", p.path, found, fix)
			}
		}
	}
}
