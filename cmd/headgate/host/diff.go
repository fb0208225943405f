package host

import (
	"errors"

	"github.com/spf13/cobra"

	"headgate/cmd/headgate/cli"
	"headgate/cmd/headgate/text"
	"headgate/config"
	"headgate/ops/diff"
)

func newDiff() *cobra.Command {
	output := cli.TextOutput
	cmd := &cobra.Command{
		Use:   "diff",
		Short: "Show what would change if the running daemon served these manifests",
		Long: `diff compares folders of manifests with what the running daemon serves, using that daemon's configuration. It shows which
hostnames, paths, Service ports, endpoints and certificates would be added (+), changed (~) or removed (-), whether nginx would be
reloaded and why, and which errors and warnings would appear or disappear. Each detail names the annotation, field or configuration
key that sets it. Nothing is changed. For keys, passwords and header values, diff says only that they differ.

The folders replace the daemon's cluster or folders in the comparison. Manifests stored with 'headgate apply' are
still included. The running proxy validates regular expressions, and the daemon supplies the addresses of ExternalName
Services.

Exit codes:
  0  nothing would change
  1  something would change; see the output
  2  the daemon does not respond, or this user has no access to it
  3  invalid usage or configuration, or a folder that cannot be read`,
		Example: `  headgate diff --manifests ./site
  headgate diff --manifests ./site -o json | jq '.reloads'`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			c, err := cli.LoadConfig(cmd, config.SourceOptional)
			if err != nil {
				return err
			}
			if len(c.Manifests) == 0 {
				return cli.UsageError(errors.New("nothing to compare with: give --manifests DIR"))
			}
			servedState, err := diff.FetchApplied(cmd.Context(), c.RuntimeDir)
			if err != nil {
				return &cli.ExitError{Code: cli.ExitUnreachable, Err: err}
			}
			report, err := diff.CompareRunning(cmd.Context(), servedState, c, cli.Version())
			if err != nil {
				return cli.UsageError(err)
			}
			if err := cli.PrintResult(cmd.OutOrStdout(), output, report, text.Difference); err != nil {
				return err
			}
			if report.Empty() {
				return nil
			}
			// Like diff(1), exit with 1 if there are differences.
			return &cli.ExitError{Code: cli.ExitFailed}
		},
	}
	cli.AddConfigFlags(cmd, "manifests", "runtime-dir")
	cli.AddOutputFlag(cmd, &output)
	return cmd
}
