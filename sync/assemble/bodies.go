package assemble

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"

	"golang.org/x/sys/unix"

	"headgate/gateway/nginxconf"
)

// PlaceBodies makes nginx keep large bodies and cached answers on disk. nginx.conf names folders in the runtime directory, which is in memory, and these become
// links to p.Bodies. Whoever starts nginx calls it. A running nginx that may not write there keeps its folders until it restarts. If the
// workers cannot reach p.Bodies, the folders stay in memory, and the error wraps ErrBodies.
func PlaceBodies(p Paths, worker Account) error {
	if worker.User != "" {
		// The workers only pass through; the files there have their own modes.
		if err := os.Chown(filepath.Dir(p.Bodies), -1, worker.GID); err != nil {
			return fmt.Errorf("%w: %w", ErrBodies, err)
		}
	}
	if !reaches(worker, filepath.Dir(p.Bodies)) {
		return fmt.Errorf("%w: the proxy's workers cannot pass through to %s", ErrBodies, p.Bodies)
	}
	return place(p, worker, slices.Concat(nginxconf.TempFolders(), nginxconf.CacheFolders()))
}

// PlaceCache links the folders of the response cache for an nginx that an older release has started. It does nothing unless that nginx
// has its bodies on disk: otherwise it may not write there.
func PlaceCache(p Paths) error {
	if info, err := os.Lstat(filepath.Join(p.Temp, nginxconf.TempFolders()[0])); err == nil && info.Mode()&fs.ModeSymlink != 0 {
		return place(p, Account{}, nginxconf.CacheFolders())
	}
	return nil
}

func place(p Paths, worker Account, folders []string) error {
	for _, kind := range folders {
		target := filepath.Join(p.Bodies, kind)
		link := filepath.Join(p.Temp, kind)
		if err := os.MkdirAll(target, 0o700); err != nil {
			return fmt.Errorf("%w: %w", ErrBodies, err)
		}
		if worker.User != "" {
			if err := errors.Join(os.Lchown(p.Bodies, worker.UID, worker.GID), os.Lchown(target, worker.UID, worker.GID)); err != nil {
				return fmt.Errorf("%w: %w", ErrBodies, err)
			}
		}
		if now, err := os.Readlink(link); err == nil && now == target {
			continue
		}
		// Bodies in it have no name, because nginx holds them open. Cached answers are lost.
		if err := os.RemoveAll(link); err != nil {
			return fmt.Errorf("%w: %w", ErrBodies, err)
		}
		if err := os.Symlink(target, link); err != nil {
			return fmt.Errorf("%w: %w", ErrBodies, err)
		}
	}
	return nil
}

// ErrBodies reports that large bodies stay in memory.
var ErrBodies = errors.New("request bodies too large for memory are not kept on disk")

// reaches reports whether the account may pass through all folders of a path. The zero Account is this process.
func reaches(a Account, path string) bool {
	if a.User == "" {
		return unix.Access(path, unix.X_OK) == nil
	}
	for ; ; path = filepath.Dir(path) {
		var s unix.Stat_t
		if err := unix.Stat(path, &s); err != nil {
			return false
		}
		may := s.Mode&unix.S_IXOTH != 0
		switch {
		case a.UID == 0:
			may = true
		case int(s.Uid) == a.UID:
			may = s.Mode&unix.S_IXUSR != 0
		case int(s.Gid) == a.GID:
			may = s.Mode&unix.S_IXGRP != 0
		}
		if !may || path == filepath.Dir(path) {
			return may
		}
	}
}
