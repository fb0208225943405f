package main

import (
	"bytes"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"syscall"

	"github.com/spf13/cobra"

	"headgate/config"
	"headgate/daemon"
	"headgate/internal/statefile"
	"headgate/sync/assemble"
)

// The VIP process has the capability NET_ADMIN, and the daemon does not. The daemon writes the last accepted configuration, so the
// VIP process must not take its addresses and hooks from there. Instead, root saves a second copy beside the configuration file,
// where the daemon cannot write (docs/design/0052-last-accepted-configuration.md).

// rootsCopy is the path of that copy: /etc/headgate/.headgate.yaml.accepted for the default file.
func rootsCopy(cmd *cobra.Command) string {
	file := cmd.Flag("config").Value.String()
	if file == "" {
		file = config.DefaultFile
	}
	return filepath.Join(filepath.Dir(file), "."+filepath.Base(file)+".accepted")
}

func loadRootsCopy(cmd *cobra.Command) (config.Config, error) {
	overrides, err := givenFlags(cmd)
	if err != nil {
		return config.Config{}, err
	}
	return assemble.Host().Load(rootsCopy(cmd), overrides, config.NoSource)
}

func newVIPSaveConfig() *cobra.Command {
	cmd := &cobra.Command{
		Use:   "save-config",
		Short: "Save a valid configuration for the VIP process (for ExecStartPre)",
		Long: `save-config copies a valid configuration file to .headgate.yaml.accepted in the same folder, where only root can change it. If
the file is invalid at a later start, the VIP process takes the keys below vip and gossip from this copy.

The units run this command when they start or reload. It changes nothing while the configuration file is invalid.`,
		Example: `  ExecStartPre=-+/usr/bin/headgate vip save-config`,
		Args:    cobra.NoArgs,
		RunE:    func(cmd *cobra.Command, _ []string) error { return failed(saveRootsCopy(cmd)) },
	}
	configFlags(cmd)
	return cmd
}

func saveRootsCopy(cmd *cobra.Command) error {
	file, err := configFile(cmd)
	if err != nil || file == "" {
		return err
	}
	text, readErr := os.ReadFile(file)
	if readErr != nil || !isWorthSaving(cmd, file) {
		return nil //nolint:nilerr // the units report an invalid file
	}
	saved := rootsCopy(cmd)
	if old, err := os.ReadFile(saved); err == nil && bytes.Equal(old, text) {
		return nil
	}
	info, err := os.Stat(file)
	if err != nil {
		return err
	}
	if err := statefile.WriteExact(saved, text, 0o600); err != nil {
		return fmt.Errorf("save the configuration for the VIP process: %w", err)
	}
	// The copy gets the group and the readers of the original.
	if stat, ok := info.Sys().(*syscall.Stat_t); ok {
		if err := os.Chown(saved, -1, int(stat.Gid)); err != nil {
			return err
		}
	}
	return os.Chmod(saved, info.Mode().Perm()&0o644)
}

// isWorthSaving reports whether the file is valid, and may replace root's copy. The package's file of comments is not worth saving.
func isWorthSaving(cmd *cobra.Command, file string) bool {
	c, err := loadConfig(cmd, config.NoSource)
	if err != nil {
		return false
	}
	saved, err := loadRootsCopy(cmd)
	if err != nil {
		return c.HasSource() || c.SharesAddresses()
	}
	return (c.HasSource() || !saved.HasSource()) && daemon.CheckNewPaths(file, saved, c) == nil
}

// refreshRootsCopy brings an existing copy up to date after root has reloaded the configuration.
func refreshRootsCopy(cmd *cobra.Command) {
	if _, err := os.Stat(rootsCopy(cmd)); err != nil || os.Geteuid() != 0 {
		return
	}
	if err := saveRootsCopy(cmd); err != nil {
		_, _ = fmt.Fprintf(cmd.ErrOrStderr(), "headgate: warning: %v\n", err) // the reload itself is done
	}
}

// trustedByVIP returns the last accepted configuration with the keys of the VIP process taken from root's copy. A host without that
// copy keeps its addresses, but runs no hook. fault names the keys whose accepted values are not used.
func trustedByVIP(cmd *cobra.Command, accepted config.Config) (c config.Config, fault string) {
	var differing []string
	if saved, err := loadRootsCopy(cmd); err != nil {
		c, differing = accepted.WithoutHooks()
	} else if c, differing = accepted.WithVIPKeysOf(saved); c.Check() != nil {
		c = saved // the two copies do not fit together, as when bgp.advertisements names a VIP that only one of them has
	}
	if len(differing) == 0 {
		return c, ""
	}
	return c, fmt.Sprintf("the VIP process does not use the last accepted values of %s, because root has not saved them: "+
		"fix the configuration file, then run `systemctl restart headgate-vip`", strings.Join(differing, ", "))
}
