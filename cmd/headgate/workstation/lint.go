package workstation

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"k8s.io/apimachinery/pkg/util/validation"

	"headgate/cmd/headgate/cli"
	"headgate/cmd/headgate/text/findings"
	"headgate/config"
	"headgate/migrate/repolint"
	"headgate/ops/lint"
)

type lintFlags struct {
	machine                         Machine
	format, gatewayClass, namespace string
	variables                       []string
	strict, checks                  bool
}

func newLint(machine Machine) *cobra.Command {
	f := &lintFlags{machine: machine}
	cmd := &cobra.Command{
		Use:   "lint [FILE...]",
		Short: "Check Ingresses, routes, Gateways and policies in files",
		Long: `lint validates manifests as the admission webhook would, and prints each finding with its file and line. Use it in CI.
It reads files and folders, or standard input if you pass none or -. Anything that would make headgate reject
requests or ignore part of an object is an error. Other findings are warnings, including references to a Service,
Secret, policy or ReferenceGrant that is not in the files. In a conflict, the object that comes first in the files
counts as older.

In a folder, lint follows Kustomize, Flux and Argo CD, and skips templates, Helm values and encrypted files. Named files,
standard input and the folders of the key manifests are checked as they are written.

Pass the edge hosts' configuration with --config to get exactly their results. Without it, lint checks the Ingress
classes headgate and nginx. It also checks Ingresses without a class. If a route's Gateway is not in the files, lint
assumes that the Gateway accepts the route.

If nginx with Lua is installed, lint starts it on unix sockets to check regular expressions and cipher lists.
Otherwise a note says what was not checked.

Exit codes:
  0  no errors; there may be warnings
  1  there are errors, or with --strict: warnings
  3  invalid usage or configuration, or an input that cannot be read`,
		Example: `  headgate lint ingress.yaml deploy/
  helm template shop ./chart -n shop | headgate lint -n shop
  headgate lint --config headgate.yaml -o github deploy/`,
		RunE: f.run,
	}
	cli.AddConfigFlags(cmd, "ingress-class")
	cmd.Flags().StringVar(&f.gatewayClass, "gateway-class", "headgate", "`name` of the GatewayClass to check, unless the files define it")
	cmd.Flags().StringVarP(&f.namespace, "namespace", "n", "default", "`namespace` for objects that have none")
	addVariablesFlag(cmd, &f.variables)
	cmd.Flags().BoolVar(&f.checks, "checks", false, "list the access control of each path, with the objects that ask for it")
	cmd.Flags().BoolVar(&f.strict, "strict", false, "fail on warnings, too")
	cmd.Flags().StringVarP(&f.format, "output", "o", string(cli.TextOutput), "`format` of the output: text, json or github")
	cli.CompleteFlag(cmd, "output", "text", "json", "github")
	return cmd
}

func (f *lintFlags) run(cmd *cobra.Command, args []string) error {
	format := cli.TextOutput
	printer := findings.Lint
	switch f.format {
	case string(cli.TextOutput):
	case string(cli.JSONOutput):
		format = cli.JSONOutput
	case "github":
		printer = findings.LintForGitHub
	default:
		return cli.UsageError(fmt.Errorf("-o %q: write text, json or github", f.format))
	}
	if len(validation.IsDNS1123Label(f.namespace)) > 0 {
		return cli.UsageError(fmt.Errorf("--namespace %q: write a name such as shop", f.namespace))
	}
	c, err := cli.LoadConfig(cmd, config.SourceOptional)
	if err != nil {
		return err
	}
	// Unless the user has chosen the classes, also check the Ingresses of the class nginx.
	if !classIsConfigured(cmd) {
		c.TakeOverIngressNginx = true
	}
	files, notes, err := lint.ReadFiles(cmd.InOrStdin(), args, c.Manifests)
	if err != nil {
		return cli.UsageError(err)
	}
	repository, err := newGitOps(args, f.namespace, f.variables)
	if err != nil {
		return cli.UsageError(err)
	}
	report := repolint.Run(cmd.Context(), repository, files, lint.Options{
		Config: c, GatewayClass: f.gatewayClass, Namespace: f.namespace, Checks: f.checks,
		WithProxy: f.machine.WithProxy,
	}, time.Now())
	report.Notes = append(report.Notes, notes...)
	faults := report.Errors
	if f.strict {
		faults += report.Warnings
	}
	return cli.PrintWithFaults(cmd, format, report, printer, faults)
}

func classIsConfigured(cmd *cobra.Command) bool {
	overrides, _ := cmd.Flags().GetStringArray("set") // LoadConfig has already reported the error
	if cli.HasConfigFile(cmd) || cmd.Flags().Changed("ingress-class") {
		return true
	}
	return slices.ContainsFunc(overrides, func(override string) bool {
		return strings.HasPrefix(override, "takeOverIngressNginx=") || strings.HasPrefix(override, "ingressClass=")
	})
}
