package nginxproc

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"golang.org/x/sys/unix"
)

const scratchPrefix = ".aside-"

// EnsureOwnedFolders creates dir, the parent of nginx's temporary folders. It replaces each subfolder that belongs to another user,
// and returns their names. Call it as nginx's user. It is safe while nginx is running.
//
// The wrong owner comes from nginx -t, which creates the temporary folders for the calling user, or for "nobody" under root.
// The workers could not write to them, so each request with a body larger than the buffer would get 500.
func EnsureOwnedFolders(dir string) (repaired []string, err error) {
	if err := os.MkdirAll(dir, 0o770); err != nil { // the daemon's nginx -t makes folders in it
		return nil, fmt.Errorf("make the folder of temporary files: %w", err)
	}
	foreign, err := EntriesNotOwnedBy(dir, os.Geteuid())
	if err != nil {
		return nil, err
	}
	for _, name := range foreign {
		if err := replaceFolder(dir, name); err != nil {
			return repaired, err
		}
		repaired = append(repaired, name)
	}
	return repaired, nil
}

// EntriesNotOwnedBy lists the entries of dir that do not belong to uid.
func EntriesNotOwnedBy(dir string, uid int) ([]string, error) {
	entries, err := os.ReadDir(dir)
	if err != nil {
		return nil, fmt.Errorf("check the folder for temporary files: %w", err)
	}
	var names []string
	for _, e := range entries {
		var stat unix.Stat_t
		err := unix.Lstat(filepath.Join(dir, e.Name()), &stat)
		if err != nil {
			continue
		}
		isScratch := strings.HasPrefix(e.Name(), scratchPrefix)
		if int(stat.Uid) != uid && !isScratch {
			names = append(names, e.Name())
		}
	}
	return names, nil
}

// The new folder's mode is 0700, as if nginx had created it.
func replaceFolder(dir, name string) error {
	scratch, err := os.MkdirTemp(dir, scratchPrefix)
	if err != nil {
		return fmt.Errorf("make a folder for temporary files: %w", err)
	}
	path := filepath.Join(dir, name)
	// Swap the folders atomically, because nginx may be running. Fall back to two renames if the file system cannot do that.
	err = unix.Renameat2(unix.AT_FDCWD, scratch, unix.AT_FDCWD, path, unix.RENAME_EXCHANGE)
	if errors.Is(err, unix.EINVAL) {
		old := scratch + "-old"
		err = os.Rename(path, old)
		if err == nil {
			err = os.Rename(scratch, path)
		}
		scratch = old // as after the atomic swap, scratch names the old folder
	}
	if err != nil {
		return errors.Join(fmt.Errorf("replace %s, which belongs to another user: %w", path, err), os.Remove(scratch))
	}
	// The other user's folder is at the scratch path. Files in it that this user may not delete are harmless, and disappear at the next boot.
	_ = os.RemoveAll(scratch)
	return nil
}
