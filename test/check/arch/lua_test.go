package arch

import (
	"strings"
	"testing"

	"headgate/test/kit/search"
)

// LuaJIT can corrupt its heap when it compiles the allocation of a variable-length array, such as ffi.new("char[?]", n). The proxy's
// Lua code must use lua/headgate/ffi/array.lua instead, which explains the bug and avoids it.
func TestLuaAllocatesArraysSafely(t *testing.T) {
	variableLength := search.Compile(t, `([\w.]+)\("[^"]*\[\?\]`)
	isProxyCode := func(name string) bool {
		return strings.HasPrefix(name, "lua/headgate/") && strings.HasSuffix(name, ".lua")
	}
	for _, f := range readMatchingFiles(t, isProxyCode) {
		for _, call := range variableLength.FindAll(search.NormalizeLua(f.text)) {
			if callee := call[1]; callee != "headgate.ffi.array" && callee != "headgate.pdk.array" {
				t.Errorf("%s: %s: allocate arrays of variable length with headgate.ffi.array", f.path, call[0])
			}
		}
	}
}
