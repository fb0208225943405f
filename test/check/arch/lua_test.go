package arch

import (
	"regexp"
	"strings"
	"testing"
)

// LuaJIT can corrupt its heap when it compiles such an allocation. lua/headgate/ffi/array.lua explains that, and prevents it.
func TestLuaAllocatesArraysSafely(t *testing.T) {
	variableLength := regexp.MustCompile(`\b(new|ffi_new|typeof)\("[^"]*\[\?\]`)
	isProxyCode := func(name string) bool {
		return strings.HasPrefix(name, "lua/headgate/") && strings.HasSuffix(name, ".lua")
	}
	for _, f := range files(t, isProxyCode) {
		if call := variableLength.FindString(f.text); call != "" {
			t.Errorf("%s: %s: allocate arrays of variable length with headgate.ffi.array", f.path, call)
		}
	}
}
