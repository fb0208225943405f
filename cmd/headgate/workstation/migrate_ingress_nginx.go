package workstation

import (
	"context"
	"time"

	"github.com/spf13/cobra"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"

	"headgate/cmd/headgate/cli"
	"headgate/cmd/headgate/reference/proofs"
	"headgate/gateway/snapshot"
	"headgate/migrate/clusterinput"
	"headgate/migrate/framework"
	"headgate/migrate/ingressnginx"
	"headgate/migrate/report"
)

type ingressNginxFlags struct {
	ingressnginx.Options
	migrationFlags
	variables []string
}

func newMigrateIngressNginx() *cobra.Command {
	f := &ingressNginxFlags{}
	cmd := &cobra.Command{
		Use:   "ingress-nginx [FILE|FOLDER...]",
		Short: "Prepare the move from ingress-nginx, and report what it changes",
		Long: `ingress-nginx reads a controller's Deployment or DaemonSet, its ConfigMaps and Service, and its Ingresses: ` +
			`from a cluster, from files
and folders, or from standard input (-). Files override the cluster. In folders it follows Kustomize, Flux and Argo CD, and
reads the values of a Helm release of ingress-nginx. It changes neither files nor cluster, and writes these files:

  headgate.yaml   serves the same Ingresses beside ingress-nginx; a comment gives the origin of each key
  rbac.yaml       the roles for that configuration, for every step of the plan
  report.txt      each Ingress as not served, different or alike, with the commands to apply; the flags that have
                  no counterpart; the plan, and how to roll back. It is also printed
  report.html     the same as one page that loads nothing

Several controllers, such as an internal and a public one, become one configuration in which each class has its own addresses.

The report is based only on the objects. To test the running gateways, use 'headgate compare'. No output contains the
value of a Secret. From a cluster, the command reads all Secrets of type kubernetes.io/tls, and other Secrets only if
the controller or one of its Ingresses references them.

Exit codes:
  0  the files were written; no manual changes are needed
  1  the files were written, but an Ingress is not served or different, a setting needs a manual change,
     or input that may hold routes was not examined
  2  the cluster cannot be read, or the files cannot be written
  3  invalid usage, an unreadable file, no controller, or several that cannot share edge hosts`,
		Example: `  headgate migrate ingress-nginx --kubeconfig ~/.kube/config
  helm get manifest -n ingress-nginx ingress-nginx | headgate migrate ingress-nginx -n ingress-nginx - ./apps
  headgate migrate ingress-nginx ./cluster --class-address internal=10.0.0.10 --class-address external=192.0.2.10
  headgate migrate ingress-nginx ./cluster --controller ingress-internal/controller --out internal
  headgate migrate ingress-nginx ./cluster --force --set vip.interface=eth0 --set vip.addresses=192.0.2.10 ` +
			`--set gossip.members=192.0.2.11,192.0.2.12`,
		RunE: f.run,
	}
	f.addTo(cmd)
	addVariablesFlag(cmd, &f.variables)
	cmd.Flags().StringVar(&f.Controller, "controller", "", "`[kind/]namespace/name` of one Deployment or DaemonSet, to leave the others out")
	cmd.Flags().StringArrayVar(&f.ClassAddresses, "class-address", nil,
		"with several controllers: `CLASS=ADDRESS` at which headgate serves a class; repeatable")
	return cmd
}

func (f *ingressNginxFlags) run(cmd *cobra.Command, paths []string) error {
	if err := f.validate(paths, "headgate.yaml", "rbac.yaml"); err != nil {
		return cli.UsageError(err)
	}
	f.CompatibilityNote = proofs.Difference
	f.Now = time.Now()
	f.Overrides = f.set
	f.Accepted = report.Accept(f.accept)
	input := ingressnginx.NewInput()
	sources, err := readGitOps(cmd, paths, f.namespace, f.variables)
	if err != nil {
		return cli.UsageError(err)
	}
	sources.WithCluster = f.kubeconfig != ""
	releases := input.AddFiles(sources)
	// Derive the controller from the Helm releases only if no cluster is read, because the cluster has the real objects.
	if f.kubeconfig == "" {
		input.AddReleases(releases)
	} else if err := f.readCluster(cmd.Context(), input); err != nil {
		return err
	}
	result, err := ingressnginx.Migrate(input, f.Options)
	if err != nil {
		return cli.UsageError(err)
	}
	files := map[string][]byte{"headgate.yaml": result.Config, "rbac.yaml": result.RBACYAML}
	if err := f.writeResults(cmd, result, result.Page(), files); err != nil {
		return err
	}
	if !result.Ready() {
		return &cli.ExitError{Code: cli.ExitFailed}
	}
	return nil
}

func (f *ingressNginxFlags) readCluster(ctx context.Context, input *ingressnginx.Input) error {
	cluster, err := clusterinput.NewReader(f.kubeconfig, f.kubeContext, cli.Version(), input.AddUnreadable)
	if err != nil {
		return clusterError(err)
	}
	add := func(k framework.Kind, o *unstructured.Unstructured) error {
		content, err := o.MarshalJSON()
		if err != nil {
			return err
		}
		return input.AddLive(k, snapshot.Key{Namespace: o.GetNamespace(), Name: o.GetName()}, content)
	}
	if err := cluster.List(ctx, ingressnginx.ListedKinds(), add); err != nil {
		return clusterError(err)
	}
	// Fetch the referenced objects in two rounds, because a ConfigMap from the first round may reference further ConfigMaps.
	for range 2 {
		missing, err := input.MissingReferences(f.Options)
		if err != nil {
			return cli.UsageError(err)
		}
		for _, ref := range missing {
			if err := cluster.Get(ctx, ingressnginx.KindOf(ref), ref.Key, add); err != nil {
				return clusterError(err)
			}
		}
	}
	return nil
}
