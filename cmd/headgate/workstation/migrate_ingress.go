package workstation

import (
	"errors"
	"fmt"
	"io"
	"strings"

	"github.com/spf13/cobra"
	"k8s.io/apimachinery/pkg/util/validation"

	"headgate/cmd/headgate/cli"
	"headgate/config"
	"headgate/gateway/snapshot"
	"headgate/gateway/translate/ingress"
	"headgate/migrate/clusterinput"
	"headgate/migrate/ingresses"
	"headgate/ops/manifestfiles"
	"headgate/sync/source/manifests"
)

type migrateIngressFlags struct {
	kubeContext string
	machine     Machine
	ingresses.Options
	gateway string
	output  cli.OutputFormat
}

func newMigrateIngress(machine Machine) *cobra.Command {
	f := &migrateIngressFlags{machine: machine, output: cli.TextOutput}
	cmd := &cobra.Command{
		Use:   "ingress [FILE...]",
		Short: "Translate Ingresses into a Gateway and its routes",
		Long: `ingress reads Ingresses and their Services from files; - is standard input. Without files it reads the configured cluster.
It prints a Gateway, its routes and their EdgePolicies, and changes nothing. Comments list what is not translated.

Source ranges, basic authentication and rate limits become EdgePolicies. Other access control fails closed: the path
becomes a rule that returns 500. Pass all Ingresses of a hostname together, because the command cannot know that a
missing Ingress protects a path.

Exit codes:
  0  everything is translated
  1  something fails closed or is not translated, or the Ingresses cannot be read
  3  invalid usage, or a file cannot be read`,
		Example: `  kubectl get ingresses,services -A -o yaml | headgate migrate ingress - > routes.yaml
  headgate migrate ingress --kubeconfig ~/.kube/config --class nginx --gateway edge/public`,
		RunE: f.run,
	}
	cli.AddConfigFlags(cmd, "kubeconfig", "namespaces")
	cli.AddContextFlagForNamedFile(cmd, &f.kubeContext)
	cmd.Flags().StringVar(&f.Class,
		"class", "", "translate only Ingresses of these `classes`, separated by commas; "+ingresses.NoClass+" selects Ingresses without a class")
	cmd.Flags().StringVar(&f.gateway, "gateway", "default/headgate", "`namespace/name` of the Gateway")
	cmd.Flags().StringVar(&f.GatewayClass, "gateway-class", "headgate", "`name` of its GatewayClass")
	cli.AddOutputFlag(cmd, &f.output)
	return cmd
}

func (f *migrateIngressFlags) run(cmd *cobra.Command, files []string) error {
	c, err := cli.LoadConfig(cmd, config.SourceOptional)
	if err != nil {
		return err
	}
	f.Source = ingress.Source{AnnotationPrefix: c.AnnotationsPrefix, SSLRedirect: c.SSLRedirect}
	f.TrustsForwardedHeaders = c.UseForwardedHeaders
	f.Gateway, err = parseGateway(f.gateway)
	if err != nil {
		return cli.UsageError(err)
	}
	input := &snapshot.Snapshot{}
	add := func(name string, content []byte) {
		s := manifests.Decode(name, content)
		input.Ingresses = append(input.Ingresses, s.Ingresses...)
		input.Services = append(input.Services, s.Services...)
		input.Faults = append(input.Faults, s.Faults...)
	}
	for _, name := range files {
		file, err := manifestfiles.ReadNamed(cmd.InOrStdin(), name)
		if err != nil {
			return cli.UsageError(err)
		}
		add(file.Name, file.Content)
	}
	if len(files) == 0 {
		if c.Kubeconfig == "" {
			return cli.UsageError(errors.New("nothing to read: give files, - for standard input, or --kubeconfig FILE"))
		}
		for _, kind := range []string{"Ingress", "Service"} {
			err := clusterinput.ListManifests(cmd.Context(), f.machine.WithActiveHome(cmd, c), f.kubeContext, cli.Version(), kind, add)
			if err != nil {
				return cli.Failed(err)
			}
		}
	}
	return f.translate(cmd.OutOrStdout(), input)
}

func parseGateway(text string) (snapshot.Key, error) {
	namespace, name, _ := strings.Cut(text, "/")
	key := snapshot.Key{Namespace: namespace, Name: name}
	namespaceErrors := validation.IsDNS1123Label(namespace)
	nameErrors := validation.IsDNS1123Label(name)
	if len(namespaceErrors) > 0 || len(nameErrors) > 0 {
		return key, fmt.Errorf("--gateway %q: write namespace/name, such as edge/public", text)
	}
	return key, nil
}

func (f *migrateIngressFlags) translate(out io.Writer, input *snapshot.Snapshot) error {
	result, err := ingresses.Translate(input, f.Options)
	if err != nil {
		return cli.Failed(err)
	}
	err = cli.PrintAs(out, f.output, result, func(w io.Writer) error {
		text, err := result.YAML()
		if err == nil {
			_, err = w.Write(text)
		}
		return err
	})
	if err != nil {
		return err
	}
	if len(result.Closed) > 0 || len(result.Lost) > 0 {
		return cli.Failed(fmt.Errorf(
			"rules that fail closed: %d, settings not translated: %d; the output lists them", len(result.Closed), len(result.Lost)))
	}
	return nil
}
