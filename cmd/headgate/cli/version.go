package cli

import (
	_ "embed"
	"fmt"
	"runtime"
	"runtime/debug"
	"strings"
	"time"

	"headgate/gateway/luastate"
	"headgate/lua"
)

// Versions returns the versions of the binary, of Go, of the embedded Lua code for nginx, and of the format in which the daemon sends
// its state to that Lua code.
func Versions() map[string]any {
	return map[string]any{"version": Version(), "go": runtime.Version(), "luaBuild": lua.Build(), "schema": luastate.Schema}
}

// releaseFile declares the release's number. In an archive that git has made, its second line has the commit's time and hash.
//
//go:embed release.txt
var releaseFile string

// version is set by the linker, except under a plain `go build` or `go install`.
var version string

// Version returns the version of this program, such as "1.1.0+1798955361.g0123456789ab".
func Version() string {
	if version != "" {
		return version
	}
	var settings []debug.BuildSetting
	if info, ok := debug.ReadBuildInfo(); ok {
		settings = info.Settings
	}
	return deriveVersion(releaseFile, settings)
}

// An archive's own commit comes first, because it may have been unpacked inside another project's repository.
func deriveVersion(releaseFile string, settings []debug.BuildSetting) string {
	fields := strings.Fields(releaseFile)
	release, seconds, commit := fields[0], fields[1], fields[2]
	if !strings.HasPrefix(seconds, "$") {
		return fmt.Sprintf("%s+%s.g%.12s", release, seconds, commit)
	}
	recorded := map[string]string{}
	for _, s := range settings {
		recorded[s.Key] = s.Value
	}
	committed, err := time.Parse(time.RFC3339, recorded["vcs.time"])
	if err != nil {
		return release
	}
	derived := fmt.Sprintf("%s+%d.g%.12s", release, committed.Unix(), recorded["vcs.revision"])
	if recorded["vcs.modified"] == "true" {
		derived += ".dirty"
	}
	return derived
}

// VersionLine returns the line that `headgate version` and `headgate --version` print.
func VersionLine() string {
	return fmt.Sprintf("headgate %s (%s, Lua %s, schema %d)", Version(), runtime.Version(), lua.Build(), luastate.Schema)
}
