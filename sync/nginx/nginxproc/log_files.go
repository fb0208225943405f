package nginxproc

import (
	"errors"
	"io/fs"
	"os"
	"syscall"
)

// makeLogsGroupWritable lets the proxy write to the log files that nginx -t has just created in dir.
//
// nginx -t runs as the daemon's user, and creates a missing log file with mode 0644. The proxy runs as another user, and so could not write
// to that file. The setgid bit of the folder has given the file the proxy's group, so it is enough to change the mode to 0660. Folders
// without that bit, and files of other users, are left alone.
func makeLogsGroupWritable(dir string) error {
	if info, err := os.Stat(dir); err != nil || info.Mode()&fs.ModeSetgid == 0 || !isOwnedByCurrentUser(info) {
		return nil // the folder was not set up by headgate's installation package
	}
	entries, err := os.ReadDir(dir)
	if err != nil {
		return err
	}
	root, err := os.OpenRoot(dir) // keeps Chmod from following a symbolic link out of the folder
	if err != nil {
		return err
	}
	defer root.Close()
	var errs []error
	for _, entry := range entries {
		info, err := entry.Info()
		if err != nil || !info.Mode().IsRegular() {
			continue
		}
		if isOwnedByCurrentUser(info) && info.Mode().Perm() != logMode {
			errs = append(errs, root.Chmod(entry.Name(), logMode))
		}
	}
	return errors.Join(errs...)
}

const logMode = 0o660

func isOwnedByCurrentUser(info fs.FileInfo) bool {
	stat, ok := info.Sys().(*syscall.Stat_t)
	return ok && int(stat.Uid) == os.Geteuid()
}
