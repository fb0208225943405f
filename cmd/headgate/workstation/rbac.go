package workstation

import (
	"errors"
	"fmt"
	"os"
	"strings"

	"github.com/spf13/cobra"
	"k8s.io/apimachinery/pkg/util/validation"

	"headgate/cmd/headgate/cli"
	"headgate/config"
	"headgate/sync/source/rbac"
)

type roleFlags struct {
	account string // the ServiceAccount, as namespace/name
	secrets string // allSecrets, grantedSecrets, or "" without the flag

	gatewayAPI, gatewayServices bool
	companions                  bool // allow writing the NodePort Services through which headgate reaches pods
	endpointsOnly               bool // the cluster only contributes endpoints to another cluster's routes
	noStatusPolicy              bool // omit the admission policy that limits headgate's writes to statuses
}

const (
	allSecrets     = "all"
	grantedSecrets = "granted"
	defaultAccount = "headgate-system/headgate"
)

func (f *roleFlags) addTo(cmd *cobra.Command) {
	flags := cmd.Flags()
	flags.StringVar(&f.account, "service-account", defaultAccount,
		"`namespace/name` to bind the roles to; the roles are named after it")
	flags.StringVar(&f.secrets, "secrets", "", "`which` Secrets the hosts may read: all, or granted (only in the namespaces that you grant)")
	cli.CompleteFlag(cmd, "secrets", "all", "granted")
	flags.BoolVar(&f.noStatusPolicy, "no-status-policy", false,
		"leave out the admission policy that limits writes to statuses, for Kubernetes before 1.30")
	flags.BoolVar(&f.gatewayAPI, "gateway-api", false, "also allow reading Gateway API and writing its status")
	flags.BoolVar(&f.gatewayServices, "gateway-services", false,
		"as --gateway-api, and allow writing a Service for each Gateway with spec.infrastructure")
	flags.BoolVar(&f.companions, "companions", false, "also allow writing companion NodePort Services (implied by reach.companions)")
	flags.BoolVar(&f.endpointsOnly, "endpoints-only", false,
		"allow reading only Services, EndpointSlices, Nodes and pod blocks, for a cluster that will never be the primary cluster")
}

func (f *roleFlags) options(cmd *cobra.Command, c config.Config) (rbac.Options, error) {
	options := rbac.From(c)
	if cmd.Flags().Changed("namespaces") && len(c.Namespaces) == 0 {
		return options, errors.New("--namespaces is empty: write the namespaces, or leave the flag out for roles in the whole cluster")
	}
	if cmd.Flags().Changed("secrets") && f.secrets != allSecrets && f.secrets != grantedSecrets {
		return options, fmt.Errorf("--secrets %q: write all or granted", f.secrets)
	}
	options.GrantedSecrets = f.secrets == grantedSecrets
	options.NoStatusPolicy = f.noStatusPolicy
	options.GatewayAPI = options.GatewayAPI || f.gatewayAPI
	options.GatewayServices = f.gatewayServices
	namespace, name, found := strings.Cut(f.account, "/")
	namespaceErrors := validation.IsDNS1123Label(namespace)
	nameErrors := validation.IsDNS1123Subdomain(name)
	if !found || len(namespaceErrors) > 0 || len(nameErrors) > 0 {
		return options, fmt.Errorf("--service-account %q: write namespace/name, such as headgate-system/headgate", f.account)
	}
	options.Account = rbac.Account{Namespace: namespace, Name: name}
	options.Companions = options.Companions || f.companions
	if !f.endpointsOnly {
		return options, nil
	}
	if f.gatewayAPI || f.gatewayServices {
		return options, errors.New("--endpoints-only reads no routes: leave out --gateway-api and --gateway-services")
	}
	if f.secrets != "" {
		return options, errors.New("--endpoints-only reads no Secrets: leave out --secrets")
	}
	return options.ForEndpoints(), nil
}

type rbacFlags struct {
	roleFlags
	out    string
	output cli.OutputFormat
}

const noConfigWarning = `WARNING: this machine has no ` + config.DefaultFile + `, so these roles fit only the default configuration.
If the edge hosts use more, such as ACME or address pools, kubectl apply takes permissions away from them.
Pass their configuration with --config, or use 'headgate bootstrap', which only adds permissions.`

