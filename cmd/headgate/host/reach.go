package host

import (
	"errors"
	"fmt"

	"github.com/spf13/cobra"

	"headgate/api/admin"
	"headgate/cmd/headgate/cli"
	"headgate/cmd/headgate/text"
	"headgate/gateway/reach"
)

func newReach() *cobra.Command {
	output := cli.TextOutput
	cmd := &cobra.Command{
		Use:   "reach [NODE | NAMESPACE/SERVICE]",
		Short: "Show how this host reaches the pods of each node and Service",
		Long: `reach shows, for each node and address family, the method by which this host reaches its pods, the reason, the routes,
and the results of the last probes. For each Service it shows the endpoints and how each is reached, and whether the
Service answers the source address of its traffic. For a blocked Service it prints the NetworkPolicy rule that admits that
address. An argument limits the answer to one node or Service. Methods:

  existing  a route that headgate did not add, or a connected network
  default   the default route
  route     a route that headgate added through the node
  vxlan     a route that headgate added into flannel's VXLAN
  nodeport  the NodePort of a node
  service   the ClusterIP
  direct    the address itself, without probes: pods in the host network, and endpoints of no known node
  none      the pods cannot be reached

Exit codes:
  0  success
  1  there is no such node or Service, or the daemon has not read the cluster yet; see the output
  2  the daemon does not respond, or this user has no access to it
  3  invalid usage or configuration`,
		Example: `  headgate reach
  headgate reach shop/web
  headgate reach -o json | jq '.nodes[] | select(.state == "down")'`,
		Args: cobra.MaximumNArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			c, err := runningConfig(cmd)
			if err != nil {
				return err
			}
			if len(args) == 1 && args[0] == "" {
				return cli.UsageError(errors.New("the name is empty: write a node or namespace/service, or leave out the argument to list all"))
			}
			var report reach.Report
			if err := admin.Call(cmd.Context(), c.RuntimeDir, admin.Request{Path: "/reach"}, &report); err != nil {
				return daemonCallError(err)
			}
			if len(args) == 1 {
				report = report.FilterByName(args[0])
				if len(report.Nodes) == 0 && len(report.Services) == 0 {
					return cli.Failed(fmt.Errorf("%q is neither a node nor a served Service: headgate reach lists them", args[0]))
				}
			}
			return cli.PrintResult(cmd.OutOrStdout(), output, report, text.Reach)
		},
	}
	cli.AddConfigFlags(cmd, "runtime-dir")
	cli.AddOutputFlag(cmd, &output)
	return cmd
}
