package main

import (
	"os"

	"github.com/spf13/cobra"
	"golang.org/x/sys/unix"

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

// targetAccount returns the user to which root must switch, or false if no switch is needed. A switch is needed if stateDir and
// runtimeDir belong to another user. That user controls the programs and modules in them, so root must not execute those.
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
		// In a packaged installation, use the unit's own user if it has one.
		if own, found := account.Find("", u.user); found {
			a = own
		}
	default:
		// Switch only if the same user owns both folders. Otherwise only root can use both.
		for _, folder := range folders {
			owner, other := account.Owner(folder)
			ok = ok && other && owner.UID == a.UID
		}
	}
	return a, ok, nil
}

// dataDirs returns runtimeDir and stateDir. If the configuration is invalid, it still tries to read these two keys from it.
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

// runAs wraps a command so that it runs as the user of a unit. If a switch from root is needed, a child process does the work.
func runAs(u unit, run runFunc) runFunc { return switchUser(u, run, runInChild) }

// serveAs is like runAs, but for a long-running process. Without a terminal, it replaces the current process instead of starting a
// child, so that systemd keeps watching the same PID.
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

// runInChild runs the current command line again in a child process, as the target user.
func runInChild(cmd *cobra.Command, a account.Account, u unit) error {
	code, err := a.Reexec(cmd.Context(), u.capabilities, cmd.OutOrStdout(), cmd.ErrOrStderr())
	if err == nil && code != 0 {
		return &exitError{code: code}
	}
	return failed(err)
}
