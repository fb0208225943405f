package host

import (
	"fmt"
	"net/http"
	"net/url"

	"github.com/spf13/cobra"

	"headgate/api/admin"
	"headgate/cmd/headgate/cli"
	"headgate/cmd/headgate/text"
	"headgate/ops/gateways"
)

func newGateways() *cobra.Command {
	output := cli.TextOutput
	cmd := &cobra.Command{
		Use:               "gateways [NAMESPACE[/NAME]]",
		Short:             "List the Gateways with their addresses, listeners and routes",
		ValidArgsFunction: cli.CompleteArgs(gatewayNames),
		Long: `gateways lists the Gateways that this host is responsible for, and shows why a listener or a route is not served. The
daemon computes this status itself, so the command also works without a cluster.

Routes that are not served come first. Without an argument, the text shows 20 routes of each Gateway. Manifests that name a
missing class or parent are not listed here: 'headgate status' reports them.

Exit codes:
  0  success
  1  there is no such Gateway, or the daemon has not read its source yet
  2  the daemon does not respond, or this user has no access to it
  3  invalid usage or configuration`,
		Example: `  headgate gateways
  headgate gateways infra/edge
  headgate gateways -o json | jq '.gateways[].routes[]? | select(.state != "serving")'`,
		Args: cobra.MaximumNArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			query := url.Values{"name": args}
			if len(args) == 0 && output == cli.TextOutput {
				query.Set("routes", "20")
			}
			list, err := callAPI[gateways.List](cmd, admin.Request{Method: http.MethodGet, Path: "/gateways?" + query.Encode()})
			if err != nil {
				return err
			}
			if len(args) == 1 && len(list.Gateways) == 0 {
				return cli.Failed(fmt.Errorf(
					"no Gateway of headgate matches %q: write NAMESPACE or NAMESPACE/NAME, or leave out the argument to list all",
					args[0]))
			}
			return cli.PrintResult(cmd.OutOrStdout(), output, list, text.Gateways)
		},
	}
	cli.AddConfigFlags(cmd, "runtime-dir")
	cli.AddOutputFlag(cmd, &output)
	return cmd
}
