package host

import (
	"fmt"

	"github.com/spf13/cobra"

	"headgate/api/admin"
	"headgate/cmd/headgate/cli"
	"headgate/config"
	"headgate/ops/acceptedconfig"
)

// configLoader returns a loader that can fall back to the last configuration that the daemon has accepted, if the file is invalid.
func configLoader(cmd *cobra.Command) acceptedconfig.Loader {
	return acceptedconfig.Loader{
		NamedFile: cmd.Flag("config").Value.String(),
		Overrides: func() ([]config.Override, error) { return cli.FlagOverrides(cmd) },
		Load:      func(need config.SourceRequirement) (config.Config, error) { return cli.LoadConfig(cmd, need) },
	}
}

// runningConfig loads the configuration for a command that only talks to a running process, such as status or drain. If the file is
// invalid, it prints a warning and returns the last accepted configuration.
func runningConfig(cmd *cobra.Command) (config.Config, error) {
	c, fileErr, err := configLoader(cmd).ForClient()
	if fileErr != nil {
		_, _ = fmt.Fprintf(cmd.ErrOrStderr(), "headgate: warning: the configuration file is invalid; run 'headgate check': %s\n",
			admin.OneLine(config.Explain(fileErr)))
	}
	return c, err
}
