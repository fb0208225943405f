package main

import (
	"errors"
	"fmt"
	"io/fs"
	"net/url"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"headgate/cmd/headgate/clustersetup"
	"headgate/cmd/headgate/registration"
	"headgate/internal/statefile"
	"headgate/sync/config"
	"headgate/sync/source/kubewatch"
)

// shortestToken is the least lifetime that the API server accepts.
const shortestToken = 10 * time.Minute

type bootstrapFlags struct {
	roles    roleFlags
	admin    string
	out      string
	server   string
	lifetime time.Duration

	print, prune, minimal, allNamespaces bool
}

func newBootstrap() *cobra.Command {
	f := &bootstrapFlags{}
	cmd := &cobra.Command{
		Use:   "bootstrap",
		Short: "Prepare a cluster for headgate, and write the kubeconfig for the edge hosts",
		Long: `bootstrap creates everything that headgate needs in a cluster: a ServiceAccount, its roles, the IngressClass, the
EdgePolicy CRD and, if Gateway API is installed, the GatewayClass. Run it on any machine where kubectl works with
administrator rights. With --out, it also creates a token and writes the kubeconfig for the edge hosts.

The roles cover Ingresses, Gateway API, Services of type LoadBalancer and ACME certificates, so you can turn these
features on later. If this machine has a headgate.yaml, or you pass --config, they also cover what that file needs.
--minimal grants only what the configuration needs.

--companions adds the right to write companion NodePort Services, and an admission policy that admits no other Service.
--endpoints-only prepares a cluster that only adds endpoints to the routes of another one: it gets no class and no CRD.

You can run bootstrap again at any time, for example after an upgrade. It only adds permissions. It lists those that
are no longer needed as "kept", and removes them only with --prune.

Exit codes:
  0  applied, or printed
  1  not applied completely; the reason is printed
  3  invalid usage or configuration`,
		Example: `  headgate bootstrap --out headgate.kubeconfig
  headgate bootstrap --namespaces shop,blog --api-server https://10.0.0.1:6443 --out headgate.kubeconfig
  headgate bootstrap --config headgate.yaml --minimal --prune
  headgate bootstrap --endpoints-only --companions --out green.kubeconfig
  headgate bootstrap --print > headgate-cluster.yaml`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error { return f.run(cmd) },
	}
	configFlags(cmd, "namespaces", "ingress-class")
	f.roles.add(cmd)
	flags := cmd.Flags()
	flags.StringVar(&f.admin, "kubeconfig", "", "`file` with an administrator's credentials (default: the one that kubectl uses)")
	flags.StringVar(&f.out, "out", "", "`file` to write the kubeconfig for the edge hosts to")
	flags.StringVar(&f.server, "api-server", "", "`URL` at which the edge hosts reach the API server (default: detected)")
	flags.DurationVar(&f.lifetime, "token-lifetime", 365*24*time.Hour, "how long the token in the kubeconfig is valid")
	flags.BoolVar(&f.print, "print", false, "print the objects as YAML, and do not contact the cluster")
	flags.BoolVar(&f.prune, "prune", false, "remove the permissions that these options do not need")
	flags.BoolVar(&f.minimal, "minimal", false, "grant only what the configuration needs")
	flags.BoolVar(&f.allNamespaces, "all-namespaces", false, "let an account that is limited to some namespaces read all of them")
	return cmd
}

func (f *bootstrapFlags) run(cmd *cobra.Command) error {
	c, err := loadConfig(cmd, config.NoSource)
	if err != nil {
		return err
	}
	plan, err := f.plan(cmd, c)
	if err != nil {
		return usageError(err)
	}
	if f.print {
		return printPlan(cmd, plan)
	}
	admin, err := registration.AdminConfig(f.admin)
	if err != nil {
		return failed(err)
	}
	cluster, err := clustersetup.New(admin, cmd.OutOrStdout())
	if err != nil {
		return failed(err)
	}
	ctx := cmd.Context()
	limited, err := cluster.LimitedTo(ctx, plan.Roles.Account)
	if err != nil {
		return failed(err)
	}
	if len(limited) > 0 && len(plan.Roles.Namespaces) == 0 && !f.allNamespaces {
		return failed(fmt.Errorf("headgate is limited to some namespaces, and this run would let it read the Secrets of all: "+
			"pass --namespaces %s to keep the limit, or --all-namespaces to lift it", strings.Join(limited, ",")))
	}
	if err := cluster.Apply(ctx, plan); err != nil || f.out == "" {
		return failed(err)
	}
	text, err := cluster.Kubeconfig(ctx, plan.Roles.Account, f.server, f.lifetime)
	if err != nil {
		return failed(err)
	}
	if err := statefile.WriteExact(f.out, text, 0o600); err != nil {
		return failed(fmt.Errorf("--out: %w", err))
	}
	_, err = fmt.Fprintf(cmd.OutOrStdout(), "%-10s %s: treat it as a password, and copy it to each edge host\n", "wrote", f.out)
	return failed(err)
}

func (f *bootstrapFlags) plan(cmd *cobra.Command, c config.Config) (clustersetup.Plan, error) {
	roles, err := f.roles.options(cmd, c)
	if err != nil {
		return clustersetup.Plan{}, err
	}
	if !f.minimal && !roles.EndpointsOnly {
		roles.GatewayAPI = true
		roles.LoadBalancers = true
		roles.ACMENamespace = c.ACME.SecretNamespace
	}
	return clustersetup.Plan{Roles: roles, Class: c.IngressClass, Controllers: c.ControllerNames, Prune: f.prune}, f.validate(cmd, c)
}

func (f *bootstrapFlags) validate(cmd *cobra.Command, c config.Config) error {
	server, err := url.Parse(f.server)
	switch {
	case f.server != "" && (err != nil || server.Scheme != "https" || server.Host == "" || server.User != nil):
		return errors.New("--api-server: write the URL of the API server, such as https://10.0.0.1:6443")
	case f.lifetime < shortestToken:
		return fmt.Errorf("--token-lifetime %s: write at least %s", f.lifetime, shortestToken)
	case f.print && (f.out != "" || f.prune):
		return errors.New("--print does not contact the cluster: leave out --out and --prune")
	case f.allNamespaces && len(c.Namespaces) > 0:
		return errors.New("--all-namespaces contradicts --namespaces and the key namespaces: use only one of them")
	case f.out == "" && (f.server != "" || cmd.Flags().Changed("token-lifetime")):
		return errors.New("--api-server and --token-lifetime describe the kubeconfig for the edge hosts: add --out FILE")
	case f.out == "":
		return nil
	}
	// A slip such as --out ~/.kube/config must not destroy the administrator's credentials.
	existing, err := kubewatch.ReadKubeconfig(f.out)
	if errors.Is(err, fs.ErrNotExist) || err == nil && existing.CurrentContext == clustersetup.ContextName && len(existing.Contexts) == 1 {
		return nil
	}
	return fmt.Errorf("--out: %s exists, and is not a kubeconfig that bootstrap has written: remove it, or name another file", f.out)
}

func printPlan(cmd *cobra.Command, plan clustersetup.Plan) error {
	text, err := plan.Manifest("headgate bootstrap --print")
	if err != nil {
		return failed(err)
	}
	cmd.PrintErrln("Note: kubectl apply replaces existing roles, and so removes the permissions that this manifest lacks. " +
		"Check that with kubectl diff first.")
	_, err = cmd.OutOrStdout().Write(text)
	return failed(err)
}
