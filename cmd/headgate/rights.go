package main

import (
	"os"

	"github.com/spf13/cobra"
	"golang.org/x/sys/unix"

	"headgate/config"
	"headgate/internal/account"
)

// unit is a packaged systemd unit, whose user and capabilities a command needs.
type unit struct {
	user         string // "" is the owner of the folders
	capabilities []int  // those of the unit
}

func daemonUnit() unit { return unit{capabilities: []int{unix.CAP_NET_BIND_SERVICE}} }
func proxyUnit() unit {
	return unit{user: account.Proxy, capabilities: []int{unix.CAP_NET_BIND_SERVICE}}
}
func vipUnit() unit {
	return unit{capabilities: []int{unix.CAP_NET_ADMIN, unix.CAP_NET_RAW, unix.CAP_SYS_NICE}}
}

// account returns the user that root must switch to. If stateDir and runtimeDir belong to another user, that user controls the
// programs and modules in them, so root must not run those. ok is false if no switch is needed.
func (u unit) account(cmd *cobra.Command) (a account.Account, ok bool, err error) {
	if os.Geteuid() != 0 {
		return a, false, nil
	}
	folders, err := ownFolders(cmd)
	if err != nil {
		return a, false, err
	}
	a, ok = account.Owner(folders...)
	switch a.Name {
	case account.Daemon, account.Proxy:
		if own, found := account.Find("", u.user); found {
			a = own
		}
	default:
		// If the folders have different owners, only root can use both.
		for _, folder := range folders {
			owner, other := account.Owner(folder)
			ok = ok && other && owner.UID == a.UID
		}
	}
	return a, ok, nil
}

// ownFolders returns runtimeDir and stateDir, even if the configuration is invalid.
func ownFolders(cmd *cobra.Command) ([]string, error) {
	c, refused := loadConfig(cmd, config.NoSource)
	if refused == nil {
		return []string{c.RuntimeDir, c.StateDir}, nil
	}
	runtimeDir, stateDir := configLoader(cmd).SalvageFolders()
	if runtimeDir == "" || stateDir == "" {
		return nil, refused
	}
	return []string{runtimeDir, stateDir}, nil
}

type runFunc = func(*cobra.Command, []string) error

// runAs runs a command as the user of a unit. If root started it, a child process does the work.
func runAs(u unit, run runFunc) runFunc { return switchUser(u, run, runInChild) }

// serveAs is runAs for a daemon. Without a terminal the process is replaced, so that systemd keeps watching the same PID.
func serveAs(u unit, run runFunc) runFunc {
	return switchUser(u, run, func(cmd *cobra.Command, a account.Account, u unit) error {
		if account.HasTerminal() {
			return runInChild(cmd, a, u)
		}
		return failed(a.ReplaceProcess(u.capabilities))
	})
}

func switchUser(u unit, run runFunc, runAsOther func(*cobra.Command, account.Account, unit) error) runFunc {
	return func(cmd *cobra.Command, args []string) error {
		a, other, err := u.account(cmd)
		if err != nil {
			return err
		}
		if other {
			return runAsOther(cmd, a, u)
		}
		return run(cmd, args)
	}
}

// runInChild runs the same command line as a.
func runInChild(cmd *cobra.Command, a account.Account, u unit) error {
	code, err := a.Reexec(cmd.Context(), u.capabilities, cmd.OutOrStdout(), cmd.ErrOrStderr())
	if err == nil && code != 0 {
		return &exitError{code: code}
	}
	return failed(err)
}
