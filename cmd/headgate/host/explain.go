package host

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/netip"
	"time"

	"github.com/spf13/cobra"

	"headgate/api/admin"
	"headgate/cmd/headgate/cli"
	"headgate/cmd/headgate/text"
	"headgate/config"
	"headgate/daemon"
	"headgate/internal/socket"
	"headgate/ops/explain"
)

type explainFlags struct {
	request explain.Query
	output  cli.OutputFormat
}

func newExplain() *cobra.Command {
	f := &explainFlags{output: cli.TextOutput}
	cmd := &cobra.Command{
		Use:               "explain URL",
		Short:             "Show how a request is routed, and why",
		ValidArgsFunction: cli.CompleteArgs(routeURLs),
		Long: `explain shows how a request is routed: listener, Gateway, host, rule, Ingress or route, Service, endpoints, ` +
			`certificate and filters.
If the request gets an error, it shows why, with the known errors and warnings of the objects involved. The result comes first.

The result comes from the running proxy, which parses and routes the request as HTTP/1.1 but does not send it to a
pod. With --manifests, explain starts a temporary proxy for that folder instead. Nobody else can connect to that
proxy, and it leaves no files behind.

The path and query are sent exactly as you write them. A Host header (-H) overrides the hostname in the URL, and a
Content-Length header applies even without a body. --client sets the client IP, which matters for trustedProxies and
IP allowlists.

Several Gateways may serve the same hostname on different addresses. explain picks one and lists the others. Use
--address to choose.

With tcp://HOST:PORT or udp://HOST:PORT, it shows the service on that port, how it is forwarded, its source ranges and endpoints.
HOST is resolved if the answer depends on its address. Nothing is sent to the service.

Exit codes:
  0  the request reaches a pod, or is redirected
  1  the gateway returns an error, or --manifests could not be served
  2  the daemon or the proxy does not respond, or this user has no access
  3  invalid usage or configuration`,
		Example: `  headgate explain https://shop.example.com/cart
  headgate explain http://192.0.2.10/ -H 'Host: shop.example.com' -X POST -H 'Content-Length: 5000000'
  headgate explain https://shop.example.com/ --manifests ./site
  headgate explain 'http://shop.example.com:8080/?page=2' --address 192.0.2.21 -H 'Version: 2'
  headgate explain tcp://192.0.2.20:5432 --client 198.51.100.7
  headgate explain http://shop.example.com/ -o json | jq -r .reason`,
		Args: func(cmd *cobra.Command, args []string) error {
			if len(args) != 1 {
				return cli.UsageError(fmt.Errorf("write one URL, such as https://shop.example.com/cart; see '%s --help'", cmd.CommandPath()))
			}
			return nil
		},
		RunE: func(cmd *cobra.Command, args []string) error {
			f.request.URL = args[0]
			return f.run(cmd)
		},
	}
	cli.AddConfigFlags(cmd, "manifests", "ingress-class", "runtime-dir")
	flags := cmd.Flags()
	flags.StringArrayVarP(&f.request.Header, "header", "H", nil, "request `header`, as 'Name: value'; may be given several times")
	flags.StringVarP(&f.request.Method, "method", "X", http.MethodGet, "request `method`")
	flags.StringVar(&f.request.Client, "client", "", "`address` of the client (default: an address that is not assigned to anyone)")
	flags.StringVar(&f.request.Address, "address", "", "`address` that the client connects to (default: one that serves the host)")
	cli.AddOutputFlag(cmd, &f.output)
	return cmd
}

func (f *explainFlags) run(cmd *cobra.Command) error {
	// Only a temporary proxy needs a valid configuration file.
	useTemporaryProxy := cmd.Flags().Changed("manifests")
	loadConfig := runningConfig
	if useTemporaryProxy {
		loadConfig = func(cmd *cobra.Command) (config.Config, error) { return cli.LoadConfig(cmd, config.SourceOptional) }
	}
	c, err := loadConfig(cmd)
	if err != nil {
		return err
	}
	if err := f.request.Check(); err != nil {
		return cli.UsageError(err)
	}
	explainRequest := func(request explain.Query) (explanation explain.Explanation, err error) {
		if useTemporaryProxy {
			return daemon.ExplainManifests(cmd.Context(), c, cli.Version(), request)
		}
		err = admin.Call(cmd.Context(), c.RuntimeDir, admin.Request{Method: http.MethodPost, Path: "/explain", Body: request}, &explanation)
		return explanation, err
	}
	lookup := func(name string) ([]netip.Addr, error) {
		ctx, cancel := context.WithTimeout(cmd.Context(), 5*time.Second)
		defer cancel()
		return net.DefaultResolver.LookupNetIP(ctx, "ip", name)
	}
	explanation, err := explain.WithDNSLookup(f.request, explainRequest, lookup)
	if err != nil {
		return withExplainExitCode(err)
	}
	if err := cli.PrintResult(cmd.OutOrStdout(), f.output, explanation, text.Explanation); err != nil {
		return err
	}
	if explanation.Outcome == explain.Failure { // The gateway would return an error. The printed explanation already says why.
		return &cli.ExitError{Code: cli.ExitFailed}
	}
	return nil
}

func withExplainExitCode(err error) error {
	switch {
	case errors.Is(err, explain.ErrInvalidQuery):
		return cli.UsageError(err)
	case errors.Is(err, socket.ErrUnreachable), errors.Is(err, admin.ErrRefused):
		return &cli.ExitError{Code: cli.ExitUnreachable, Err: err}
	}
	return &cli.ExitError{Code: cli.ExitFailed, Err: err}
}
