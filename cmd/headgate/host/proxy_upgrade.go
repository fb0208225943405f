package host

import (
	"errors"
	"fmt"
	"os"

	"github.com/spf13/cobra"
	"golang.org/x/sys/unix"

	"headgate/cmd/headgate/cli"
	"headgate/component/proxyupdate"
	"headgate/config"
	"headgate/ops/proxyunit"
	"headgate/sync/assemble"
	"headgate/sync/nginx/nginxproc"
)

func newProxyUpgrade() *cobra.Command {
	var force bool
	cmd := proxyCommand(&cobra.Command{
		Use:   "upgrade",
		Short: "Replace the running nginx with the one on disk, without losing a request",
		Long: `upgrade first tests the nginx on disk, without traffic. If it can serve, and has all features that are in use, it is started on
the listeners of the running one. The old nginx then accepts no more requests, and ends with its last connection.

The daemon does the same by itself after an update of nginx or of a library, unless proxy.autoUpgrade is off. Unlike
the daemon, this command waits neither for the package manager nor for the other hosts. Run it as root.

Exit codes:
  0  done, or nginx does not run
  1  not done, and the old one keeps serving; the reason is printed
  3  invalid usage or configuration`,
		Example: `  headgate proxy upgrade
  headgate proxy upgrade --force`,
	}, func(cmd *cobra.Command, proxy *proxyunit.Proxy) error {
		result, err := proxy.Upgrade(cmd.Context(), force)
		return reportUpgrade(cmd, result, err)
	})
	cmd.Flags().BoolVar(&force, "force", false, "switch even if the new nginx fails the trial, or lacks a feature that is in use")
	upgradeAsNginxUser := cmd.RunE
	upgradeUnderSystemd := withMainPIDUpdate(upgradeAsNginxUser)
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		c, err := cli.LoadConfig(cmd, config.SourceOptional)
		if err == nil && c.Proxy.Mode == config.Managed {
			result, err := proxyupdate.Upgrade{Config: c, Force: force}.RunInDaemon(cmd.Context())
			return cli.Failed(reportUpgrade(cmd, result, err))
		}
		return upgradeUnderSystemd(cmd, args)
	}
	return cmd
}

// While the old master is still running to finish its connections, systemd learns the new PID only through a reload of the unit.
func withMainPIDUpdate(upgrade runFunc) runFunc {
	return func(cmd *cobra.Command, args []string) error {
		if os.Geteuid() != 0 {
			// Only root may reload the unit. If root has started the command, this process is the child that runs as nginx's user, and the
			// parent reloads the unit afterwards.
			return upgrade(cmd, args)
		}
		pidBefore, beforeErr := nginxproc.MainPID(cmd.Context(), assemble.ProxyUnit)
		if err := upgrade(cmd, args); err != nil {
			return err
		}
		pidAfter, afterErr := nginxproc.MainPID(cmd.Context(), assemble.ProxyUnit)
		if beforeErr != nil || afterErr != nil || pidBefore == 0 {
			return nil //nolint:nilerr // the upgrade has succeeded, and there is no running unit to update
		}
		tracksOldMaster := pidBefore == pidAfter && isRunning(pidBefore)
		if !tracksOldMaster {
			return nil
		}
		if err := nginxproc.ReloadUnit(cmd.Context(), assemble.ProxyUnit); err != nil {
			cmd.PrintErrf("systemd could not be updated, and will track the new nginx only after the old one has exited: %v\n", err)
		}
		return nil
	}
}

// isRunning uses the signal 0, which only tests whether the process exists.
func isRunning(pid int) bool { return unix.Kill(pid, 0) == nil }

func reportUpgrade(cmd *cobra.Command, result proxyupdate.Result, err error) error {
	switch {
	case errors.Is(err, nginxproc.ErrNotRunning):
		_, err := fmt.Fprintln(cmd.OutOrStdout(), "nginx is not running: there is nothing to upgrade")
		return err
	case errors.As(err, new(*proxyupdate.RejectedError)):
		return fmt.Errorf("%w\nThe old nginx keeps serving; %s", err, proxyupdate.RestartWarning)
	case err != nil:
		return err
	}
	if result.IgnoredTrialError != "" {
		cmd.PrintErrln("Warning:", result.IgnoredTrialError)
	}
	_, err = fmt.Fprintf(cmd.OutOrStdout(), "nginx was replaced: the new master process has PID %d\n", result.MasterPID)
	return err
}
