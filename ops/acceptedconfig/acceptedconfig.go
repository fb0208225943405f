package main

import (
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"

	"github.com/spf13/cobra"

	"headgate/api/admin"
	"headgate/config"
	"headgate/daemon"
	"headgate/internal/account"
	"headgate/sync/assemble"
)

var errNeverAccepted = errors.New("no configuration has been accepted on this host")

// acceptedConfig loads the daemon's copy of the configuration that it accepted last. Flags and variables apply to the copy, too.
// The error is errNeverAccepted if there is no copy that this user may use.
func acceptedConfig(cmd *cobra.Command, need config.Need) (config.Config, error) {
	_, stateDir := salvageFolders(cmd)
	if stateDir == "" || cmd.Flag("config").Value.String() == os.DevNull {
		return config.Config{}, errNeverAccepted
	}
	accepted := assemble.AcceptedFile(stateDir)
	if _, err := os.Stat(accepted); err != nil {
		return config.Config{}, errNeverAccepted
	}
	// A configuration names programs, such as proxy.binary, so root never uses one that another user could have written.
	if _, foreign := account.Owner(stateDir); foreign && os.Geteuid() == 0 {
		return config.Config{}, errNeverAccepted
	}
	overrides, _ := givenFlags(cmd) // salvageFolders has checked them
	return assemble.Host().Load(accepted, overrides, need)
}

// startConfig loads the configuration that a unit starts with. If the file on disk is invalid, it returns the last accepted
// configuration, and the mistake as refused. All units decide in this one function, so they start with the same configuration.
func startConfig(cmd *cobra.Command, need config.Need) (c config.Config, refused, err error) {
	if accepted, err := acceptedConfig(cmd, config.Source); err == nil {
		// A file that has lost its source, for example because it was emptied, is also invalid for units that read no source.
		if c, refused = loadConfig(cmd, config.Source); refused == nil {
			file, _ := configFile(cmd) // loadConfig has found it
			refused = daemon.CheckSuccessor(file, accepted, c)
		}
		if refused != nil {
			return accepted, refused, nil
		}
		return c, nil, nil
	}
	if c, refused = loadConfig(cmd, need); refused == nil {
		return c, nil, nil
	}
	c, err = acceptedConfig(cmd, need)
	switch {
	case errors.Is(err, errNeverAccepted):
		return c, nil, refused
	case err != nil:
		return c, nil, fmt.Errorf("%w\nthe last accepted configuration is invalid, too:\n%w", refused, err)
	}
	return c, refused, nil
}

// unitConfig is startConfig for the commands that must work even if no configuration was ever accepted. They get the defaults
// then: an nginx without listeners waits for the daemon.
func unitConfig(cmd *cobra.Command) (c config.Config, refused, err error) {
	if c, refused, err = startConfig(cmd, config.NoSource); err == nil {
		return c, refused, nil
	}
	if _, acceptedErr := acceptedConfig(cmd, config.NoSource); !errors.Is(acceptedErr, errNeverAccepted) {
		return c, nil, err
	}
	c = config.Default()
	if c.RuntimeDir, c.StateDir = salvageFolders(cmd); c.RuntimeDir == "" || c.StateDir == "" {
		return c, nil, err
	}
	return c, err, nil
}

// runningConfig loads the configuration for a command that only talks to a running process, such as status or drain. An invalid
// file must not stop such a command, so it prints a warning and goes on with the last accepted configuration.
func runningConfig(cmd *cobra.Command) (config.Config, error) {
	c, refused := loadConfig(cmd, config.NoSource)
	if refused == nil || !isFaultOfFile(cmd) {
		return c, refused
	}
	runtimeDir, stateDir := salvageFolders(cmd)
	if runtimeDir == "" || stateDir == "" {
		return c, refused
	}
	c = config.Default()
	// These commands run no program that the configuration names. The copy is still read with the rights of its owner.
	_ = account.AsOwner(func() error {
		overrides, _ := givenFlags(cmd) // salvageFolders has checked them
		accepted, err := assemble.Host().Load(assemble.AcceptedFile(stateDir), overrides, config.NoSource)
		if err == nil {
			c = accepted
		}
		return err
	}, stateDir) // without the copy, the folders are enough to find the process
	c.RuntimeDir = runtimeDir
	c.StateDir = stateDir
	_, _ = fmt.Fprintf(cmd.ErrOrStderr(), "headgate: warning: the configuration file is invalid; run 'headgate check': %s\n",
		admin.OneLine(config.Explain(refused)))
	return c, nil
}

// isFaultOfFile reports whether a configuration that failed to load did so because of the content of its file. A wrong flag, or a
// --config that names no file, is a mistake in the command line instead.
func isFaultOfFile(cmd *cobra.Command) bool {
	overrides, err := givenFlags(cmd)
	if err != nil || namedFileIsMissing(cmd) {
		return false
	}
	_, err = assemble.Host().Load(os.DevNull, overrides, config.NoSource)
	return err == nil
}

func namedFileIsMissing(cmd *cobra.Command) bool {
	file := cmd.Flag("config").Value.String()
	_, err := os.Stat(file)
	return file != "" && errors.Is(err, fs.ErrNotExist)
}

// salvageFolders reads runtimeDir and stateDir from a configuration that is invalid. A folder that cannot be read is "".
func salvageFolders(cmd *cobra.Command) (runtimeDir, stateDir string) {
	file, fileErr := configFile(cmd)
	overrides, flagErr := givenFlags(cmd)
	if fileErr == nil && flagErr == nil {
		runtimeDir, _ = config.RuntimeDirOf(file, overrides)
		stateDir, _ = config.StateDirOf(file, overrides)
	}
	return runtimeDir, stateDir
}

// logRefused logs that the last accepted configuration is used, unless refused is nil.
func logRefused(log *slog.Logger, refused error) {
	if refused != nil {
		log.Error("the configuration file is invalid: using the last accepted configuration", "err", config.Explain(refused))
	}
}
