package nginxproc

import (
	"os"
	"path/filepath"
	"slices"
	"testing"

	"golang.org/x/sys/unix"
)

// TestEnsureOwnedFolders covers temporary folders that `nginx -t` has created for the wrong user: the empty folder "foreign", and the
// non-empty folder "full". Both must be replaced with empty folders of the current user. The current user's own folder, "mine", must keep
// its contents.
func TestEnsureOwnedFolders(t *testing.T) {
	if os.Geteuid() != 0 {
		t.Skip("changing the owner of a folder needs root")
	}
	dir := t.TempDir()
	for _, name := range []string{"mine/kept", "foreign", "full/file"} {
		if err := os.MkdirAll(filepath.Join(dir, name), 0o700); err != nil {
			t.Fatal(err)
		}
	}
	const nobody = 65534
	for _, name := range []string{"foreign", "full"} {
		if err := os.Chown(filepath.Join(dir, name), nobody, nobody); err != nil {
			t.Fatal(err)
		}
	}
	repaired, err := EnsureOwnedFolders(dir)
	if err != nil || !slices.Equal(repaired, []string{"foreign", "full"}) {
		t.Fatalf("want the two folders of the other user repaired, got %v, %v", repaired, err)
	}
	for _, name := range []string{"mine", "foreign", "full"} {
		var stat unix.Stat_t
		if err := unix.Stat(filepath.Join(dir, name), &stat); err != nil || stat.Uid != 0 || stat.Mode&0o777 != 0o700 {
			t.Errorf("%s: want owner root and mode 700, got %d and %o, %v", name, stat.Uid, stat.Mode, err)
		}
	}
	entries, err := os.ReadDir(dir)
	if err != nil || len(entries) != 3 {
		t.Errorf("want only the three folders, got %v, %v", entries, err)
	}
	if isMissing(filepath.Join(dir, "mine", "kept")) {
		t.Error("the current user's folder has lost its contents")
	}
	repaired, err = EnsureOwnedFolders(dir)
	if err != nil || len(repaired) > 0 {
		t.Errorf("want nothing to repair the second time, got %v, %v", repaired, err)
	}
}
