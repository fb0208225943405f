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

// unitConfig is the configuration for the commands of the proxy's unit. One with a mistake must not keep nginx from serving what
// it served: then it is the one that was accepted last, and refused says why. Where none was, it is the default one: nothing
// was served yet, and an nginx without listeners waits for the daemon.
func unitConfig(cmd *cobra.Command) (c config.Config, refused, err error) {
	c, refused = loadConfig(cmd, config.NoSource)
	if refused == nil {
		return c, nil, nil
	}
	file, fileErr := configFile(cmd)
	overrides, flagErr := givenFlags(cmd)
	if fileErr != nil || flagErr != nil {
		return c, nil, refused // wrong usage
	}
	runtimeDir, runtimeFound := config.RuntimeDirOf(file, overrides)
	stateDir, stateFound := config.StateDirOf(file, overrides)
	if !runtimeFound || !stateFound {
		return c, nil, refused
	}
	accepted := daemon.AcceptedFile(stateDir)
	if _, err := os.Stat(accepted); err != nil {
		c = config.Default()
		c.RuntimeDir, c.StateDir = runtimeDir, stateDir
		return c, refused, nil
	}
	if c, err = assemble.Host().Load(accepted, overrides, config.NoSource); err != nil {
		return c, nil, fmt.Errorf("%w\nthe last accepted configuration is invalid, too:\n%w", refused, err)
	}
	return c, refused, nil
}

// tellRefused says by what the proxy runs. refused may be nil.
func tellRefused(log *slog.Logger, refused error) {
	if refused != nil {
		log.Error("the configuration has a mistake: the proxy uses the one that was accepted last", "err", refused)
	}
}
