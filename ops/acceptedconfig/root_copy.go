package acceptedconfig

import (
	"bytes"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"syscall"

	"headgate/config"
	"headgate/internal/statefile"
)

// The VIP process has the capability NET_ADMIN, and the daemon does not. So the VIP process must not take addresses and hook commands from
// the daemon's copy. Instead, root saves a second copy next to the configuration file, where the daemon cannot write
// (docs/design/daemon.md).

func (l Loader) RootCopyPath() string {
	file := l.NamedFile
	if file == "" {
		file = config.DefaultFile
	}
	return filepath.Join(filepath.Dir(file), "."+filepath.Base(file)+".accepted")
}

func (l Loader) loadRootCopy() (config.Config, error) {
	overrides, err := l.Overrides()
	if err != nil {
		return config.Config{}, err
	}
	return config.DetectHost().Load(l.RootCopyPath(), overrides, config.SourceOptional)
}

// SaveRootCopy replaces root's copy with the configuration file. It does nothing while that file is invalid.
func (l Loader) SaveRootCopy() error {
	file, err := l.Path()
	if err != nil || file == "" {
		return err
	}
	text, readErr := os.ReadFile(file)
	if readErr != nil || !l.isWorthSaving(file) {
		return nil //nolint:nilerr // headgate's systemd services report an invalid file
	}
	copyPath := l.RootCopyPath()
	if old, err := os.ReadFile(copyPath); err == nil && bytes.Equal(old, text) {
		return nil
	}
	info, err := os.Stat(file)
	if err != nil {
		return err
	}
	if err := statefile.WriteExact(copyPath, text, 0o600); err != nil {
		return fmt.Errorf("save the configuration for the VIP process: %w", err)
	}
	if stat, ok := info.Sys().(*syscall.Stat_t); ok {
		const keepOwner = -1
		if err := os.Chown(copyPath, keepOwner, int(stat.Gid)); err != nil {
			return err
		}
	}
	return os.Chmod(copyPath, info.Mode().Perm()&0o644)
}

// The template that the package installs, which has only comments, is never saved.
func (l Loader) isWorthSaving(file string) bool {
	candidate, err := l.Load(config.SourceOptional)
	if err != nil {
		return false
	}
	rootCopy, err := l.loadRootCopy()
	if err != nil {
		return candidate.HasSource() || candidate.NeedsSpeaker()
	}
	// A file that has lost its source was probably emptied by accident.
	if rootCopy.HasSource() && !candidate.HasSource() {
		return false
	}
	return CheckNewPaths(file, rootCopy, candidate) == nil
}

// TrustedByVIP makes the daemon's copy of the last accepted configuration safe for the VIP process:
//   - If root has a usable copy, all settings that the VIP process uses are taken from that copy.
//   - Otherwise the addresses in the daemon's copy are kept, but its hook commands are removed.
//
// warning lists the settings that were changed in this way. It is "" if there are none.
func (l Loader) TrustedByVIP(daemonCopy config.Config) (c config.Config, warning string) {
	var changedKeys []string
	if rootCopy, err := l.loadRootCopy(); err != nil {
		c, changedKeys = daemonCopy.WithoutHooks()
	} else {
		c, changedKeys = daemonCopy.WithVIPKeysOf(rootCopy)
		if c.Check() != nil {
			c = rootCopy // the two copies do not fit together, as when bgp.advertisements names a VIP that only one of them has
		}
	}
	if len(changedKeys) == 0 {
		return c, ""
	}
	return c, fmt.Sprintf("the VIP process does not use the last good values of %s, because root has not saved them: "+
		"fix the configuration file, then run `systemctl restart headgate-vip`", strings.Join(changedKeys, ", "))
}
