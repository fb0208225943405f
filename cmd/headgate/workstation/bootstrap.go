package workstation

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"k8s.io/apimachinery/pkg/util/validation"

	"headgate/cmd/headgate/cli"
	"headgate/config"
	"headgate/internal/statefile"
	"headgate/ops/clustersetup"
	"headgate/sync/source/kubewatch"
	"headgate/sync/source/rbac"
)

// minTokenLifetime is the shortest token lifetime that the API server accepts.
const minTokenLifetime = 10 * time.Minute

type bootstrapFlags struct {
	roles           roleFlags
	adminKubeconfig string
	kubeContext     string
	out             string
	hosts           []string
	server          string
	lifetime        time.Duration

	print, prune, minimal, allNamespaces bool
}

func newBootstrap() *cobra.Command {
	f := &bootstrapFlags{}
	cmd := &cobra.Command{
		Use:   "bootstrap",
		Short: "Prepare a cluster, and write the kubeconfig for the edge hosts",
		Long: `bootstrap creates everything that headgate needs in a cluster: a ServiceAccount, its roles, the IngressClass, the
EdgePolicy CRD and, if Gateway API is installed, the GatewayClass. Run it on any machine where kubectl works with
administrator rights. With --out, it also creates a token and writes the kubeconfig for the edge hosts.

The roles cover Ingresses, Gateway API, Services of type LoadBalancer and ACME certificates, so you can turn these
features on later. If this machine has a headgate.yaml, or you pass --config, they also cover what that file needs.
--minimal grants only what the configuration needs.

In a new cluster, the edge hosts may read all Secrets. With --secrets granted, they may read only those of the namespaces
that you grant, and bootstrap prints the command for that. Later runs keep the mode that they find, until you pass --secrets
again. Upgrade all edge hosts before you limit an existing installation.

With --hosts, each host gets a token that you can revoke by itself. --out is then a folder, with a file HOST.kubeconfig for
each host. Renew such tokens with --hosts, too. Earlier tokens stay valid.

An admission policy lets the hosts change only the status of your objects. Before Kubernetes 1.30, you get a warning instead.

--companions adds the right to write companion NodePort Services, and an admission policy that admits no other Service.
--endpoints-only prepares a cluster that only adds endpoints to the routes of another one: it gets no class and no CRD.

You can run bootstrap again at any time, for example after an upgrade. It only adds permissions. It lists those that
are no longer needed as "kept", and removes them only with --prune. A change of --secrets takes effect at once.

To renew tokens, pass --out without any flag that chooses rights, such as --config, --secrets or --minimal. The existing
roles then stay as they are, and bootstrap lists the rights that it has left out.

Exit codes:
  0  applied, or printed
  1  not applied completely; the reason is printed
  3  invalid usage or configuration`,
		Example: `  headgate bootstrap --out headgate.kubeconfig
  headgate bootstrap --secrets granted --hosts edge1,edge2 --out kubeconfigs
  headgate bootstrap --namespaces shop,blog --api-server https://10.0.0.1:6443 --out headgate.kubeconfig
  headgate bootstrap --config headgate.yaml --minimal --prune
  headgate bootstrap --endpoints-only --companions --out green.kubeconfig
  headgate bootstrap --print > headgate-cluster.yaml`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error { return f.run(cmd) },
	}
	cli.AddConfigFlags(cmd, "namespaces", "ingress-class")
	f.roles.addTo(cmd)
	flags := cmd.Flags()
	flags.StringVar(&f.adminKubeconfig, "kubeconfig", "", "`file` with an administrator's credentials (default: the one that kubectl uses)")
	cli.AddContextFlag(cmd, &f.kubeContext)
	flags.StringVar(&f.out, "out", "", "`file` to write the kubeconfig for the edge hosts to; with --hosts, a folder")
	flags.StringSliceVar(&f.hosts, "hosts", nil, "`names` of the edge hosts that each get a token of their own")
	flags.StringVar(&f.server, "api-server", "", "`URL` at which the edge hosts reach the API server (default: detected)")
	flags.DurationVar(&f.lifetime, "token-lifetime", 365*24*time.Hour, "how long the token in the kubeconfig is valid")
	flags.BoolVar(&f.print, "print", false, "print the objects as YAML, and do not contact the cluster")
	flags.BoolVar(&f.prune, "prune", false, "remove the permissions that these options do not need")
	flags.BoolVar(&f.minimal, "minimal", false, "grant only what the configuration needs")
	flags.BoolVar(&f.allNamespaces, "all-namespaces", false, "let an account that is limited to some namespaces read all of them")
	return cmd
}

