package workstation

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"golang.org/x/net/http/httpguts"
	"golang.org/x/term"
	apierrors "k8s.io/apimachinery/pkg/api/errors"

	"headgate/cmd/headgate/cli"
	"headgate/cmd/headgate/text/findings"
	"headgate/cmd/headgate/text/terminal"
	"headgate/config"
	"headgate/gateway/snapshot"
	"headgate/migrate/clusterinput"
	"headgate/ops/compare"
	"headgate/ops/manifestfiles"
	"headgate/sync/source/manifests"
)

type compareFlags struct {
	kubeContext            string
	machine                Machine
	plan                   compare.Plan
	options                compare.Options
	oldAddress, newAddress string
	logs, headers, ignore  []string
	output                 cli.OutputFormat
}

const compareHelp = `compare sends the same requests to any two gateways, and shows how their responses differ, grouped by cause and object.
It compares status, redirects, certificate, cookies' attributes, headers and bodies. It asks the old gateway twice, and ignores
whatever varies between those responses. Built-in error pages, self-signed placeholder certificates and headers such as Date
and Server do not count.

ADDRESS is an IP address or a name, with the ports 80 and 443. Write other ports as 192.0.2.10:30080,30443, and a single
scheme as http://192.0.2.10:8080 or https://192.0.2.10. Requests go only to these two addresses, with the name of their host
in SNI and Host. No redirect is followed. The values of queries and cookies, and bodies, are never printed.

Requests are made from all hosts and paths of Ingresses, HTTPRoutes and GRPCRoutes, over http and https. The objects are read
from files, folders or - (standard input); without those, from the configured cluster or folders. With --access-log, the
requests of the log are sent instead. It may have the format of ingress-nginx or headgate, nginx's combined format, or JSON.
For a line without a host, the objects say which hosts lead to its Service port; otherwise give --host.

With --cluster, compare tests one of several clusters against the primary cluster, even at weight 0. All requests go to one gateway:
this host, or the address in --new. The header Headgate-Cluster selects the cluster, so the client IP must be in
clusterTestNetworks. To prove that the header works, compare repeats each request for a cluster that does not exist, and
expects an error. These errors appear in the gateway's logs and metrics.

The requests reach your applications, each at least three times, and without a body.

Exit codes:
  0  the responses match
  1  the responses differ
  2  a gateway or the cluster does not respond, the gateway ignores --cluster, or the comparison was interrupted
  3  invalid usage, a file that cannot be read, or no request to send`

func newCompare(machine Machine) *cobra.Command {
	f := &compareFlags{machine: machine, output: cli.TextOutput}
	cmd := &cobra.Command{
		Use:   "compare [FILE...] --old ADDRESS --new ADDRESS",
		Short: "Send the same requests to two gateways and show the differences",
		Long:  compareHelp,
		Example: `  headgate compare --old 192.0.2.50 --new 192.0.2.10 --class nginx
  kubectl get ingresses -A -o yaml | headgate compare --old 192.0.2.50 --new 192.0.2.10 -
  headgate compare --old 192.0.2.50 --new 192.0.2.10 --access-log access.log --host shop.example.com
  headgate compare --old node1:30080,30443 --new 192.0.2.10 ./site --ignore header:Vary -o json
  headgate compare --cluster green --new 192.0.2.10`,
		RunE: f.run,
	}
	cli.AddConfigFlags(cmd, "kubeconfig", "manifests", "namespaces")
	cli.AddContextFlagForNamedFile(cmd, &f.kubeContext)
	flags := cmd.Flags()
	flags.StringVar(&f.oldAddress, "old", "", "`address` of the gateway that serves today")
	flags.StringVar(&f.newAddress, "new", "", "`address` of the gateway that will replace the old one")
	flags.StringVar(&f.options.NewCluster, "cluster", "", "`name` of the cluster to compare with the primary cluster, through one gateway")
	flags.StringVar(&f.options.OldCluster, "old-cluster", "", "`name` of the cluster to compare --cluster with (default: the primary cluster)")
	flags.StringArrayVar(&f.logs, "access-log", nil, "send the requests of this `file`; - is standard input; may be given several times")
	flags.IntVar(&f.plan.MaxFromLog, "max-requests", 2000, "`number` of different requests to take from access logs; 0 means all")
	flags.StringSliceVar(&f.plan.Hosts, "host", nil, "send requests only for these `names`; also used as the host of log lines that have none")
	flags.StringSliceVar(&f.plan.Classes, "class", nil,
		"use only the objects of these Ingress or Gateway `classes`; - selects objects without a class")
	flags.StringSliceVar(&f.plan.Methods, "methods", []string{http.MethodGet, http.MethodHead}, "send only these `methods`")
	flags.StringArrayVarP(&f.headers, "header", "H", nil, "add a header to each request, as `'Name: value'`; may be given several times")
	flags.StringSliceVar(&f.ignore, "ignore", nil,
		fmt.Sprintf("accept differences of these `causes`: header:NAME, cookie:NAME, or one of %v", compare.Causes()))
	flags.Float64Var(&f.options.Rate, "rate", 20, "maximum `requests` per second, to both gateways together")
	flags.DurationVar(&f.options.Timeout, "timeout", 10*time.Second, "maximum time to wait for one response")
	cli.AddOutputFlag(cmd, &f.output)
	return cmd
}

