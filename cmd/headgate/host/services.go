package host

import (
	"fmt"
	"net/http"

	"github.com/spf13/cobra"

	"headgate/api/admin"
	"headgate/cmd/headgate/cli"
	"headgate/cmd/headgate/text"
	"headgate/ops/services"
)

func newServices() *cobra.Command {
	output := cli.TextOutput
	cmd := &cobra.Command{
		Use:               "services [NAMESPACE[/NAME]]",
		Short:             "List the TCP and UDP services and the address pools",
		ValidArgsFunction: cli.CompleteArgs(serviceNames),
		Long: `services lists the TCP and UDP ports that this host serves: those of Services of type LoadBalancer, of
tcp-services and udp-services, of hosts whose TLS is passed through, and of the control plane's VIP. It also lists load
balancers that wait for an address, and why. For the Services behind HTTP routes, see 'headgate backends'.

PODS counts ready endpoints and all endpoints. OPEN and TOTAL count connections through this host, so ask the owner of the
address ('headgate vip status'). Methods:

  kernel   the kernel forwards the packets; connections can survive a failover
  direct   the kernel hands the packets to nodes, which reply to the clients (direct server return)
  process  the stream process proxies the connections

Exit codes:
  0  success
  1  there is no such service, or the daemon has not read its source yet
  2  the daemon does not respond, or this user has no access to it
  3  invalid usage or configuration`,
		Example: `  headgate services
  headgate services shop/postgres
  headgate services -o json | jq '.services[] | select(.state != "serving")'`,
		Args: cobra.MaximumNArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			list, err := callAPI[services.List](cmd, admin.Request{Method: http.MethodGet, Path: "/services"})
			if err != nil {
				return err
			}
			if len(args) == 1 {
				list = list.FilterByName(args[0])
				if len(list.Services) == 0 {
					return cli.Failed(fmt.Errorf("no TCP or UDP service matches %q: leave out the name to list all", args[0]))
				}
			}
			defer printHint(cmd, output, "'headgate backends' lists the Services behind HTTP routes.")
			return cli.PrintResult(cmd.OutOrStdout(), output, list, text.Services)
		},
	}
	cli.AddConfigFlags(cmd, "runtime-dir")
	cli.AddOutputFlag(cmd, &output)
	return cmd
}
