package doctor

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strconv"

	"golang.org/x/sys/unix"

	"headgate/config"
	"headgate/internal/account"
	"headgate/internal/shell"
	"headgate/sync/assemble"
)

func (r *checker) checkFolders(context.Context) {
	p := assemble.PathsOf(r.Config)
	for _, f := range []struct {
		path string
		mode fs.FileMode
	}{
		{r.Config.StateDir, privateMode},
		{r.Config.RuntimeDir, traversableMode},
		{p.ProxyDir, privateMode}, // This folder and the next one are inside the runtime folder.
		{filepath.Join(r.Config.RuntimeDir, "admin"), privateMode},
	} {
		parent := filepath.Dir(f.path)
		if _, err := os.Stat(parent); err != nil && parent == r.Config.RuntimeDir {
			continue // the missing runtime folder has its own line in the report
		}
		r.checkFolder(f.path, f.mode)
	}
	r.checkDiskSpace(r.Config.StateDir)
}

// privateMode is for folders with keys or sockets. traversableMode is for the runtime folder, which nginx's workers must enter.
const (
	privateMode     fs.FileMode = 0o750
	traversableMode fs.FileMode = 0o755
)

func (r *checker) checkFolder(path string, wantedMode fs.FileMode) {
	if r.reportUntrustedSymlink(path) {
		return
	}
	info, err := os.Stat(path)
	switch {
	case errors.Is(err, fs.ErrNotExist), errors.Is(err, unix.ENOTDIR):
		r.checkMissingFolder(path, wantedMode)
	case err != nil:
		r.fail("%s: %v", path, err).fix("run headgate check as the user who runs the daemon")
	case !info.IsDir():
		r.fail("%s is not a folder", path).fix("mv " + shell.Quote(path) + " " + shell.Quote(path+".old"))
	default:
		r.checkExistingFolder(path, info.Mode().Perm(), wantedMode)
	}
}

// reportUntrustedSymlink adds a failure and returns true if root finds another user's symlink instead of a folder. The usual fixes
// must not be suggested then, because chown and chmod would change the link's target.
func (r *checker) reportUntrustedSymlink(path string) bool {
	if r.Host.UID != 0 {
		return false
	}
	var s unix.Stat_t
	if err := unix.Lstat(path, &s); err != nil {
		return false
	}
	isSymlink := s.Mode&unix.S_IFMT == unix.S_IFLNK
	if !isSymlink || s.Uid == 0 {
		return false
	}
	r.fail("%s is a symbolic link that user %d owns, but should be a folder", path, s.Uid).fix("rm " + shell.Quote(path))
	return true
}

func (r *checker) checkMissingFolder(path string, wantedMode fs.FileMode) {
	parent := nearestExisting(path)
	info, err := os.Stat(parent)
	if err == nil && !info.IsDir() {
		r.fail("%s cannot be created: %s is not a folder", path, parent).fix("mv " + shell.Quote(parent) + " " + shell.Quote(parent+".old"))
		return
	}
	if err == nil {
		err = r.testWriteAccess(parent)
	}
	if err != nil {
		owner := strconv.Itoa(r.Host.UID)
		if _, ok := r.daemonAccount(); ok {
			owner = account.Daemon
		}
		r.fail("%s does not exist, and the daemon cannot create it in %s: %v", path, parent, err).
			fix(fmt.Sprintf("install -d -m %04o -o %s %s", wantedMode, owner, shell.Quote(path)))
		return
	}
	r.ok("%s does not exist; the daemon will create it", path)
}

func (r *checker) checkExistingFolder(path string, mode, wantedMode fs.FileMode) {
	const anyAccessForOthers, executeForOthers = 0o007, 0o001
	err := r.testWriteAccess(path)
	daemon, testedAsDaemon := r.daemonAccount()
	switch {
	case errors.Is(err, unix.EROFS):
		r.fail("%s is on a file system that is mounted read-only", path).fix("mount -o remount,rw " + shell.Quote(path))
	case err != nil && testedAsDaemon:
		r.fail("%s cannot be written by the daemon (user %s): %v", path, daemon.Name, err).fix("chown " + daemon.Name + " " + shell.Quote(path))
	case err != nil:
		r.fail("%s cannot be written by this user (UID %d): %v", path, r.Host.UID, err).
			fix("chown " + strconv.Itoa(r.Host.UID) + " " + shell.Quote(path))
	case wantedMode == privateMode && mode&anyAccessForOthers != 0:
		r.fail("%s is open to all users of this host (mode %04o): it holds keys or sockets", path, mode).
			fix("chmod 0750 " + shell.Quote(path))
	case wantedMode == traversableMode && mode&executeForOthers == 0:
		r.warn("the proxy's workers cannot enter %s (mode %04o), but need the files below it", path, mode).fix("chmod 0755 " + shell.Quote(path))
	default:
		r.ok("%s is writable, mode %04o", path, mode)
	}
}

func nearestExisting(path string) string {
	for path != "/" {
		if _, err := os.Stat(path); err == nil {
			return path
		}
		path = filepath.Dir(path)
	}
	return path
}

func (r *checker) testWriteAccess(path string) error {
	if daemon, ok := r.daemonAccount(); ok {
		return accessAs(daemon, path, unix.W_OK|unix.X_OK)
	}
	return unix.Faccessat(unix.AT_FDCWD, path, unix.W_OK|unix.X_OK, unix.AT_EACCESS)
}

// These constants size the disk space for the state log, the file in which the daemon saves the proxy's configuration. The log grows to
// twice the size of that configuration before it is compacted. The compaction writes a new file next to it, which makes three copies.
const (
	logCopies     = 3
	minFreeSpace  = 16 * config.MiB
	minFreeInodes = 64
)

func (r *checker) checkDiskSpace(path string) {
	path = nearestExisting(path)
	var s unix.Statfs_t
	if err := unix.Statfs(path, &s); err != nil {
		r.warn("the space left in %s is not known: %v", path, err)
		return
	}
	free := config.Size(s.Bavail) * config.Size(s.Bsize)   // a disk has less than 2^63 bytes
	neededForLog := logCopies * r.Config.Proxy.StateMemory // StateMemory limits the size of the proxy's configuration.
	mib := func(n config.Size) int64 { return int64(n / config.MiB) }
	lacksInodes := s.Files > 0 && s.Ffree < minFreeInodes // A file system without a limit on inodes reports 0 files.
	switch {
	case free < minFreeSpace || lacksInodes:
		r.fail("%d MiB and %d inodes are left for %s: the state log cannot be written", mib(free), s.Ffree, path).
			fix("make room on the file system of " + path)
	case free < neededForLog:
		r.warn("%d MiB are left for %s; a full state log needs %d MiB while it is compacted", mib(free), path, mib(neededForLog)).
			fix("make room on the file system of " + path)
	default:
		r.ok("%d MiB are left for %s", mib(free), path)
	}
}
