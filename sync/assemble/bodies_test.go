package assemble

import (
	"errors"
	"os"
	"path/filepath"
	"syscall"
	"testing"

	"headgate/config"
	"headgate/gateway/nginxconf"
)

// makeTestPaths creates temporary state and runtime folders, which PlaceBodies expects to exist.
func makeTestPaths(t *testing.T) Paths {
	t.Helper()
	dir := t.TempDir()
	c := config.Default()
	c.StateDir, c.RuntimeDir = dir+"/state", dir+"/run"
	p := PathsOf(c)
	for _, folder := range []string{c.StateDir, p.Temp, p.ProxyDir} {
		if err := os.MkdirAll(folder, 0o750); err != nil {
			t.Fatal(err)
		}
	}
	return p
}

// nginx writes large request bodies to folders in p.Temp, which is in memory. PlaceBodies replaces these folders with symlinks, so that the
// files end up in p.Bodies, on disk. That must also work if an earlier nginx has already created one of the folders.
func TestPlaceBodies(t *testing.T) {
	p := makeTestPaths(t)
	if err := os.Mkdir(filepath.Join(p.Temp, "client_body"), 0o700); err != nil {
		t.Fatal(err)
	}
	// The second call must do no harm.
	for range 2 {
		if err := PlaceBodies(p, Account{}); err != nil {
			t.Fatal(err)
		}
	}
	for _, folder := range append(nginxconf.TempFolders(), nginxconf.CacheFolders()...) {
		if err := os.WriteFile(filepath.Join(p.Temp, folder, "0000000001"), []byte("x"), 0o600); err != nil {
			t.Error(err)
		}
		if _, err := os.Stat(filepath.Join(p.Bodies, folder, "0000000001")); err != nil {
			t.Error(err)
		}
	}
}

// TestPlaceBodiesWithoutAccess checks that no symlinks are created if nginx's workers cannot access the folder on disk.
func TestPlaceBodiesWithoutAccess(t *testing.T) {
	p := makeTestPaths(t)
	parentOfStateDir := filepath.Dir(filepath.Dir(p.Bodies))
	if err := os.Chmod(parentOfStateDir, 0o700); err != nil {
		t.Fatal(err)
	}
	// The workers' account is another user, who cannot pass through that folder.
	err := PlaceBodies(p, Account{User: "stranger", UID: 4711, GID: os.Getegid()})
	if os.Geteuid() == 0 && !errors.Is(err, ErrBodiesInMemory) {
		t.Errorf("got %v, want an error that the bodies stay in memory", err)
	}
	if links, _ := filepath.Glob(p.Temp + "/*"); len(links) != 0 {
		t.Errorf("unexpected symlinks: %v", links)
	}
}

func TestLogoutsFollowAChangeOfTheWorkersAccount(t *testing.T) {
	if os.Geteuid() != 0 {
		t.Skip("needs root to change the owner of a file")
	}
	p := makeTestPaths(t)
	file := filepath.Join(p.Bodies, "logouts", "shop.sessions")
	var stat syscall.Stat_t
	err := errors.Join(os.MkdirAll(filepath.Dir(file), 0o700), os.WriteFile(file, nil, 0o600), os.Chown(file, 4711, 4711),
		PlaceBodies(p, Account{User: "root"}), syscall.Stat(file, &stat))
	if err != nil || stat.Uid != 0 {
		t.Errorf("the owner is %d, and the error %v", stat.Uid, err)
	}
}
