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

// daemon returns the account of the packaged units if root asks, because root itself can read files that the daemon cannot. ok is false if
// there is no such account, or the caller is not root.
func (r *run) daemon() (a account.Account, ok bool) {
	if r.Host.UID != 0 || r.Config.Proxy.Mode != config.External {
		return account.Account{}, false
	}
	return account.Find(r.Host.Root, account.Daemon)
}

// nginxUser is the user that root runs nginx as: the daemon's, if there is one, also in managed mode.
func (r *run) nginxUser() (a account.Account, ok bool) {
	if r.Host.UID != 0 {
		return account.Account{}, false
	}
	return account.Find(r.Host.Root, account.Daemon)
}

// readOurs reads a file that daemon or proxy may write: root does not follow where a link of theirs leads.
func (r *run) readOurs(path string) ([]byte, error) {
	if daemon, ok := r.daemon(); ok {
		return daemon.ReadFile(path)
	}
	return os.ReadFile(path) //nolint:gosec // our own
}

// proxyPID is the process ID of the running nginx, which its user writes; 0 where there is none.
func (r *run) proxyPID() int {
	text, err := r.readOurs(assemble.PathsOf(r.Config).PID)
	if err != nil {
		return 0
	}
	pid, err := strconv.Atoi(strings.TrimSpace(string(text)))
	if err != nil || pid < 0 {
		return 0
	}
	if name := r.process(pid).name; name != "nginx" && name != unknownProcess {
		return 0 // another program has that PID by now
	}
	return pid
}

// access asks the kernel whether the account may do to path what mode says (unix.R_OK, …): with access control lists and
// all. Only root may ask. The error is unix.EACCES when it may not.
func access(a account.Account, path string, mode uint32) error {
	return a.Look(func() error { return unix.Faccessat2(unix.AT_FDCWD, path, mode, unix.AT_EACCESS) })
}

// obstacle is the first of the folders above path, or path itself, that keeps the account from it.
func obstacle(a account.Account, path string) string {
	if absolute, err := filepath.Abs(path); err == nil {
		path = absolute
	}
	var above []string
	for dir := filepath.Dir(path); dir != "/" && dir != "."; dir = filepath.Dir(dir) {
		above = append([]string{dir}, above...)
	}
	for _, dir := range above {
		if errors.Is(access(a, dir, unix.X_OK), unix.EACCES) {
			return dir
		}
	}
	return path
}

// secretFile checks that the daemon, and nobody else, can read a file with secrets. what describes its content.
func (r *run) secretFile(path, what string) {
	if daemon, ok := r.daemon(); ok && !r.readable(daemon, path, what) {
		return
	}
	var stat unix.Stat_t
	if err := unix.Stat(path, &stat); err != nil {
		return // reported by whoever has read it
	}
	word := shell.Word(path)
	fix := "chmod 0600 " + word
	others := stat.Mode & 0o077
	if daemon, ok := account.Find(r.Host.Root, account.Daemon); ok {
		fix = "chgrp " + account.Daemon + " " + word + " && chmod 0640 " + word
		if int(stat.Gid) == daemon.GID {
			others = stat.Mode & 0o007
		}
	}
	if others != 0 {
		r.warn(fix, "%s holds %s and may be read by others (mode %04o)", path, what, stat.Mode&0o7777)
	}
}

// readable reports whether the daemon can read a file, and says so when not. What else is wrong with the file is reported elsewhere.
func (r *run) readable(daemon account.Account, path, what string) bool {
	if err := access(daemon, path, unix.R_OK); !errors.Is(err, unix.EACCES) {
		return true
	}
	if in := obstacle(daemon, path); in != path {
		r.fail(fmt.Sprintf("install -o root -g %s -m 0640 %s /etc/headgate/, and name that copy; or chmod o+x %s", account.Daemon, shell.Word(path), shell.Word(in)),
			"the daemon (user %s) cannot read %s, %s: it may not enter %s", daemon.Name, path, what, in)
		return false
	}
	word := shell.Word(path)
	r.fail("chgrp "+account.Daemon+" "+word+" && chmod 0640 "+word, "the daemon (user %s) cannot read %s, %s", daemon.Name, path, what)
	return false
}
