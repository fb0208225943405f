package workstation

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/util/validation"

	"headgate/cmd/headgate/cli"
	"headgate/gateway/snapshot"
	"headgate/migrate/clusterinput"
	"headgate/migrate/convert"
	"headgate/migrate/framework"
	"headgate/migrate/gitops"
	"headgate/migrate/outputdir"
	"headgate/migrate/products"
	"headgate/migrate/report"
)

func newMigrate(machine Machine) *cobra.Command {
	all := products.All()
	var names []string
	for _, p := range all {
		names = append(names, p.Name)
	}
	cmd := &cobra.Command{
		Use:   "migrate [FILE|FOLDER...]",
		Short: "Move from another gateway, MetalLB or keepalived",
		Long: `migrate finds out which of these run in a cluster, or are in files, folders or standard input (-):
` + strings.Join(names, ", ") + `.
It converts their objects and changes nothing. Files override the cluster. In folders it follows Kustomize, Flux and Argo CD.
ingress-nginx, MetalLB and keepalived have commands of their own. It writes these files:

  objects.yaml    Gateways, routes and EdgePolicies that can be applied beside the running gateway
  headgate.yaml   the settings; a comment gives the origin of each key
  rbac.yaml       the roles for them
  report.txt      each cause that makes a route fail closed or differ, with its routes; the
                  plan, and how to roll back. It is also printed
  report.html     the same as one page that loads nothing

With --in-place, headgate.yaml adopts the classes and Gateways of the old gateway, so that no chart or manifest has to
change. Only the objects that headgate cannot serve as they are get copies.

--in-place is a preview. If somebody later changes access rules of the old gateway, the affected routes fail closed
until you convert again. headgate does not notice these edits, so convert again after each of them:
  - the old gateway's own configuration: arguments, files, entry points and new global plugins
  - Secrets and consumers that a middleware, plugin or policy refers to
  - HTTPProxies, VirtualServers, Traefik's TCP and UDP routes, and router priorities
  - access control of new Ingresses without a host, which Traefik may apply to other hosts, too
  - new Ingresses and routes of a class or Gateway that was copied as a whole, and that Gateway's listeners
New access control for a hostname of another namespace is reported, but nothing fails closed.

If access control cannot be converted, the route fails closed and returns an error. If such a cause is harmless, give its ID
to --accept. A later run with --force keeps your edits of objects.yaml.
From a cluster, migrate reads only the Secrets that the objects reference.

Exit codes:
  0  the files were written; no manual changes are needed
  1  the files were written, but a route fails closed, is not served or differs, a setting needs a manual change,
     or input that may hold routes was not examined
  2  the cluster cannot be read, or the files cannot be written
  3  invalid usage, an unreadable file, or none of the products is found`,
		Example: `  headgate migrate --in-place --kubeconfig ~/.kube/config
  headgate migrate --var DOMAIN=example.com ./cluster
  headgate migrate ingress-nginx --kubeconfig ~/.kube/config
  headgate migrate metallb pools.yaml`,
	}
	setUpConvertCommand(cmd, all)
	for _, p := range all {
		cmd.AddCommand(setUpConvertCommand(&cobra.Command{
			Use:     p.Command + " [FILE|FOLDER...]",
			Short:   "Convert the objects of " + p.Name,
			Long:    p.Command + " does what 'headgate migrate' does, for " + p.Name + " alone. The files and exit codes are the same.",
			Example: "  headgate migrate " + p.Command + " --kubeconfig ~/.kube/config",
		}, []framework.Product{p}))
	}
	cmd.AddCommand(newMigrateIngressNginx(), newMigrateIngress(machine), newMigrateMetalLB(), NewMigrateKeepalived())
	return cmd
}

type convertFlags struct {
	convert.Options
	migrationFlags
	gateway   string
	variables []string
	inPlace   inPlaceFlags
}

func setUpConvertCommand(cmd *cobra.Command, sourceProducts []framework.Product) *cobra.Command {
	f := &convertFlags{Options: convert.Options{Products: sourceProducts}}
	cmd.Args = cobra.ArbitraryArgs
	cmd.RunE = f.run
	f.addTo(cmd)
	flags := cmd.Flags()
	flags.StringVar(&f.gateway, "gateway", "", "`namespace/name` of the Gateway for routes that have none (default headgate-system/PRODUCT)")
	flags.StringVar(&f.GatewayClass, "gateway-class", "headgate", "`name` of the GatewayClass")
	addVariablesFlag(cmd, &f.variables)
	f.inPlace.addTo(cmd)
	flags.BoolVar(&f.TakeOver, "take-over", false,
		"keep the addresses of the old Gateways, and let external-dns read the routes; with --in-place, write statuses")
	flags.BoolVar(&f.WithSecrets, "with-secrets", false,
		"write converted copies of Secrets, including their values, into "+outputdir.SecretsFile)
	return cmd
}

