package doctor

import (
	"errors"
	"io"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"strings"

	"golang.org/x/sys/unix"

	"headgate/internal/account"
	"headgate/internal/shell"
)

// checkProgram checks that headgate's systemd units can execute a configured program, such as a hook script. key is the name of the
// setting. It adds a line to the report only if there is a problem.
func (r *checker) checkProgram(key, path string) {
	if _, err := exec.LookPath(path); errors.Is(err, fs.ErrPermission) && r.Host.UID != 0 {
		r.warn("%s: %v", key, err).fix("run headgate check as root, or correct the file's mode")
		return
	} else if err != nil {
		r.fail("%s: %v", key, err).fix("correct the file, or its path in the configuration")
		return
	}
	daemon, hasDaemonAccount := r.daemonAccount()
	if !hasDaemonAccount {
		return
	}
	quotedPath := shell.Quote(path)
	installFix := "install -o root -g " + account.Daemon + " -m 0750 " + quotedPath + " /etc/headgate/, and use that copy in the configuration"
	// A script needs both read and execute permission, while a binary needs only execute permission.
	if errors.Is(accessAs(daemon, path, unix.R_OK|unix.X_OK), unix.EACCES) && !runsAsBinary(daemon, path) {
		if folder := blockingPath(daemon, path); folder != path {
			r.fail("%s: the user %s cannot run %s, because it may not enter %s", key, daemon.Name, path, folder).fix(installFix)
		} else {
			r.fail("%s: the user %s cannot run %s", key, daemon.Name, path).
				fix("chgrp " + account.Daemon + " " + quotedPath + " && chmod 0750 " + quotedPath)
		}
		return
	}
	if folder := hiddenFromUnits(path); folder != "" {
		r.warn("%s: the sandbox of the packaged units hides %s, so they cannot run %s", key, folder, path).fix(installFix)
	}
}

func runsAsBinary(a account.Account, path string) bool {
	if accessAs(a, path, unix.X_OK) != nil {
		return false
	}
	file, err := os.Open(path)
	if err != nil {
		return false
	}
	defer func() { _ = file.Close() }() // it was only read
	var start [2]byte
	_, err = io.ReadFull(file, start[:])
	return err == nil && string(start[:]) != "#!"
}

// hiddenFromUnits returns the folder above path that systemd hides from headgate's units (ProtectHome= or PrivateTmp=), or "" if there is
// none.
func hiddenFromUnits(path string) string {
	if target, err := filepath.EvalSymlinks(path); err == nil {
		path = target
	}
	for _, folder := range []string{"/home", "/root", "/run/user", "/tmp", "/var/tmp"} {
		if strings.HasPrefix(path, folder+"/") {
			return folder
		}
	}
	return ""
}