func (f *bootstrapFlags) run(cmd *cobra.Command) error {
	c, err := cli.LoadConfig(cmd, config.SourceOptional)
	if err != nil {
		return err
	}
	plan, err := f.buildPlan(cmd, c)
	if err != nil {
		return cli.UsageError(err)
	}
	if f.print {
		return printPlan(cmd, plan)
	}
	adminConfig, err := clustersetup.AdminConfig(f.adminKubeconfig, f.kubeContext)
	if err != nil {
		return cli.Failed(err)
	}
	cluster, err := clustersetup.New(adminConfig, cmd.OutOrStdout())
	if err != nil {
		return cli.Failed(err)
	}
	ctx := cmd.Context()
	account := plan.Roles.Account
	rights, err := cluster.RightsOf(ctx, account)
	if err != nil {
		return cli.Failed(err)
	}
	isRenewal := rights != clustersetup.NoRoles && f.onlyAsksForTokens(cmd)
	if isRenewal && rights == clustersetup.OnlyEndpoints {
		plan.Roles = plan.Roles.ForEndpoints()
	}
	currentNamespaces, err := cluster.LimitedTo(ctx, account)
	if err != nil {
		return cli.Failed(err)
	}
	// Do not widen an existing installation to all namespaces by accident.
	switch wouldLiftLimit := len(currentNamespaces) > 0 && len(plan.Roles.Namespaces) == 0; {
	case wouldLiftLimit && isRenewal:
		plan.Roles.Namespaces = currentNamespaces
	case wouldLiftLimit && !f.allNamespaces:
		return cli.Failed(fmt.Errorf("headgate is limited to some namespaces, and this run would let it read all of them: "+
			"pass --namespaces %s to keep the limit, or --all-namespaces to lift it", strings.Join(currentNamespaces, ",")))
	}
	// Without --secrets, keep the mode that the cluster already has: access to all Secrets, or only to those of granted namespaces.
	if f.roles.secrets == "" && !plan.Roles.EndpointsOnly {
		if plan.Roles.GrantedSecrets, err = cluster.GrantsSecretsByNamespace(ctx, account); err != nil {
			return cli.Failed(err)
		}
	}
	if isRenewal {
		err = f.prepareRenewal(ctx, cmd.OutOrStdout(), cluster, plan)
	} else {
		err = cluster.Apply(ctx, plan)
	}
	if err == nil && f.out != "" {
		err = f.writeKubeconfigs(ctx, cmd.OutOrStdout(), cluster, account)
	}
	if err != nil {
		return cli.Failed(err)
	}
	hosts, err := cluster.HostsWithTokens(ctx, account)
	if err == nil && (!isRenewal || len(f.hosts) > 0) {
		err = cluster.PublishHosts(ctx, account, hosts)
	}
	if err == nil && len(hosts) > 0 && f.out != "" && len(f.hosts) == 0 {
		_, err = fmt.Fprintf(cmd.OutOrStdout(), "%-10s %s has a shared token, but this cluster has a token for each host: revoking a lost host "+
			"would not end it; delete the file, and pass --hosts %s --out kubeconfigs\n", "WARNING", f.out, strings.Join(hosts, ","))
	}
	return cli.Failed(err)
}

func (f *bootstrapFlags) writeKubeconfigs(
	ctx context.Context, report io.Writer, cluster *clustersetup.Cluster, account rbac.Account,
) error {
	write := func(host, path, destination string) error {
		text, err := cluster.Kubeconfig(ctx, account, host, f.server, f.lifetime)
		if err != nil {
			return err
		}
		if err := statefile.WriteExact(path, text, 0o600); err != nil {
			return fmt.Errorf("--out: %w", err)
		}
		_, err = fmt.Fprintf(report, "%-10s %s: treat it as a password, and copy it to %s\n", "wrote", path, destination)
		return err
	}
	if len(f.hosts) == 0 {
		const anyHost = "" // The token is not bound to one host.
		return write(anyHost, f.out, "each edge host")
	}
	if err := os.MkdirAll(f.out, 0o700); err != nil {
		return fmt.Errorf("--out: %w", err)
	}
	for _, host := range f.hosts {
		destination := fmt.Sprintf("%s only; to revoke it: kubectl -n %s delete secret %s",
			host, account.Namespace, account.HostSecret(host))
		if err := write(host, f.kubeconfigPath(host), destination); err != nil {
			return err
		}
	}
	return nil
}

