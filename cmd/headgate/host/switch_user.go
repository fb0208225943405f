package host

import (
	"fmt"
	"os"

	"github.com/spf13/cobra"
	"golang.org/x/sys/unix"

	"headgate/cmd/headgate/cli"
	"headgate/config"
	"headgate/internal/account"
)

// unit describes the user and the capabilities of one of headgate's systemd units. If root starts a unit's command by hand, the
// command first switches to that user, and keeps only these capabilities.
type unit struct {
	user         string // "" stands for the owner of stateDir and runtimeDir
	capabilities []int
}

func daemonUnit() unit { return unit{capabilities: []int{unix.CAP_NET_BIND_SERVICE}} }
func proxyUnit() unit {
	return unit{user: account.Proxy, capabilities: []int{unix.CAP_NET_BIND_SERVICE}}
}
func vipUnit() unit {
	return unit{capabilities: []int{unix.CAP_NET_ADMIN, unix.CAP_NET_RAW, unix.CAP_SYS_NICE}}
}

func (u unit) targetAccount(cmd *cobra.Command) (target account.Account, mustSwitch bool, err error) {
	if os.Geteuid() != 0 {
		return target, false, nil
	}
	folders, err := dataDirs(cmd)
	if err != nil {
		return target, false, err
	}
	target, mustSwitch = account.ForFolders(u.user, folders...)
	return target, mustSwitch, nil
}

func dataDirs(cmd *cobra.Command) ([]string, error) {
	c, loadErr := cli.LoadConfig(cmd, config.SourceOptional)
	if loadErr == nil {
		return []string{c.RuntimeDir, c.StateDir}, nil
	}
	runtimeDir, stateDir := configLoader(cmd).SalvageFolders()
	if runtimeDir == "" || stateDir == "" {
		return nil, loadErr
	}
	return []string{runtimeDir, stateDir}, nil
}

type runFunc = func(*cobra.Command, []string) error

func runAs(u unit, run runFunc) runFunc { return switchUser(u, run, runInChild) }

// serveAs is like runAs, but for a long-running process. Without a terminal, it replaces the current process instead of starting a
// child, so that systemd keeps watching the same PID. It refuses unknown variables, so that a typo in a unit is not silently ignored.
func serveAs(u unit, run runFunc) runFunc {
	checkAndRun := func(cmd *cobra.Command, args []string) error {
		if err := config.CheckEnvironment(); err != nil {
			return cli.UsageError(fmt.Errorf("configuration:\n%w", err))
		}
		return run(cmd, args)
	}
	return switchUser(u, checkAndRun, func(cmd *cobra.Command, target account.Account, u unit) error {
		if account.HasTerminal() {
			return runInChild(cmd, target, u)
		}
		return cli.Failed(target.ReplaceProcess(u.capabilities))
	})
}

func switchUser(u unit, run runFunc, restartAsUser func(*cobra.Command, account.Account, unit) error) runFunc {
	return func(cmd *cobra.Command, args []string) error {
		target, mustSwitch, err := u.targetAccount(cmd)
		if err != nil {
			return err
		}
		if mustSwitch {
			return restartAsUser(cmd, target, u)
		}
		return run(cmd, args)
	}
}

func runInChild(cmd *cobra.Command, target account.Account, u unit) error {
	code, err := target.Reexec(cmd.Context(), u.capabilities, cmd.OutOrStdout(), cmd.ErrOrStderr())
	if err == nil && code != 0 {
		return &cli.ExitError{Code: code}
	}
	return cli.Failed(err)
}
