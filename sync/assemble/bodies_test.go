package assemble

import (
	"errors"
	"os"
	"path/filepath"
	"testing"

	"headgate/config"
	"headgate/gateway/nginxconf"
)

// makeTestPaths creates temporary state and runtime folders, which PlaceBodies expects to exist.
func places(t *testing.T) Paths {
	t.Helper()
	dir := t.TempDir()
	c := config.Default()
	c.StateDir, c.RuntimeDir = dir+"/state", dir+"/run"
	p := PathsOf(c)
	for _, made := range []string{c.StateDir, p.Temp, p.ProxyDir} {
		if err := os.MkdirAll(made, 0o750); err != nil {
			t.Fatal(err)
		}
	}
	return p
}

// TestPlaceBodies checks that files written to nginx's temporary folders (p.Temp, in memory) end up in p.Bodies (on disk).
// This must also work if an earlier nginx has already created one of the folders.
func TestPlaceBodies(t *testing.T) {
	p := places(t)
	if err := os.Mkdir(filepath.Join(p.Temp, "client_body"), 0o700); err != nil {
		t.Fatal(err)
	}
	for range 2 {
		if err := PlaceBodies(p, Account{}); err != nil {
			t.Fatal(err)
		}
	}
	for _, kind := range append(nginxconf.TempFolders(), nginxconf.CacheFolders()...) {
		if err := os.WriteFile(filepath.Join(p.Temp, kind, "0000000001"), []byte("x"), 0o600); err != nil {
			t.Error(err)
		}
		if _, err := os.Stat(filepath.Join(p.Bodies, kind, "0000000001")); err != nil {
			t.Error(err)
		}
	}
}

// TestPlaceBodiesWithoutAccess checks that no symlinks are created if nginx's workers cannot access the folder on disk.
func TestPlaceBodiesOutOfReach(t *testing.T) {
	p := places(t)
	if err := os.Chmod(filepath.Dir(filepath.Dir(p.Bodies)), 0o700); err != nil {
		t.Fatal(err)
	}
	err := PlaceBodies(p, Account{User: "stranger", UID: 4711, GID: os.Getegid()})
	if os.Geteuid() == 0 && !errors.Is(err, ErrBodies) {
		t.Errorf("got %v, want an error that the bodies stay in memory", err)
	}
	if links, _ := filepath.Glob(p.Temp + "/*"); len(links) != 0 {
		t.Errorf("unexpected symlinks: %v", links)
	}
}

// TestPlaceCache simulates an upgrade while nginx runs, in which `nginx -t` has already created the cache folder in memory.
// The cache must move to disk only if nginx already stores its bodies there.
func TestPlaceCache(t *testing.T) {
	for _, onDisk := range []bool{false, true} {
		p, zone := places(t), nginxconf.CacheFolders()[0]
		err := os.Mkdir(filepath.Join(p.Temp, zone), 0o700)
		if onDisk {
			err = errors.Join(err, place(p, Account{}, nginxconf.TempFolders()))
		}
		if err := errors.Join(err, PlaceCache(p)); err != nil {
			t.Fatal(err)
		}
		if target, _ := os.Readlink(filepath.Join(p.Temp, zone)); (target == filepath.Join(p.Bodies, zone)) != onDisk {
			t.Errorf("bodies on disk: %t; the cache is linked to %q", onDisk, target)
		}
	}
}
