package main

import (
	"fmt"
	"log/slog"
	"os"

	"github.com/spf13/cobra"

	"headgate/sync/assemble"
	"headgate/sync/config"
	"headgate/sync/run/daemon"
)

// unitConfig loads the configuration for the commands of a unit. An invalid one must not keep nginx from serving, so unitConfig
// then returns the last accepted one, and the mistake as refused. If none was ever accepted it returns the defaults: an nginx
// without listeners waits for the daemon.
func unitConfig(cmd *cobra.Command) (c config.Config, refused, err error) {
	c, refused = loadConfig(cmd, config.NoSource)
	if refused == nil {
		return c, nil, nil
	}
	runtimeDir, stateDir := salvageFolders(cmd)
	if runtimeDir == "" || stateDir == "" {
		return c, nil, refused
	}
	accepted := daemon.AcceptedFile(stateDir)
	if _, err := os.Stat(accepted); err != nil {
		c = config.Default()
		c.RuntimeDir = runtimeDir
		c.StateDir = stateDir
		return c, refused, nil
	}
	overrides, _ := givenFlags(cmd) // salvageFolders has checked them
	if c, err = assemble.Host().Load(accepted, overrides, config.NoSource); err != nil {
		return c, nil, fmt.Errorf("%w\nthe last accepted configuration is invalid, too:\n%w", refused, err)
	}
	return c, refused, nil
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
		log.Error("the configuration has a mistake: the proxy uses the one that was accepted last", "err", refused)
	}
}
