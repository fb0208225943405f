package proxyupdate

import (
	"os"
	"path/filepath"
	"testing"

	"golang.org/x/sys/unix"
)

// Package managers hold a write lock on a file while they install. A read lock, no lock or a missing file must not count.
// test/system/boot has the same check with the real apt and dnf.
func TestOnlyAWriteLockMeansThatPackagesAreBeingInstalled(t *testing.T) {
	file, err := os.Create(filepath.Join(t.TempDir(), ".rpm.lock"))
	if err != nil {
		t.Fatal(err)
	}
	defer file.Close()
	for _, kind := range []int16{unix.F_RDLCK, unix.F_WRLCK, unix.F_UNLCK} {
		if err := unix.FcntlFlock(file.Fd(), unix.F_SETLK, &unix.Flock_t{Type: kind}); err != nil {
			t.Fatal(err)
		}
		if got := anyLocked([]string{file.Name() + ".missing", file.Name()}); got != (kind == unix.F_WRLCK) {
			t.Errorf("with a lock of type %d, anyLocked returns %t", kind, got)
		}
	}
}
