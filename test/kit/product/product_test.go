package product

import (
	"bytes"
	"context"
	"errors"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"
)

// This test builds a small module whose only test calls DependOnSources, and runs `go test` on it repeatedly. While no source changes, the
// result must come from Go's test cache. After a source was edited or added, the test must run again.
func TestDependOnSources(t *testing.T) {
	dir := t.TempDir()
	// The module imitates headgate's layout, and has copies of DependOnSources and of the package that it imports. Its test also names
	// the folder "extra".
	files := map[string]string{
		"go.mod": "module headgate\n", "go.sum": "", "extra/x": "1",
		"cmd/a/a.go": "package a\n", "gateway/g.go": "package gateway\n", "sync/s.go": "package sync\n", "lua/l.lua": "-- 1\n",
		"product/cache.go": Read(t, "cache.go"), "test/kit/module/module.go": Read(t, "../module/module.go"),
		"test/deep/t_test.go": "package deep\nimport (\"testing\"; \"headgate/product\")\n" +
			"func Test(t *testing.T) { product.DependOnSources(t, \"extra\") }\n",
	}
	for name, text := range files {
		write(t, filepath.Join(dir, name), text)
	}
	runIsCached := func() bool {
		t.Helper()
		cmd := exec.CommandContext(context.WithoutCancel(t.Context()), "go", "test", "./test/deep")
		cmd.Dir = dir
		cmd.Env = append(os.Environ(), "GOFLAGS=", "GOWORK=off")
		out, err := cmd.CombinedOutput()
		if err != nil {
			t.Fatalf("go test: %v\n%s", err, out)
		}
		return bytes.Contains(out, []byte("(cached)"))
	}
	for _, name := range []string{"lua/l.lua", "cmd/a/a.go", "cmd/b/new.go", "extra/x"} {
		backdate(t, dir)
		runIsCached() // fills the cache
		if !runIsCached() {
			t.Fatalf("before %s changed: not taken from the cache", name)
		}
		files[name] += strings.Repeat(" ", 7) // an arbitrary edit
		write(t, filepath.Join(dir, name), files[name])
		if runIsCached() {
			t.Errorf("%s changed: taken from the cache", name)
		}
	}
}

func write(t *testing.T, path, text string) {
	t.Helper()
	if err := os.MkdirAll(filepath.Dir(path), 0o750); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
}

// backdate sets all modification times to an hour ago, because `go test` does not cache results that depend on very recent files.
func backdate(t *testing.T, dir string) {
	t.Helper()
	err := filepath.WalkDir(dir, func(path string, _ fs.DirEntry, err error) error {
		hourAgo := time.Now().Add(-time.Hour)
		return errors.Join(err, os.Chtimes(path, hourAgo, hourAgo))
	})
	if err != nil {
		t.Fatal(err)
	}
}
