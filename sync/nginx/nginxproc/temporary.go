package nginxproc

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"golang.org/x/sys/unix"
)

// asidePrefix begins the names of folders that were moved aside.
const asidePrefix = ".aside-"

// OwnFolder creates dir, and makes each folder in it belong to this user, who runs nginx. It returns the names of those that had another
// owner. nginx may be running.
//
// nginx -t creates the temporary folders for the user who runs it, or for "nobody" under root. Workers could then not write to them, and each
// request with a body larger than its buffer would get 500.
func OwnFolder(dir string) (repaired []string, err error) {
	if err := os.MkdirAll(dir, 0o770); err != nil { //nolint:gosec // the daemon's nginx -t makes folders in it
		return nil, fmt.Errorf("make the folder of temporary files: %w", err)
	}
	foreign, err := Foreign(dir, os.Geteuid())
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

// Foreign lists the entries of dir that do not belong to uid.
func Foreign(dir string, uid int) ([]string, error) {
	entries, err := os.ReadDir(dir)
	if err != nil {
		return nil, fmt.Errorf("look at the folder of temporary files: %w", err)
	}
	var names []string
	for _, e := range entries {
		var s unix.Stat_t
		err := unix.Lstat(filepath.Join(dir, e.Name()), &s)
		if err == nil && int(s.Uid) != uid && !strings.HasPrefix(e.Name(), asidePrefix) {
			names = append(names, e.Name())
		}
	}
	return names, nil
}

// replaceFolder replaces a folder of another user by an empty one of this user, with the mode that nginx gives it.
func replaceFolder(dir, name string) error {
	fresh, err := os.MkdirTemp(dir, asidePrefix)
	if err != nil {
		return fmt.Errorf("make a folder for temporary files: %w", err)
	}
	path := filepath.Join(dir, name)
	// Swap atomically, because nginx may be running. A few file systems cannot do that.
	err = unix.Renameat2(unix.AT_FDCWD, fresh, unix.AT_FDCWD, path, unix.RENAME_EXCHANGE)
	if errors.Is(err, unix.EINVAL) {
		old := fresh + "-old"
		if err = os.Rename(path, old); err == nil {
			err = os.Rename(fresh, path)
		}
		fresh = old
	}
	if err != nil {
		return errors.Join(fmt.Errorf("replace %s, which belongs to another user: %w", path, err), os.Remove(fresh))
	}
	_ = os.RemoveAll(fresh) // another user's files may stay; they do no harm, and go with the next boot
	return nil
}