func newRBAC() *cobra.Command {
	f := &rbacFlags{output: cli.YAMLOutput}
	cmd := &cobra.Command{
		Use:   "rbac",
		Short: "Print the roles that headgate needs in the cluster",
		Long: `rbac prints a ServiceAccount and the smallest roles with which headgate works under the given configuration,
with the reason for each rule. Use it if you keep the roles in Git. Otherwise use 'headgate bootstrap'.

Run it on an edge host, or pass the hosts' configuration with --config: kubectl apply replaces the roles, and so removes
every permission that the output lacks. 'headgate bootstrap' applies the roles itself, and only adds permissions.

By default, the roles apply to the whole cluster. With --namespaces or the key namespaces, rbac prints a Role for each
listed namespace, and headgate cannot read any other. The configuration must then list the same namespaces.
IngressClasses and Nodes still need small ClusterRoles. With status.enabled set to false, headgate gets no write
permission. defaultCertificate and the webhook each add access to one Secret.

With --secrets granted, headgate can read Secrets only in the namespaces that you grant later. kubectl apply cannot change
that mode in a cluster, and reports "cannot change roleRef" if you try; use 'headgate bootstrap --secrets' for that.

The right to write statuses comes with a ValidatingAdmissionPolicy that keeps headgate from changing annotations and other
metadata. For Kubernetes before 1.30, leave it out with --no-status-policy.

For Gateway API, the default roles only allow reading GatewayClasses. --gateway-api and --gateway-services each add a role,
which stays in the cluster when the others are applied again.

--companions, or the key reach.companions, adds the right to write Services. It comes with a ValidatingAdmissionPolicy that
admits only companions, which needs Kubernetes 1.30. --endpoints-only prints the roles for a cluster that only adds endpoints
to the routes of another cluster. headgate can read no Secret there.

'headgate check' asks the API server whether each of these rules is granted.

Exit codes:
  0  printed
  3  invalid usage or configuration`,
		Example: `  headgate rbac --out roles.yaml
  headgate rbac --gateway-api --out roles.yaml
  headgate rbac --namespaces shop,blog --out roles.yaml
  headgate rbac --service-account edge/headgate-blue --set status.enabled=false -o json`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error { return f.run(cmd) },
	}
	cli.AddConfigFlags(cmd, "namespaces")
	f.addTo(cmd)
	cmd.Flags().StringVar(&f.out, "out", "", "`file` to write to instead of standard output")
	cli.AddOutputFlag(cmd, &f.output)
	return cmd
}

func (f *rbacFlags) run(cmd *cobra.Command) error {
	c, err := cli.LoadConfig(cmd, config.SourceOptional)
	if err != nil {
		return err
	}
	options, err := f.options(cmd, c)
	if err != nil {
		return cli.UsageError(err)
	}
	if !cli.HasConfigFile(cmd) {
		cmd.PrintErrln(noConfigWarning)
	}
	text := rbac.YAML(options, f.commandLine(c))
	if f.output == cli.JSONOutput {
		if text, err = rbac.JSON(options); err != nil {
			return cli.Failed(err)
		}
	}
	if f.out == "" {
		_, err = cmd.OutOrStdout().Write(text)
	} else {
		err = os.WriteFile(f.out, text, 0o644) // nothing in it is secret
	}
	if err != nil {
		return cli.Failed(fmt.Errorf("write the roles: %w", err))
	}
	return nil
}

// commandLine returns a command that prints the same roles again, for the header of the output.
func (f *rbacFlags) commandLine(c config.Config) string {
	text := "headgate rbac"
	if len(c.Namespaces) > 0 {
		text += " --namespaces " + strings.Join(c.Namespaces, ",")
	}
	if f.account != "headgate-system/headgate" {
		text += " --service-account " + f.account
	}
	if f.secrets == grantedSecrets {
		text += " --secrets granted"
	}
	if f.noStatusPolicy {
		text += " --no-status-policy"
	}
	if f.gatewayServices {
		text += " --gateway-services"
	} else if f.gatewayAPI {
		text += " --gateway-api"
	}
	if f.companions || c.Reach.Companions {
		text += " --companions"
	}
	if f.endpointsOnly {
		text += " --endpoints-only"
	}
	return text
}
