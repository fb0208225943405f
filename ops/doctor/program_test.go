package doctor

import (
	"io/fs"
	"os"
	"slices"
	"strings"
	"testing"
)

// Root can run every program. What counts is whether the daemon's user can.
func TestTheDNSHookIsTriedAsTheDaemon(t *testing.T) {
	const refused = "fail acme.dns.hook: the user headgate cannot run … -> chgrp headgate … && chmod 0750 "
	for name, c := range map[string]struct {
		content string
		mode    fs.FileMode
		gid     int
		want    []string
	}{
		"only root may run it":         {"#!/bin/sh\n", 0o700, 0, []string{refused}},
		"a script that cannot be read": {"#!/bin/sh\n", 0o711, 0, []string{refused}},
		"a binary that cannot be read": {"\x7fELF", 0o711, 0, nil},
		"the daemon's group may":       {"#!/bin/sh\n", 0o750, 4712, nil},
	} {
		t.Run(name, func(t *testing.T) {
			r := packaged(t)
			hook := owned(t, "hook", c.mode, 0, c.gid)
			if err := os.WriteFile(hook, []byte(c.content), c.mode); err != nil {
				t.Fatal(err)
			}
			r.Config.ACME.Email = "ops@example.com"
			r.Config.ACME.DNS.Hook = hook
			r.acmeFiles(t.Context())
			// The test's folder is usually below /tmp.
			r.lines = slices.DeleteFunc(r.lines, func(l Line) bool { return strings.Contains(l.Message, "sandbox") })
			says(t, r, c.want...)
		})
	}
}

func TestFoldersThatTheSandboxHides(t *testing.T) {
	for path, want := range map[string]string{"/run/user/0/hook": "/run/user", "/tmp/no/hook": "/tmp", "/tmpl/hook": ""} {
		if got := hiddenFromUnits(path); got != want {
			t.Errorf("%s: got %q, want %q", path, got, want)
		}
	}
}
