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

// PlaceBodies makes nginx store large request bodies and cached responses on disk. nginx.conf points to folders in p.Temp, which is in
// memory. PlaceBodies replaces these folders with symlinks into p.Bodies, a folder on disk in the state directory.
//
// Call it only before starting nginx, because an nginx that is already running may lack write access to p.Bodies. If the workers cannot
// access p.Bodies, the folders stay in memory and the error wraps ErrBodiesInMemory.
func PlaceBodies(p Paths, worker Account) error {
	if worker.User != "" { // nginx starts as root, and its workers run as another user
		// Give the state directory to the workers' group so that they can traverse it. Its files are protected by their own modes.
		if err := os.Chown(filepath.Dir(p.Bodies), -1, worker.GID); err != nil {
			return fmt.Errorf("%w: %w", ErrBodiesInMemory, err)
		}
	}
	if !canTraverse(worker, filepath.Dir(p.Bodies)) {
		return fmt.Errorf("%w: the proxy's workers cannot enter the folders above %s", ErrBodiesInMemory, p.Bodies)
	}
	err := linkFoldersToDisk(p, worker, slices.Concat(nginxconf.TempFolders(), nginxconf.CacheFolders()))
	if err != nil || worker.User == "" {
		return err
	}
	return chownSavedState(p.Bodies, worker)
}

// chownSavedState keeps the workers' files readable after a change of proxy.user. os.Root confines a worker's symlinks.
func chownSavedState(folder string, worker Account) error {
	root, err := os.OpenRoot(folder)
	if err != nil {
		return err
	}
	for _, pattern := range []string{"quotas", "quotas/*", "logouts", "logouts/*", "bindings", "bindings/*"} {
		names, _ := fs.Glob(root.FS(), pattern) // It fails only for a malformed pattern.
		for _, name := range names {
			err = errors.Join(err, root.Lchown(name, worker.UID, worker.GID))
		}
	}
	return errors.Join(err, root.Close())
}

func linkFoldersToDisk(p Paths, worker Account, folders []string) error {
	for _, folder := range folders {
		target := filepath.Join(p.Bodies, folder)
		link := filepath.Join(p.Temp, folder)
		if err := os.MkdirAll(target, 0o700); err != nil {
			return fmt.Errorf("%w: %w", ErrBodiesInMemory, err)
		}
		if worker.User != "" {
			if err := errors.Join(os.Lchown(p.Bodies, worker.UID, worker.GID), os.Lchown(target, worker.UID, worker.GID)); err != nil {
				return fmt.Errorf("%w: %w", ErrBodiesInMemory, err)
			}
		}
		if current, err := os.Readlink(link); err == nil && current == target {
			continue
		}
		// Removing the old folder is safe for bodies, because nginx holds them as open, unlinked files. Cached responses are lost.
		if err := os.RemoveAll(link); err != nil {
			return fmt.Errorf("%w: %w", ErrBodiesInMemory, err)
		}
		if err := os.Symlink(target, link); err != nil {
			return fmt.Errorf("%w: %w", ErrBodiesInMemory, err)
		}
	}
	return nil
}

// ErrBodiesInMemory reports that large request bodies could not be moved to disk, and so stay in memory.
var ErrBodiesInMemory = errors.New("request bodies too large for memory are not kept on disk")

// The zero Account means this process.
func canTraverse(a Account, path string) bool {
	if a.User == "" {
		return unix.Access(path, unix.X_OK) == nil
	}
	for {
		var stat unix.Stat_t
		if err := unix.Stat(path, &stat); err != nil {
			return false
		}
		allowed := stat.Mode&unix.S_IXOTH != 0 // applies unless the account is root, the owner, or in the folder's group
		switch {
		case a.UID == 0:
			allowed = true
		case int(stat.Uid) == a.UID:
			allowed = stat.Mode&unix.S_IXUSR != 0
		case int(stat.Gid) == a.GID:
			allowed = stat.Mode&unix.S_IXGRP != 0
		}
		if !allowed {
			return false
		}
		parent := filepath.Dir(path)
		if parent == path {
			return true
		}
		path = parent
	}
}
