package arch

import (
	"regexp"
	"strings"
	"testing"
)

// LuaJIT can corrupt its heap when it compiles the allocation of a variable-length array, such as ffi.new("char[?]", n). The proxy's
// Lua code must use lua/headgate/ffi/array.lua instead, which explains the bug and avoids it.
func TestLuaAllocatesArraysSafely(t *testing.T) {
	variableLength := regexp.MustCompile(`\b(new|ffi_new|typeof)\("[^"]*\[\?\]`)
	isProxyCode := func(name string) bool {
		return strings.HasPrefix(name, "lua/headgate/") && strings.HasSuffix(name, ".lua")
	}
	for _, f := range readMatchingFiles(t, isProxyCode) {
		if call := variableLength.FindString(f.text); call != "" {
			t.Errorf("%s: %s: allocate arrays of variable length with headgate.ffi.array", f.path, call)
		}
	}
}
