package host

import (
	"cmp"
	"fmt"
	"io"
	"net/url"

	"github.com/spf13/cobra"

	"headgate/cmd/headgate/cli"
	"headgate/cmd/headgate/text"
	"headgate/ops/routes"
)

func newRoutes() *cobra.Command {
	output := cli.TextOutput
	return withCallFlags(&cobra.Command{
		Use:   "routes [HOSTNAME]",
		Short: "List the hostnames and paths that are served",
		Long: `routes lists the paths of all Ingresses, HTTPRoutes and GRPCRoutes, with their Service ports. STATE names the most serious fault
of a route. It covers only the requests that have failed on this host. A route is shadowed if a rule of higher precedence takes
all its requests. A terminal that is too narrow for the table gets the paths listed under their objects.

With a hostname, routes lists the paths of that name, of matching wildcards, and of rules for any host (*). It also prints the
errors and warnings of their objects. 'headgate explain URL' shows which path gets a request.

Exit codes:
  0  success, even if a route has a fault
  1  no route serves the hostname
  2  the daemon does not respond, or this user has no access to it
  3  invalid usage or configuration`,
		Example: `  headgate routes
  headgate routes shop.example.com
  headgate routes -o json | jq '.items[] | select(.severity == "critical")'`,
		SuggestFor:        []string{"ingress", "ingresses", "httproutes"},
		Args:              cobra.MaximumNArgs(1),
		ValidArgsFunction: cli.CompleteArgs(hostnames),
		RunE: func(cmd *cobra.Command, args []string) error {
			if len(args) == 0 {
				return printList(cmd, output, "/routes", text.Routes)
			}
			// An empty value would turn the filter off. No host has the name ".", so it finds only the rules for any host.
			list, err := fetchMatches[routes.Route](cmd, "/routes", url.Values{"hostname": {cmp.Or(hostnameOf(args[0]), ".")}})
			if err != nil {
				return err
			}
			if list.Total == 0 {
				return cli.Failed(fmt.Errorf("no route serves the hostname %q; 'headgate status' names the objects that are not served", args[0]))
			}
			return cli.PrintAs(cmd.OutOrStdout(), output, list, func(w io.Writer) error { return text.RoutesWithProblems(w, list.Items) })
		},
	}, &output)
}

// hostnameOf also accepts a URL, and HOST:PORT as the table prints it.
func hostnameOf(argument string) string {
	for _, text := range []string{argument, "//" + argument} {
		if u, err := url.Parse(text); err == nil && u.Host != "" {
			return u.Hostname()
		}
	}
	return argument
}
