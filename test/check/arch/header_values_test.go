package arch

import (
	"regexp"
	"slices"
	"strings"
	"testing"
)

// nginx regards a line break in a header's value as header injection, and may refuse it in any security update. Lua could get one into a
// value through a variable, so only the modules that write to a socket of their own may begin a header line.
func TestLuaPutsNoLineBreakIntoHeaders(t *testing.T) {
	writeToOwnSocket := []string{
		"lua/headgate/filter/cache/peek.lua",
		"lua/headgate/upstream/client.lua", "lua/headgate/upstream/probe.lua", "lua/headgate/upstream/spare_try.lua",
	}
	headerAfterLineBreak := regexp.MustCompile(`\\r\\n([A-Za-z-]+:|%s|" *\.\.)`)
	isProxyCode := func(name string) bool {
		return strings.HasPrefix(name, "lua/headgate/") && strings.HasSuffix(name, ".lua")
	}
	var matched []string
	for _, f := range readMatchingFiles(t, isProxyCode) {
		if headerAfterLineBreak.MatchString(f.text) {
			matched = append(matched, f.path)
		}
	}
	if !slices.Equal(matched, writeToOwnSocket) {
		t.Errorf("these files join header lines: %q, want only %q; use a directive or a variable for each header", matched, writeToOwnSocket)
	}
}
