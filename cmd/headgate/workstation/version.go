package workstation

import (
	"runtime"

	"github.com/spf13/cobra"

	"headgate/gateway/luastate"
	"headgate/lua"
)

// versions returns the versions of the binary, of Go, of the embedded Lua code for nginx, and of the format in which the daemon sends
// its state to that Lua code.
func versions() map[string]any {
	return map[string]any{"version": version, "go": runtime.Version(), "luaBuild": lua.Build(), "schema": luastate.Schema}
}

func newVersion() *cobra.Command {
	output := textOutput
	cmd := &cobra.Command{
		Use:   "version",
		Short: "Print the version",
		Long: `version prints the version of this binary, the build of the Lua files in it, and the schema of the
state that it pushes. A proxy that runs other Lua files is reloaded once when this binary takes over.`,
		Example: "  headgate version\n  headgate version -o json",
		Args:    cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			return printAs(cmd.OutOrStdout(), output, versions(),
				linePrinter("headgate %s (%s, Lua %s, schema %d)", version, runtime.Version(), lua.Build(), luastate.Schema))
		},
	}
	addOutputFlag(cmd, &output)
	return cmd
}
