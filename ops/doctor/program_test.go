package doctor

import (
	"io/fs"
	"os"
	"slices"
	"strings"
	"testing"
)

// The daemon's user must be able to run the program in acme.dns.hook. The check runs as root, so it must not rely on its own access. A
// script needs both read and execute permission, while a binary needs only execute permission.
func TestDNSHookMustBeExecutableByDaemon(t *testing.T) {
	// A finding has the form "verdict message -> fix", and "…" stands for omitted text.
	const cannotRun = "fail acme.dns.hook: the user headgate cannot run … -> chgrp headgate … && chmod 0750 "
	for name, c := range map[string]struct {
		content string
		mode    fs.FileMode
		gid     int // the file's group: 0 is root, and 4712 is the daemon's group; the owner is always root
		want    []string
	}{
		"only root may run it":         {"#!/bin/sh\n", 0o700, 0, []string{cannotRun}},
		"a script that cannot be read": {"#!/bin/sh\n", 0o711, 0, []string{cannotRun}},
		"a binary that cannot be read": {"\x7fELF", 0o711, 0, nil},
		"the daemon's group may":       {"#!/bin/sh\n", 0o750, 4712, nil},
	} {
		t.Run(name, func(t *testing.T) {
			r := newPackagedHostChecker(t)
			hook := createOwnedFile(t, "hook", c.mode, 0, c.gid)
			if err := os.WriteFile(hook, []byte(c.content), c.mode); err != nil {
				t.Fatal(err)
			}
			r.Config.ACME.Email = "ops@example.com"
			r.Config.ACME.DNS.Hook = hook
			r.checkACMEFiles(t.Context())
			// Ignore the finding that the systemd sandbox hides the hook. It appears because the test's folder is usually below /tmp.
			r.lines = slices.DeleteFunc(r.lines, func(l Line) bool { return strings.Contains(l.Message, "sandbox") })
			expectFindings(t, r, c.want...)
		})
	}
}

// The systemd sandbox of headgate's services hides some folders. hiddenFromUnits returns the hidden folder that contains a path, or "".
func TestFoldersThatTheSandboxHides(t *testing.T) {
	for path, want := range map[string]string{"/run/user/0/hook": "/run/user", "/tmp/no/hook": "/tmp", "/tmpl/hook": ""} {
		if got := hiddenFromUnits(path); got != want {
			t.Errorf("%s: got %q, want %q", path, got, want)
		}
	}
}