func (f *convertFlags) run(cmd *cobra.Command, paths []string) error {
	isBareCommand := len(paths) == 0 && cmd.Flags().NFlag() == 0
	if isBareCommand && cmd.HasSubCommands() {
		return cmd.Help()
	}
	inputFiles, err := f.readFiles(cmd, paths)
	if err != nil {
		return cli.UsageError(err)
	}
	options := &f.Options
	options.InPlace, err = f.inPlace.parse()
	if err != nil {
		return cli.UsageError(err)
	}
	input := framework.NewInput(f.Products)
	inputFiles.WithCluster = f.kubeconfig != ""
	inputFiles.Read(input)
	options.Set = f.set
	options.Accepted = report.Accept(f.accept)
	options.Now = time.Now()
	var secretErr error // Secrets are fetched during convert.Run, so the callback below sets this later.
	if f.kubeconfig != "" {
		if err := f.readCluster(cmd.Context(), input, func(err error) { secretErr = err }); err != nil {
			return err
		}
	}
	inputFiles.InlineValues(input)
	inputFiles.AddUnreferencedValues(input, f.Products)
	inputFiles.ReportUnclaimedValues(input, f.Products)
	inputFiles.ReportUnexamined()
	options.Restore = inputFiles.Restorer()
	result, err := convert.Run(cmd.Context(), input, f.Options)
	if secretErr != nil {
		return secretErr
	} else if err != nil {
		return cli.UsageError(err)
	}
	// The next run needs both fields, to find the user's edits of objects.yaml and to drop an edit that reopens a route with a new cause to
	// fail closed.
	f.generatedObjects = result.Objects
	f.closingCauses = outputdir.ClosingCausesOf(result.Routes)
	objects, editFindings := outputdir.KeepEdits(f.out, result.Objects, f.closingCauses)
	result.Findings = report.Sorted(append(result.Findings, editFindings...))
	outputFiles := map[string][]byte{"headgate.yaml": result.Config, outputdir.ObjectsFile: objects, "rbac.yaml": result.Roles}
	if len(result.Secrets) > 0 {
		outputFiles[outputdir.SecretsFile] = result.Secrets
	}
	if err := f.writeResults(cmd, result, result.Page(), outputFiles); err != nil {
		return err
	}
	if !result.Ready() {
		return &cli.ExitError{Code: cli.ExitFailed}
	}
	return nil
}

// Secrets are fetched later, when the conversion needs them, and errors in fetching them go to onSecretError. All errors carry an exit
// code.
func (f *convertFlags) readCluster(ctx context.Context, input *framework.Input, onSecretError func(error)) error {
	cluster, err := clusterinput.NewReader(f.kubeconfig, f.kubeContext, cli.Version(), func(_ framework.Kind, finding report.Finding) {
		input.Findings = append(input.Findings, finding)
	})
	if err != nil {
		return clusterError(err)
	}
	input.IsFromCluster = true // An object that is not found then really does not exist.
	input.FetchSecret = func(key snapshot.Key) (secret framework.Map) {
		err := cluster.Get(ctx, framework.SecretKind(), key, func(_ framework.Kind, o *unstructured.Unstructured) error {
			secret = framework.ToMap(o.Object)
			return nil
		})
		if err != nil {
			onSecretError(clusterError(err))
		}
		return secret
	}
	kinds := framework.Kinds(f.Products)
	for _, k := range kinds {
		served := cluster.VersionOf(k)
		if k.Group == snapshot.GatewayGroup && served != "" {
			input.Versions[k.Kind] = k.Group + "/" + served
		}
	}
	err = cluster.List(ctx, kinds, func(_ framework.Kind, o *unstructured.Unstructured) error {
		o.SetManagedFields(nil)
		const noSourceFile, noDefaultNamespace = "", ""
		input.Add(framework.NewObject(noSourceFile, framework.ToMap(o.Object), noDefaultNamespace))
		return nil
	})
	return clusterError(err)
}

func (f *convertFlags) readFiles(cmd *cobra.Command, paths []string) (*gitops.Files, error) {
	if err := f.validate(paths, "headgate.yaml", "objects.yaml", "rbac.yaml", outputdir.SecretsFile); err != nil {
		return nil, err
	}
	var err error
	if f.gateway != "" {
		options := &f.Options
		if options.Gateway, err = parseGateway(f.gateway); err != nil {
			return nil, err
		}
	}
	if len(validation.IsDNS1123Subdomain(f.GatewayClass)) > 0 {
		return nil, fmt.Errorf("--gateway-class %q: write a name such as headgate", f.GatewayClass)
	}
	return readGitOps(cmd, paths, f.namespace, f.variables)
}

func clusterError(err error) error {
	switch {
	case err == nil:
		return nil
	case errors.As(err, new(*clusterinput.KubeconfigError)):
		return cli.UsageError(err)
	}
	return &cli.ExitError{Code: cli.ExitUnreachable, Err: err}
}
