package product

import (
	"os"
	"path/filepath"
	"testing"
)

// PublicDir is a folder of the test that nginx's workers, who are another user, can reach. Its path is short enough for unix
// sockets, whatever the name of the test.
func PublicDir(tb testing.TB) string {
	tb.Helper()
	dir, err := os.MkdirTemp("", "headgate-") //nolint:usetesting // see above
	Must(tb, err)
	tb.Cleanup(func() { Must(tb, os.RemoveAll(dir)) })
	Must(tb, os.Chmod(dir, 0o755))
	return dir
}

// Replace writes a file as an editor does: whole, and by a rename.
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
