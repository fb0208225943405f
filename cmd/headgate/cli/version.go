package cli

import (
	"fmt"
	"runtime"

	"headgate/gateway/luastate"
	"headgate/lua"
)

// Versions returns the versions of the binary, of Go, of the embedded Lua code for nginx, and of the format in which the daemon sends
// its state to that Lua code.
func Versions() map[string]any {
	return map[string]any{"version": version, "go": runtime.Version(), "luaBuild": lua.Build(), "schema": luastate.Schema}
}

// version is set by the linker.
var version = "unknown"

// Version returns the version of this program, such as "0.5.0".
func Version() string { return version }

// VersionLine returns the line that `headgate version` and `headgate --version` print.
func VersionLine() string {
	return fmt.Sprintf("headgate %s (%s, Lua %s, schema %d)", version, runtime.Version(), lua.Build(), luastate.Schema)
}
