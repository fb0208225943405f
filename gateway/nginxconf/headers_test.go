package nginxconf

import (
	"regexp"
	"strings"
	"testing"

	"headgate/test/kit/goldenconf"
)

// nginx regards a line break in a header's value as header injection, and may refuse it in any security update. A map can supply such a
// value too, so the test covers every line of nginx.conf.
func TestNoDirectiveHasALineBreak(t *testing.T) {
	escapedLineBreak := regexp.MustCompile(`\\[rn]`)
	isNoHeader := regexp.MustCompile(`^\s*(return \d+|modsecurity_rules) `)
	for name, text := range goldenconf.Read(t, "testdata") {
		for line := range strings.Lines(text) {
			if escapedLineBreak.MatchString(line) && !isNoHeader.MatchString(line) {
				t.Errorf("%s: a value has a line break: %s", name, line)
			}
		}
	}
}
