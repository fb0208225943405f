package host

import (
	"net/http"

	"github.com/spf13/cobra"

	"headgate/api/admin"
	"headgate/cmd/headgate/cli"
)

func newAccept() *cobra.Command {
	output := cli.TextOutput
	cmd := &cobra.Command{
		Use:   "accept",
		Short: "Confirm a mass deletion, and stop serving the old objects",
		Long: `accept confirms that many objects were deleted on purpose, so that this host stops serving them.

If many routes or endpoints vanish while the connection to the cluster is unstable, the daemon suspects a fault. It
keeps serving the old objects, and 'headgate status' reports DEGRADED (see lossGuard in the configuration). It stops
doing so when the objects come back, when a complete and non-empty listing confirms the deletion, when lossGuard.hold
has passed, or when you run this command.

The command also ends the conditions MostRoutesLost and MostEndpointsLost, which report a deletion that was applied.

With the condition EndpointsQuarantined, it confirms that those addresses still belong to the same pods. Do not run it
after a rebuild of the cluster before you have replaced the kubeconfig: requests would reach other applications.

Each host has its own daemon: run the command on each of them.

If this host has no such loss, the command ends the condition WrongCluster or RoutesMissing. With WrongCluster, the
cluster of this host becomes the group's, and the addresses move here. Run it only on a host that reads the new
cluster. It refuses a cluster that lacks most of the group's routes.

Exit codes:
  0  accepted, or there was no such loss; see the output
  1  the daemon cannot do it; the reason is printed
  2  the daemon does not respond, or this user has no access to it
  3  invalid usage or configuration`,
		Example: `  headgate status | head -3
  headgate accept`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			cfg, err := runningConfig(cmd)
			if err != nil {
				return err
			}
			var accepted admin.Acceptance
			if err := admin.Call(cmd.Context(), cfg.RuntimeDir, admin.Request{Method: http.MethodPost, Path: "/accept"}, &accepted); err != nil {
				return daemonCallError(err)
			}
			printMessage := cli.LinePrinter("there is no mass deletion to accept: this host already serves exactly what the source lists")
			switch {
			case accepted.Held != nil:
				printMessage = cli.LinePrinter("accepted: the source listed %s before, and now lists %s", accepted.Held.Before, accepted.Held.Now)
			case accepted.Endpoints > 0:
				printMessage = cli.LinePrinter("accepted: the quarantine of endpoints has ended (%d)", accepted.Endpoints)
			case accepted.Group != "":
				printMessage = cli.LinePrinter("accepted: %s", accepted.Group)
			case accepted.Dismissed:
				printMessage = cli.LinePrinter("accepted: the status no longer reports the loss of routes or endpoints")
			}
			return cli.PrintAs(cmd.OutOrStdout(), output, accepted, printMessage)
		},
	}
	cli.AddConfigFlags(cmd, "runtime-dir")
	cli.AddOutputFlag(cmd, &output)
	return cmd
}
