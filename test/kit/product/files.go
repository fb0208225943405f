package product

import (
	"os"
	"path/filepath"
	"testing"
)

// PublicDir returns a temporary folder that nginx's workers can access, although they run as another user.
// Unlike t.TempDir, its path does not contain the test's name, so it is short enough for Unix sockets.
func PublicDir(tb testing.TB) string {
	tb.Helper()
	dir, err := os.MkdirTemp("", "headgate-") //nolint:usetesting // see above
	Must(tb, err)
	tb.Cleanup(func() { Must(tb, os.RemoveAll(dir)) })
	Must(tb, os.Chmod(dir, 0o755))
	return dir
}

// Replace writes a file atomically, by renaming a temporary file.
func Replace(tb testing.TB, path, text string) {
	tb.Helper()
	next := filepath.Join(filepath.Dir(path), "."+filepath.Base(path)+".next")
	Must(tb, os.WriteFile(next, []byte(text), 0o600))
	Must(tb, os.Rename(next, path))
}

// Read returns the text of a file.
func Read(tb testing.TB, path string) string {
	tb.Helper()
	text, err := os.ReadFile(path)
	Must(tb, err)
	return string(text)
}
