package product

import (
	"os"
	"path/filepath"
	"strings"
)

func tail(text string) string { return text[max(0, len(text)-16_000):] }

// SeriousErrors returns the lines of ErrorLogs that indicate a bug, such as alerts and Lua errors. No input may ever cause them.
func SeriousErrors(dir string) string {
	var bad strings.Builder
	for line := range strings.Lines(ErrorLogs(dir)) {
		if isSeriousError(line) {
			bad.WriteString(line)
		}
	}
	return bad.String()
}

// ErrorLogs returns the contents of all nginx error logs below dir.
// Every file with "error" in its name counts as such a log, except for Lua source files.
func ErrorLogs(dir string) string {
	var all strings.Builder
	_ = filepath.WalkDir(dir, func(path string, entry os.DirEntry, err error) error {
		if err != nil || entry.IsDir() || !strings.Contains(entry.Name(), "error") || filepath.Ext(path) == ".lua" {
			return nil //nolint:nilerr // a folder may disappear while nginx stops
		}
		text, err := os.ReadFile(path)
		if err != nil {
			return nil //nolint:nilerr // a log may disappear while nginx stops
		}
		all.Write(text)
		return nil
	})
	return all.String()
}

func isSeriousError(line string) bool {
	// nginx logs a failed TLS handshake as critical if it does not know OpenSSL's error code, even if the client caused it.
	if strings.Contains(line, "[crit]") && strings.Contains(line, "SSL_do_handshake() failed") {
		return false
	}
	// A stopping nginx master removes its sockets, which can interrupt a worker's startup self-test (spare_try.lua).
	if strings.Contains(line, "/retry.sock failed (2: ") {
		return false
	}
	for _, mark := range []string{"[alert]", "[emerg]", "[crit]", "lua entry thread aborted", "failed to run", "stack traceback"} {
		if strings.Contains(line, mark) {
			return true
		}
	}
	return false
}
