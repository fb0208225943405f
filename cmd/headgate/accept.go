package main

import (
	"net/http"

	"github.com/spf13/cobra"

	"headgate/sync/api/admin"
	"headgate/sync/config"
)

func newAccept() *cobra.Command {
	output := textOutput
	cmd := &cobra.Command{
		Use:   "accept",
		Short: "Confirm a mass deletion, and stop serving the old objects",
		Long: `accept confirms that many objects were deleted on purpose, so that this host stops serving them.

If the cluster or folder suddenly lists far fewer routes or endpoints while the connection to it is unstable, the daemon
keeps serving the old ones, and 'headgate status' reports DEGRADED (see lossGuard in the configuration). That ends when
the objects come back, when a complete listing confirms the deletion, after lossGuard.hold, or with this command.
An empty listing confirms nothing.

Each host has its own daemon: run the command on each of them.

Exit codes:
  0  accepted, or there was no such loss; it is printed
  1  the daemon cannot do it; the reason is printed
  2  the daemon does not answer, or this user has no access to it
  3  wrong usage or configuration`,
		Example: `  headgate status | head -3
  headgate accept`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			c, err := loadConfig(cmd, config.NoSource)
			if err != nil {
				return err
			}
			var a admin.Acceptance
			if err := admin.Call(cmd.Context(), c.RuntimeDir, admin.Request{Method: http.MethodPost, Path: "/accept"}, &a); err != nil {
				return asked(err)
			}
			text := sentence("there is no loss to accept: exactly what the source lists is served")
			if a.Held != nil {
				text = sentence("accepted: the source listed %s before, and now lists %s", a.Held.Before, a.Held.Now)
			}
			return printAs(cmd.OutOrStdout(), output, a, text)
		},
	}
	configFlags(cmd, "runtime-dir")
	outputFlag(cmd, &output)
	return cmd
}
