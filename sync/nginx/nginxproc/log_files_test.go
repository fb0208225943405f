package nginxproc

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"testing"
)

// `nginx -t` runs as the daemon's user and creates missing log files with mode 0644. They must become group-writable, so that nginx's
// own user can write them. The target of a symlink in the log folder must keep its mode.
func TestConfigTestMakesNewLogsGroupWritable(t *testing.T) {
	dir := t.TempDir()
	logs := filepath.Join(dir, "logs")
	outside := filepath.Join(dir, "key")
	nginx := filepath.Join(dir, "nginx")
	if err := errors.Join(
		os.Mkdir(logs, 0o750), os.Chmod(logs, 0o750|fs.ModeSetgid),
		os.WriteFile(outside, nil, 0o600), os.Symlink(outside, filepath.Join(logs, "link.log")),
		os.WriteFile(nginx, []byte("#!/bin/sh\numask 022\n: >>"+logs+"/own.log\n"), 0o755), // creates a log as nginx -t does
	); err != nil {
		t.Fatal(err)
	}
	proxy := New(Config{Binary: nginx, Prefix: dir, Conf: filepath.Join(dir, "nginx.conf"), Sockets: []string{dir + "/s"}, LogDir: logs})
	if err := proxy.Test(t.Context(), Conf{Text: []byte("events {}\n")}); err != nil {
		t.Fatal(err)
	}
	for path, want := range map[string]fs.FileMode{filepath.Join(logs, "own.log"): 0o660, outside: 0o600} {
		info, err := os.Stat(path)
		if err != nil {
			t.Fatal(err)
		}
		if got := info.Mode().Perm(); got != want {
			t.Errorf("%s has mode %o, want %o", path, got, want)
		}
	}
}