func (f *compareFlags) run(cmd *cobra.Command, files []string) error {
	c, err := cli.LoadConfig(cmd, config.SourceOptional)
	if err != nil {
		return err
	}
	if err := f.parseAddresses(c); err != nil {
		return cli.UsageError(err)
	}
	if err := f.parseOptions(files); err != nil {
		return cli.UsageError(err)
	}
	if err := f.selectClusters(cmd.Context(), &c); err != nil {
		return cli.UsageError(err)
	}
	if err := f.planRequests(cmd, c, files); err != nil {
		return err
	}
	stderrFile, isFile := cmd.ErrOrStderr().(*os.File)
	isTerminal := isFile && term.IsTerminal(int(stderrFile.Fd()))
	bar := terminal.Bar{W: cmd.ErrOrStderr(), Overwrite: isTerminal}
	began := time.Now()
	f.options.Progress = func(done, total int) { bar.Show(done, total, time.Since(began)) }
	report, err := compare.Run(cmd.Context(), &f.plan, f.options)
	bar.End()
	if errors.Is(err, compare.ErrNoCommonScheme) {
		return cli.UsageError(err)
	}
	if err != nil {
		return &cli.ExitError{Code: cli.ExitUnreachable, Err: err}
	}
	if err := cli.PrintWithFaults(cmd, f.output, report, findings.Comparison, report.Different); err != nil {
		return err
	}
	// Finding no difference is a success only if the run was complete and at least one pair of responses matched.
	switch {
	case cmd.Context().Err() != nil:
		return &cli.ExitError{Code: cli.ExitUnreachable, Err: errors.New("interrupted")}
	case report.Alike == 0 && report.Unselected > 0: // The gateway has ignored the header that selects a cluster.
		return &cli.ExitError{Code: cli.ExitUnreachable, Err: errNoClusterSelected}
	case report.Alike == 0:
		return &cli.ExitError{Code: cli.ExitUnreachable, Err: errors.New("neither gateway answered a request; check the addresses and ports")}
	}
	return nil
}

func (f *compareFlags) parseOptions(files []string) (err error) {
	options := &f.options
	options.Ignore, err = compare.ParseIgnore(f.ignore)
	if err != nil {
		return fmt.Errorf("--ignore: %w", err)
	}
	switch {
	case !(options.Rate >= 0.01 && options.Rate <= 10000): // negated, so that NaN is rejected too
		return fmt.Errorf("--rate %v: write 0.01 to 10000", options.Rate)
	case options.Timeout <= 0:
		return fmt.Errorf("--timeout %s: write a time such as 10s", options.Timeout)
	case f.plan.MaxFromLog < 0:
		return fmt.Errorf("--max-requests %d: write 0 or more", f.plan.MaxFromLog)
	case slices.Contains(files, "-") && slices.Contains(f.logs, "-"):
		return errors.New("standard input can hold the objects or the log, not both")
	}
	for i, method := range f.plan.Methods {
		f.plan.Methods[i] = strings.ToUpper(method)
		// A method has the same syntax as a header name.
		if !httpguts.ValidHeaderFieldName(method) || f.plan.Methods[i] == http.MethodConnect {
			return fmt.Errorf("--methods %q: write methods such as GET,HEAD,OPTIONS", method)
		}
	}
	for i, host := range f.plan.Hosts {
		f.plan.Hosts[i] = strings.ToLower(host)
		if !compare.IsHostName(f.plan.Hosts[i]) {
			return fmt.Errorf("--host %q: write a name such as shop.example.com", host)
		}
	}
	options.Header = http.Header{}
	for _, header := range f.headers {
		name, value, found := strings.Cut(header, ":")
		isWellFormed := found && httpguts.ValidHeaderFieldName(name) && httpguts.ValidHeaderFieldValue(value)
		if !isWellFormed || strings.EqualFold(name, "Host") {
			return errors.New("--header: write 'Name: value'; for Host, use --host") // do not echo the value, which may be a secret
		}
		options.Header.Add(name, strings.TrimSpace(value))
	}
	return nil
}

