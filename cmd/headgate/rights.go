package main

import (
	"errors"
	"os"

	"github.com/spf13/cobra"
	"golang.org/x/sys/unix"

	"headgate/sync/config"
	"headgate/sync/host/account"
)

// part is one of the packaged units: whose work a command does.
type part struct {
	user         string // "" is the owner of the folders
	capabilities []int  // those of the unit
}

// The parts.
func daemonPart() part { return part{capabilities: []int{unix.CAP_NET_BIND_SERVICE}} }
func proxyPart() part {
	return part{user: account.Proxy, capabilities: []int{unix.CAP_NET_BIND_SERVICE}}
}
func vipPart() part {
	return part{capabilities: []int{unix.CAP_NET_ADMIN, unix.CAP_NET_RAW, unix.CAP_SYS_NICE}}
}

// whose gives the account that root must become to do that work: where stateDir and runtimeDir are another user's, that user decides what
// lies there, programs and modules to run among it. ok is false where this is not root, or they are root's.
func (p part) whose(cmd *cobra.Command) (a account.Account, ok bool, err error) {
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
		if own, found := account.Find("", p.user); found {
			a = own
		}
	default:
		// Somebody's folder beside one of root's: neither could do the work alone but root.
		for _, folder := range folders {
			owner, other := account.Owner(folder)
			ok = ok && other && owner.UID == a.UID
		}
	}
	return a, ok, nil
}

// ownFolders are runtimeDir and stateDir, also of a configuration that is refused. Nothing is read from them.
func ownFolders(cmd *cobra.Command) ([]string, error) {
	c, refused := loadConfig(cmd, config.NoSource)
	if refused == nil {
		return []string{c.RuntimeDir, c.StateDir}, nil
	}
	file, fileErr := configFile(cmd)
	overrides, flagErr := givenFlags(cmd)
	if errors.Join(fileErr, flagErr) != nil {
		return nil, refused
	}
	runtimeDir, runtimeFound := config.RuntimeDirOf(file, overrides)
	stateDir, stateFound := config.StateDirOf(file, overrides)
	if !runtimeFound || !stateFound {
		return nil, refused
	}
	return []string{runtimeDir, stateDir}, nil
}

// withRightsOf has run do its work as the part's user, whoever types the command.
func withRightsOf(p part, run func(*cobra.Command, []string) error) func(*cobra.Command, []string) error {
	return func(cmd *cobra.Command, args []string) error {
		a, other, err := p.whose(cmd)
		if err != nil {
			return err
		}
		if !other {
			return run(cmd, args)
		}
		return again(cmd, a, p)
	}
}

// again runs the command line as a.
func again(cmd *cobra.Command, a account.Account, p part) error {
	code, err := a.Again(cmd.Context(), p.capabilities, cmd.OutOrStdout(), cmd.ErrOrStderr())
	if err != nil {
		return &exitError{exitFailed, err}
	}
	if code != 0 {
		return &exitError{code: code}
	}
	return nil
}

// lastingWithRightsOf is withRightsOf for a process that stays, and that systemd may watch.
func lastingWithRightsOf(p part, run func(*cobra.Command, []string) error) func(*cobra.Command, []string) error {
	return func(cmd *cobra.Command, args []string) error {
		a, other, err := p.whose(cmd)
		if err != nil {
			return err
		}
		if !other {
			return run(cmd, args)
		}
		if account.HasTerminal() {
			return again(cmd, a, p)
		}
		if err := a.Instead(p.capabilities); err != nil {
			return &exitError{exitFailed, err}
		}
		return nil
	}
}
