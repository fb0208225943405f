package host

import "github.com/spf13/cobra"

func newDev() *cobra.Command {
	cmd := &cobra.Command{
		Use:    "dev",
		Short:  "Tools for developing headgate itself",
		Long:   "dev has the commands that the quick start, the tests and `make generate` need. They are not meant for edge hosts.",
		Hidden: true,
		Args:   cobra.NoArgs,
	}
	cmd.AddCommand(newDevEcho(), newDevDocs(), newDevAPI(), newDevMan(), newDevSchemas())
	return cmd
}
