package host

import (
	"errors"
	"net/url"

	"github.com/spf13/cobra"

	"headgate/api/admin"
	"headgate/cmd/headgate/cli"
	"headgate/cmd/headgate/text"
	"headgate/ops/backends"
)

func newBackends() *cobra.Command {
	output := cli.TextOutput
	cmd := &cobra.Command{
		Use:               "backends [SERVICE_PORT]",
		Short:             "List the Service ports, or show the endpoints of one",
		ValidArgsFunction: cli.CompleteArgs(upstreamNames),
		Long: `backends lists the Service ports that get requests from this host. With an argument it shows each
endpoint. LATENCY is its mean time to the response headers, and REQUESTS and ERRORS are its shares of those of all
endpoints, sampled over the last two minutes. "-" means not measured. States:

  up        gets requests
  draining  its pod is terminating: it keeps sticky sessions, and gets new requests only if no other endpoint is left
  down      its active health check fails: no requests while another endpoint is up
  ejected   too many requests to it failed: no requests for the time shown

SERVICE_PORT is namespace/service/port. It ends with # and some letters if several Ingresses balance one Service
differently. A unique prefix is enough, such as namespace/service.

Exit codes:
  0  success
  1  there is no such Service port, or the proxy does not respond; see the output
  2  the daemon does not respond, or this user has no access to it
  3  invalid usage or configuration`,
		Example: `  headgate backends
  headgate backends shop/web
  headgate backends shop/web/80 -o json | jq '.peers[] | select(.ejectedMs > 0)'`,
		Args: cobra.MaximumNArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			c, err := runningConfig(cmd)
			if err != nil {
				return err
			}
			if len(args) == 0 {
				list, err := backends.FetchList(cmd.Context(), c.RuntimeDir)
				if err != nil {
					return daemonCallError(err)
				}
				defer printHint(cmd, output, "'headgate services' lists the TCP and UDP ports.")
				return cli.PrintResult(cmd.OutOrStdout(), output, list, text.Upstreams)
			}
			if args[0] == "" {
				return cli.UsageError(errors.New(
					"the name of the Service port is empty: write namespace/service/port, or leave out the argument to list all"))
			}
			request := admin.Request{Path: "/peers/" + url.PathEscape(args[0])}
			return printCall(cmd, output, request, text.Endpoints)
		},
	}
	cli.AddConfigFlags(cmd, "runtime-dir")
	cli.AddOutputFlag(cmd, &output)
	return cmd
}

func daemonCallError(err error) error {
	if errors.Is(err, admin.ErrRefused) {
		return cli.Failed(err)
	}
	return &cli.ExitError{Code: cli.ExitUnreachable, Err: err}
}
