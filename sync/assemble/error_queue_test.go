package assemble

import (
	"errors"
	"os"
	"path/filepath"
	"testing"

	"golang.org/x/sys/unix"
)

// TestShareErrorQueue checks that the file for nginx's error messages gets mode 0666, whether or not it already exists.
// The daemon and nginx's workers run as different users, and both write to it.
func TestShareErrorQueue(t *testing.T) {
	paths := makeTestPaths(t)
	for range 2 { // the first call creates the file, and the second finds it
		if err := ShareErrorQueue(paths.ErrorQueue); err != nil {
			t.Fatal(err)
		}
	}
	info, err := os.Stat(paths.ErrorQueue)
	if err != nil || info.Mode().Perm() != 0o666 {
		t.Errorf("got %v, %v; want a file with mode 0666", info, err)
	}
}

// TestShareErrorQueueDoesNotFollowSymlinks puts a symlink in place of the file. nginx's workers could do that, because they own the folder.
// Even when it runs as root, ShareErrorQueue must not change the owner or the mode of the link's target.
func TestShareErrorQueueDoesNotFollowSymlinks(t *testing.T) {
	if os.Geteuid() != 0 {
		t.Skip("only root can change the owner of a file")
	}
	paths := makeTestPaths(t)
	target := filepath.Join(t.TempDir(), "kept")
	if err := errors.Join(os.WriteFile(target, nil, 0o600), os.Symlink(target, paths.ErrorQueue)); err != nil {
		t.Fatal(err)
	}
	if err := ShareErrorQueue(paths.ErrorQueue); err != nil {
		t.Fatal(err)
	}
	var stat unix.Stat_t
	if err := unix.Stat(target, &stat); err != nil {
		t.Fatal(err)
	}
	if stat.Uid != 0 || stat.Mode&0o777 != 0o600 {
		t.Errorf("the symlink's target has owner %d and mode %o, want root and 0600", stat.Uid, stat.Mode)
	}
}
