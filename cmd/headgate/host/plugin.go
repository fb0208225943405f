package host

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"strings"

	"github.com/spf13/cobra"

	"headgate/cmd/headgate/cli"
	"headgate/config"
	"headgate/daemon"
	"headgate/gateway/filter/plugins"
	"headgate/gateway/problem"
	"headgate/ops/plugintest"
	"headgate/sync/source/pluginfile"
)

func newPlugin() *cobra.Command {
	cmd := &cobra.Command{
		Use:   "plugin",
		Short: "Write and test Lua plugins",
		Long: `A plugin is a Lua file with hooks for requests and responses. The administrator installs it, by copying it into
pluginDir or with 'headgate apply', and an EdgePolicy turns it on. /usr/share/doc/headgate/operations/plugins.md shows how.`,
		Example: `  headgate plugin new tenant
  headgate plugin test tenant.lua`,
		Args: cobra.NoArgs,
		RunE: cli.NeedSubcommand,
	}
	cmd.AddCommand(newPluginNew(), newPluginTest())
	return cmd
}

func newPluginNew() *cobra.Command {
	return &cobra.Command{
		Use:   "new NAME",
		Short: "Create a sample plugin with tests",
		Long: `new writes NAME.lua, a small plugin that works, and its tests, NAME.test.yaml. NAME may begin with a folder. ` +
			`No file is overwritten.

Exit codes:
  0  the files are written
  1  a file exists already, or cannot be written
  3  invalid usage`,
		Example: `  headgate plugin new tenant`,
		Args:    cli.RequireArgs("NAME"),
		RunE: func(cmd *cobra.Command, args []string) error {
			path := strings.TrimSuffix(args[0], pluginfile.Extension)
			if err := plugins.CheckName(filepath.Base(path)); err != nil {
				return cli.UsageError(err)
			}
			path += pluginfile.Extension
			if err := plugintest.WriteTemplate(path); err != nil {
				return cli.Failed(err)
			}
			_, err := fmt.Fprintf(cmd.OutOrStdout(), "wrote %s and %s\nnext: headgate plugin test %[1]s\n", path, plugintest.CasesPath(path))
			return cli.Failed(err)
		},
	}
}

func newPluginTest() *cobra.Command {
	cmd := &cobra.Command{
		Use:   "test FILE...",
		Short: "Run the tests of plugins in a temporary gateway",
		Long: `test runs the cases in NAME.test.yaml against the plugin NAME.lua beside it. It starts a whole gateway with nginx, a backend
and a service for the plugin's calls, all on loopback, and removes them afterwards. It needs no cluster and no running daemon, and
takes only the keys under proxy from the configuration. /usr/share/doc/headgate/operations/plugins.md describes the cases.

Exit codes:
  0  all cases pass
  1  a case fails, the plugin has an error, or nginx cannot be started
  3  invalid usage, or the cases cannot be read`,
		Example: `  headgate plugin test tenant.lua
  headgate plugin test /usr/share/headgate/plugins/*.lua`,
		RunE: func(cmd *cobra.Command, args []string) error {
			if len(args) == 0 {
				return cli.UsageError(errors.New("name the file of a plugin, such as tenant.lua"))
			}
			c, err := cli.LoadConfig(cmd, config.SourceOptional)
			if err != nil {
				return err
			}
			var suites []*plugintest.Suite
			for _, path := range args {
				suite, err := plugintest.Read(path)
				// A mistake in the plugin counts as a failed test. Unreadable test cases are a usage error.
				if _, isPluginError := errors.AsType[*pluginfile.Error](err); isPluginError {
					return cli.Failed(err)
				} else if err != nil {
					return cli.UsageError(err)
				}
				suites = append(suites, suite)
			}
			startGateway := func(ctx context.Context, c config.Config, use func([]problem.Problem, string)) error {
				return daemon.WithListeners(ctx, c, cli.Version(), use)
			}
			results, failures, err := plugintest.Run(cmd.Context(), c.Proxy, startGateway, suites)
			_, printErr := fmt.Fprint(cmd.OutOrStdout(), results)
			switch {
			case err != nil:
				return cli.Failed(err)
			case printErr != nil:
				return cli.Failed(printErr)
			case failures > 0:
				return &cli.ExitError{Code: cli.ExitFailed}
			}
			return nil
		},
	}
	cli.AddConfigFlags(cmd)
	return cmd
}
