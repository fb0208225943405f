package product

import (
	"bytes"
	"os"
	"path/filepath"
	"strings"
	"sync"
)

// Log is what a process writes while a test reads it. The zero value is empty and ready.
type Log struct {
	mu   sync.Mutex // guards text
	text bytes.Buffer
}

// Write implements io.Writer.
func (l *Log) Write(p []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.text.Write(p)
}

// String gives all of it so far.
func (l *Log) String() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.text.String()
}

// tail returns as much of a log as a failed test prints.
func tail(text string) string { return text[max(0, len(text)-16_000):] }

// Complaints gives the lines of ErrorLogs that neither a request nor an object may cause.
func Complaints(dir string) string {
	var bad strings.Builder
	for line := range strings.Lines(ErrorLogs(dir)) {
		if complains(line) {
			bad.WriteString(line)
		}
	}
	return bad.String()
}

// ErrorLogs gives all that proxies with their files below dir have reported so far.
func ErrorLogs(dir string) string {
	var all strings.Builder
	_ = filepath.WalkDir(dir, func(path string, entry os.DirEntry, err error) error {
		if err != nil || entry.IsDir() || !strings.Contains(entry.Name(), "error") || filepath.Ext(path) == ".lua" {
			return nil //nolint:nilerr // likewise for a folder
		}
		text, err := os.ReadFile(path) //nolint:gosec // the test's own folder
		if err != nil {
			return nil //nolint:nilerr // a log that vanishes with the proxy has nothing to say
		}
		all.Write(text)
		return nil
	})
	return all.String()
}

func complains(line string) bool {
	// nginx's word for a handshake that OpenSSL refused for a reason that nginx has no name for.
	if strings.Contains(line, "[crit]") && strings.Contains(line, "SSL_do_handshake() failed") {
		return false
	}
	// A master that stops removes its sockets, which a worker in the middle of its self-test (spare_try.lua) learns only afterwards.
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
