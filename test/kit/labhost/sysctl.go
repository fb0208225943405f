package labhost

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
)

// packagedSysctls is the file that the packages install as /usr/lib/sysctl.d/50-headgate.conf.
const packagedSysctls = "systemd/headgate.sysctl"

// kernelDefaults undoes what a new namespace inherits from the machine that runs the tests. Docker, for example, turns forwarding on.
const kernelDefaults = `
net.ipv4.ip_forward = 0
net.ipv4.conf.*.rp_filter = 0
net.ipv4.conf.*.accept_redirects = 1
`

// applyEdgeSysctls gives a simulated gateway host the sysctl settings of a real installation. It must run inside the host's namespace.
// Interfaces that are added later inherit the "default" settings.
func applyEdgeSysctls() error {
	packaged, err := readFromRepository(packagedSysctls)
	if err != nil {
		return err
	}
	for line := range strings.Lines(kernelDefaults + packaged) {
		if err := applySysctl(strings.TrimSpace(line)); err != nil {
			return err
		}
	}
	return nil
}

// applySysctl applies one line in the format of sysctl.d(5). Unlike systemd, it reports an unknown key even if the line begins with "-",
// so that a typo in the packaged file fails the tests.
func applySysctl(line string) error {
	if line == "" || strings.HasPrefix(line, "#") {
		return nil
	}
	key, value, found := strings.Cut(strings.TrimPrefix(line, "-"), "=")
	if !found || !strings.HasPrefix(key, "net.") {
		return fmt.Errorf("%q: want net.KEY = VALUE, because other settings would change the whole machine", line)
	}
	paths, err := filepath.Glob("/proc/sys/" + strings.ReplaceAll(strings.TrimSpace(key), ".", "/"))
	if len(paths) == 0 {
		return fmt.Errorf("%q: a network namespace has no such setting", line)
	}
	for _, path := range paths {
		err = errors.Join(err, os.WriteFile(path, []byte(strings.TrimSpace(value)), 0o644))
	}
	return err
}

// readFromRepository looks for a file from the working directory upwards, because each test runs in its own package's folder.
func readFromRepository(name string) (string, error) {
	dir, err := os.Getwd()
	if err != nil {
		return "", err
	}
	for ; dir != filepath.Dir(dir); dir = filepath.Dir(dir) {
		if text, err := os.ReadFile(filepath.Join(dir, name)); !errors.Is(err, fs.ErrNotExist) {
			return string(text), err
		}
	}
	return "", fmt.Errorf("%s was not found; run this program inside the repository", name)
}
