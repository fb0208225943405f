package workstation

import (
	"github.com/spf13/cobra"

	"headgate/cmd/headgate/cli"
)

func newVersion() *cobra.Command {
	output := cli.TextOutput
	cmd := &cobra.Command{
		Use:   "version",
		Short: "Print the version",
		Long: `version prints the version of this binary, the build of the Lua files in it, and the schema of the
state that it pushes. A proxy that runs other Lua files is reloaded once when this binary takes over.`,
		Example: "  headgate version\n  headgate version -o json",
		Args:    cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			return cli.PrintAs(cmd.OutOrStdout(), output, cli.Versions(), cli.LinePrinter("%s", cli.VersionLine()))
		},
	}
	cli.AddOutputFlag(cmd, &output)
	return cmd
}