func (f *bootstrapFlags) kubeconfigPath(host string) string {
	return filepath.Join(f.out, host+".kubeconfig")
}

func (f *bootstrapFlags) buildPlan(cmd *cobra.Command, c config.Config) (clustersetup.Plan, error) {
	roles, err := f.roles.options(cmd, c)
	if err != nil {
		return clustersetup.Plan{}, err
	}
	if !f.minimal {
		roles = roles.WithLaterFeatures(c)
	}
	plan := clustersetup.Plan{Roles: roles, Class: c.IngressClass, Controllers: c.ControllerNames, Prune: f.prune}
	return plan, f.validate(cmd, c, roles.Account)
}

func (f *bootstrapFlags) validate(cmd *cobra.Command, c config.Config, account rbac.Account) error {
	server, err := url.Parse(f.server)
	isHTTPS := err == nil && server.Scheme == "https"
	isValidServer := isHTTPS && server.Host != "" && server.User == nil
	hasFlagsThatNeedCluster := f.out != "" || f.prune
	hasKubeconfigFlags := f.server != "" || cmd.Flags().Changed("token-lifetime")
	switch {
	case f.server != "" && !isValidServer:
		return errors.New("--api-server: write the URL of the API server, such as https://10.0.0.1:6443")
	case f.lifetime < minTokenLifetime:
		return fmt.Errorf("--token-lifetime %s: write at least %s", f.lifetime, minTokenLifetime)
	case f.print && hasFlagsThatNeedCluster:
		return errors.New("--print does not contact the cluster: leave out --out and --prune")
	case f.allNamespaces && len(c.Namespaces) > 0:
		return errors.New("--all-namespaces contradicts --namespaces and the key namespaces: use only one of them")
	case f.out == "" && hasKubeconfigFlags:
		return errors.New("--api-server and --token-lifetime describe the kubeconfig for the edge hosts: add --out FILE")
	case cmd.Flags().Changed("hosts"): // --out is a folder, and validateHosts checks the files in it.
		return f.validateHosts(account)
	case f.out == "":
		return nil
	}
	return checkOverwrite(f.out)
}

func (f *bootstrapFlags) validateHosts(account rbac.Account) error {
	if len(f.hosts) == 0 || f.out == "" {
		return errors.New("--hosts needs names and a folder for their kubeconfigs, as in --hosts edge1,edge2 --out kubeconfigs")
	}
	if info, err := os.Stat(f.out); err == nil && !info.IsDir() {
		return fmt.Errorf("--out: %s is a file, but --hosts writes a file for each host: name a folder", f.out)
	}
	for i, host := range f.hosts {
		hostNameErrors := validation.IsDNS1123Subdomain(host)
		secretNameErrors := validation.IsDNS1123Subdomain(account.HostSecret(host))
		if len(hostNameErrors) > 0 || len(secretNameErrors) > 0 {
			return fmt.Errorf("--hosts: %q is not a valid name: use lower-case letters, digits, '-' and '.', as in edge1", host)
		}
		if slices.Contains(f.hosts[:i], host) {
			return fmt.Errorf("--hosts: %s is named twice", host)
		}
		if err := checkOverwrite(f.kubeconfigPath(host)); err != nil {
			return err
		}
	}
	return nil
}

// checkOverwrite keeps a mistake such as --out ~/.kube/config from destroying the administrator's credentials.
func checkOverwrite(path string) error {
	existing, err := kubewatch.ReadKubeconfig(path)
	isOurs := err == nil && existing.CurrentContext == clustersetup.ContextName && len(existing.Contexts) == 1
	if errors.Is(err, fs.ErrNotExist) || isOurs {
		return nil
	}
	return fmt.Errorf("--out: %s exists, and is not a kubeconfig that bootstrap has written: remove it, or name another file", path)
}

func printPlan(cmd *cobra.Command, plan clustersetup.Plan) error {
	text, err := plan.Manifest("headgate bootstrap --print")
	if err != nil {
		return cli.Failed(err)
	}
	cmd.PrintErrln("Note: kubectl apply replaces existing roles, and so removes the permissions that this manifest lacks. " +
		"Check that with kubectl diff first.")
	_, err = cmd.OutOrStdout().Write(text)
	return cli.Failed(err)
}
