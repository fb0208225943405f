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

// OwnFolder makes dir, and has each folder in it belong to this user, who runs nginx. An nginx -t of another user, such as the
// daemon's before nginx was ever started, makes nginx's temporary folders as its own, and that of root gives them to nobody: then
// the workers cannot write to them, and each request whose body is larger than its buffer gets 500. nginx may run meanwhile. The
// names of the folders that another user had are in repaired.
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

// Foreign are the names of what lies in dir and belongs to another user than uid.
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

// replaceFolder puts a folder of this user, of the mode that nginx gives, in the place of one of another user.
func replaceFolder(dir, name string) error {
	fresh, err := os.MkdirTemp(dir, asidePrefix)
	if err != nil {
		return fmt.Errorf("make a folder for temporary files: %w", err)
	}
	path := filepath.Join(dir, name)
	// At once: nginx, which may run, finds the one or the other. Few file systems cannot do that.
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
	_ = os.RemoveAll(fresh) // what is in it may be another user's: it harms nobody, and goes with the next boot
	return nil
}
