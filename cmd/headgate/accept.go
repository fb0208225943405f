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
		Short: "Accept that objects are really gone which the daemon still serves",
		Long: `accept tells the daemon of this host that the objects which its source has lost are really gone. If a source suddenly
lists far fewer routes or endpoints while its connection is unstable (lossGuard in the configuration), the daemon still
serves the old ones, and headgate status reports DEGRADED and the objects concerned. This ends when the objects come back,
when a complete reading of the source confirms the loss, after lossGuard.hold at the latest, or at once with this command.
If nothing at all is left, no reading can confirm that: only lossGuard.hold or this command ends it.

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
			text := sentence("there is no loss to accept: everything that the source lists is served, and nothing else")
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