func (f *compareFlags) planRequests(cmd *cobra.Command, c config.Config, files []string) error {
	objects, err := f.readObjects(cmd, f.machine.WithActiveHome(cmd, c), files)
	if err != nil {
		return err
	}
	f.plan.AnnotationPrefix = c.AnnotationsPrefix
	f.plan.AddObjects(objects) // The plan needs the objects even for an access log, to find the host of a line that has none.
	if len(f.logs) == 0 {
		f.plan.FromObjects()
	}
	for _, name := range f.logs {
		if err := f.readLog(cmd.InOrStdin(), name); err != nil {
			return cli.UsageError(err)
		}
	}
	if f.plan.Len() == 0 {
		const advice = "no request to send: give files with Ingresses or routes, --kubeconfig or --access-log, and check --host and --class"
		lines := append([]string{advice}, f.plan.Notes()...)
		return cli.UsageError(errors.New(strings.Join(lines, "\n")))
	}
	return nil
}

func (f *compareFlags) readLog(stdin io.Reader, name string) error {
	if name == "-" {
		return f.plan.FromLog("stdin", stdin)
	}
	file, err := os.Open(name)
	if err != nil {
		return fmt.Errorf("--access-log: %w", err)
	}
	defer func() { _ = file.Close() }()
	return f.plan.FromLog(name, file)
}

func (f *compareFlags) readObjects(cmd *cobra.Command, c config.Config, files []string) (*snapshot.Snapshot, error) {
	all := &snapshot.Snapshot{}
	add := func(name string, content []byte) {
		s := manifests.Decode(name, content)
		all.Ingresses = append(all.Ingresses, s.Ingresses...)
		all.Faults = append(all.Faults, s.Faults...)
		all.HTTPRoutes = append(all.HTTPRoutes, s.HTTPRoutes...)
		all.GRPCRoutes = append(all.GRPCRoutes, s.GRPCRoutes...)
		all.Gateways = append(all.Gateways, s.Gateways...)
		all.ListenerSets = append(all.ListenerSets, s.ListenerSets...)
	}
	if len(files) == 0 {
		if c.Kubeconfig != "" && !cmd.Flags().Changed("manifests") {
			return all, f.readFromCluster(cmd.Context(), c, add)
		}
		files = c.Manifests
	}
	input, err := manifestfiles.Read(cmd.InOrStdin(), files)
	if err != nil {
		return nil, cli.UsageError(err)
	}
	for _, file := range input.Files {
		add(file.Name, file.Content)
	}
	for _, skipped := range input.SkippedFiles {
		f.plan.Note("%v", skipped)
	}
	return all, nil
}

func (f *compareFlags) readFromCluster(ctx context.Context, c config.Config, add func(name string, content []byte)) error {
	for _, kind := range []string{"Ingress", "HTTPRoute", "GRPCRoute", "Gateway", "ListenerSet"} {
		err := clusterinput.ListManifests(ctx, c, f.kubeContext, cli.Version(), kind, add)
		// A missing permission for Gateway API is no error, because the Ingresses can still be compared.
		if kind != "Ingress" && apierrors.IsForbidden(err) {
			f.plan.Note("this kubeconfig lacks permission to list some Gateway API objects, so routes may be missing")
		} else if err != nil {
			return &cli.ExitError{Code: cli.ExitUnreachable, Err: err}
		}
	}
	return nil
}
