package assemble

import (
	"errors"
	"os"
	"path/filepath"
	"testing"

	"golang.org/x/sys/unix"
)

// TestShareErrorQueue: whoever made the file, daemon and workers write to it.
func TestShareErrorQueue(t *testing.T) {
	p := places(t)
	for range 2 {
		if err := ShareErrorQueue(p.ErrorQueue); err != nil {
			t.Fatal(err)
		}
	}
	info, err := os.Stat(p.ErrorQueue)
	if err != nil || info.Mode().Perm() != 0o666 {
		t.Errorf("%v, %v", info, err)
	}
}

// TestRootGivesNoLinkAway: the folder is the workers' own, and what they have put there leads root nowhere.
func TestRootGivesNoLinkAway(t *testing.T) {
	if os.Geteuid() != 0 {
		t.Skip("only root gives files away")
	}
	p, kept := places(t), filepath.Join(t.TempDir(), "kept")
	if err := errors.Join(os.WriteFile(kept, nil, 0o600), os.Symlink(kept, p.ErrorQueue)); err != nil {
		t.Fatal(err)
	}
	if err := ShareErrorQueue(p.ErrorQueue); err != nil {
		t.Fatal(err)
	}
	var s unix.Stat_t
	if err := unix.Stat(kept, &s); err != nil || s.Uid != 0 || s.Mode&0o777 != 0o600 {
		t.Errorf("what a link led to belongs to %d, mode %o, %v", s.Uid, s.Mode, err)
	}
}
