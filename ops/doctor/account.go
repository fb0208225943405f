package doctor

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"

	"headgate/config"
	"headgate/internal/account"
	"headgate/internal/shell"
	"headgate/sync/assemble"
)

// daemonAccount returns the user account under which headgate's package runs the daemon. File checks must use that account, because root
// can read files that the daemon cannot.
//
// ok is false if the caller is not root, or if the account does not exist. It is also false unless proxy.mode is external, the package's
// setup, in which nginx runs as its own systemd unit.
func (r *checker) daemonAccount() (a account.Account, ok bool) {
	if r.Host.UID != 0 || r.Config.Proxy.Mode != config.External {
		return account.Account{}, false
	}
	return account.Find(r.Host.Root, account.Daemon)
}

// accountForTestNginx returns the account under which a check runs nginx, so that nginx does not run as root. Unlike daemonAccount, this
// function returns it for every proxy.mode.
func (r *checker) accountForTestNginx() (a account.Account, ok bool) {
	if r.Host.UID != 0 {
		return account.Account{}, false
	}
	return account.Find(r.Host.Root, account.Daemon)
}

// readAsDaemon reads a file that the daemon or the proxy can write. It drops root's privileges, because the file could have been
// replaced with a symlink to a file that only root may read.
func (r *checker) readAsDaemon(path string) ([]byte, error) {
	if daemon, ok := r.daemonAccount(); ok {
		return daemon.ReadFile(path)
	}
	return os.ReadFile(path) // There is no separate account whose permissions could be used.
}

func (r *checker) proxyPID() int {
	text, err := r.readAsDaemon(assemble.PathsOf(r.Config).PID)
	if err != nil {
		return 0
	}
	pid, err := strconv.Atoi(strings.TrimSpace(string(text)))
	if err != nil || pid < 0 {
		return 0
	}
	if name := r.describeProcess(pid).name; name != "nginx" && name != unknownProcess { // A name that cannot be read may be nginx.
		return 0 // another program has that PID by now
	}
	return pid
}

// accessAs checks whether the account has a permission such as unix.R_OK on path, and returns unix.EACCES if not. It asks the kernel,
// so access control lists are respected. Only root can call it.
func accessAs(a account.Account, path string, mode uint32) error {
	return a.WithFileAccess(func() error { return unix.Faccessat2(unix.AT_FDCWD, path, mode, unix.AT_EACCESS) })
}

func blockingPath(a account.Account, path string) string {
	if absolute, err := filepath.Abs(path); err == nil {
		path = absolute
	}
	var parents []string
	for dir := filepath.Dir(path); dir != "/" && dir != "."; dir = filepath.Dir(dir) {
		parents = append([]string{dir}, parents...)
	}
	for _, dir := range parents {
		if errors.Is(accessAs(a, dir, unix.X_OK), unix.EACCES) {
			return dir
		}
	}
	return path
}

// checkSecretFile checks that the daemon can read a file with secrets, and that other users cannot. description names its content.
func (r *checker) checkSecretFile(path, description string) {
	if daemon, ok := r.daemonAccount(); ok && !r.checkReadable(daemon, path, description) {
		return
	}
	var stat unix.Stat_t
	if err := unix.Stat(path, &stat); err != nil {
		return // the check that reads the file reports this error
	}
	quotedPath := shell.Quote(path)
	fix := "chmod 0600 " + quotedPath
	const groupBits, otherBits = 0o070, 0o007
	excessPermissions := stat.Mode & (groupBits | otherBits)
	if daemon, ok := account.Find(r.Host.Root, account.Daemon); ok {
		fix = "chgrp " + account.Daemon + " " + quotedPath + " && chmod 0640 " + quotedPath
		if int(stat.Gid) == daemon.GID {
			excessPermissions = stat.Mode & otherBits // the daemon's own group may have access
		}
	}
	if excessPermissions != 0 {
		r.warn("%s holds %s and may be read by others (mode %04o)", path, description, stat.Mode&0o7777).fix(fix)
	}
}

// Errors other than a lack of permission are left to other checks.
func (r *checker) checkReadable(daemon account.Account, path, description string) bool {
	if err := accessAs(daemon, path, unix.R_OK); !errors.Is(err, unix.EACCES) {
		return true
	}
	if blocked := blockingPath(daemon, path); blocked != path {
		fix := fmt.Sprintf("install -o root -g %s -m 0640 %s /etc/headgate/, and use that copy in the configuration; or chmod o+x %s",
			account.Daemon, shell.Quote(path), shell.Quote(blocked))
		r.fail("the daemon (user %s) cannot read %s, %s: it has no permission to enter %s", daemon.Name, path, description, blocked).fix(fix)
		return false
	}
	quotedPath := shell.Quote(path)
	fix := "chgrp " + account.Daemon + " " + quotedPath + " && chmod 0640 " + quotedPath
	r.fail("the daemon (user %s) cannot read %s, %s", daemon.Name, path, description).fix(fix)
	return false
}
