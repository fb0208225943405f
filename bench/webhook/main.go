// Command webhook implements `make bench-webhook`. It measures how long the admission webhook takes to validate one Ingress in a real
// API server that has 10,000 Ingresses. See docs/further-measurements.md.
//
// Each write is a dry run. It is timed at the client, so it includes the API server's own work. As a baseline, the same writes are
// also timed before the webhook is registered.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"os/exec"
	"strings"
	"time"

	networkingv1 "k8s.io/api/networking/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"headgate/api/admin"
	"headgate/bench/cluster"
	"headgate/bench/edge"
	"headgate/bench/figure"
	"headgate/bench/stage"
)

const (
	listen   = "127.0.0.1:9443"
	services = 200
	// One in warnEvery Ingresses causes a warning, as in a real cluster.
	warnEvery = 10
	budgetP99 = 20 // the target for p99, in milliseconds
	prefix    = "nginx.ingress.kubernetes.io/"
)

type plan struct {
	headgate, testcluster string
	ingresses, writes     int
}

// series is one kind of write, with its durations.
type series struct {
	name          string
	refused       bool // the webhook must reject the write
	write         func(ctx context.Context, i int) error
	without, with []time.Duration
}

type figures struct {
	series []*series
	errors int
}

func main() {
	p := plan{ingresses: 10000, writes: 500}
	if stage.Quick() {
		p.ingresses, p.writes = 1000, 100
	}
	os.Exit(stage.Program{ //nolint:forbidigo // main exits
		Name: "bench-webhook", Division: stage.AllShared,
		Binaries: []stage.Binary{stage.Headgate(&p.headgate), stage.Testcluster(&p.testcluster)},
		Flags: func(flags *flag.FlagSet) {
			flags.IntVar(&p.ingresses, "ingresses", p.ingresses, "Ingresses that are served")
			flags.IntVar(&p.writes, "writes", p.writes, "writes of each kind")
		},
		Run: stage.Told(&p, measure, report),
	}.Main())
}

func served(i int) *networkingv1.Ingress {
	in := cluster.Ingress(fmt.Sprint("h", i), fmt.Sprint("s", i%services), cluster.FivePaths()...)
	if i%warnEvery == 0 {
		in.Annotations = map[string]string{prefix + "no-such-annotation": "x"}
	}
	return in
}

func measure(ctx context.Context, s *stage.Stage, p plan) (f figures, err error) {
	c, err := cluster.Start(ctx, s, cluster.Config{Binary: p.testcluster})
	if err != nil {
		return f, err
	}
	err = errors.Join(
		cluster.Each(ctx, services, func(ctx context.Context, i int) error { return c.Service(ctx, fmt.Sprint("s", i), cluster.Peer(i)) }),
		cluster.Each(ctx, p.ingresses, func(ctx context.Context, i int) error { return c.Create(ctx, served(i)) }))
	if err != nil {
		return f, err
	}
	settings := fmt.Sprintf("webhook: {listen: %q, secret: default/headgate-webhook}", listen)
	_, err = edge.Start(ctx, s, edge.Config{
		Name: "edge", Binary: p.headgate, Kubeconfig: c.Kubeconfig, HTTP: "127.0.0.1:8000", HTTPS: "127.0.0.1:8443", Workers: 1, More: []string{settings},
	}, func(s admin.Status) error {
		if want := p.ingresses * cluster.PathsPerIngress; s.Counts.Routes != want {
			return fmt.Errorf("%d of %d routes", s.Counts.Routes, want)
		}
		return nil
	})
	if err != nil {
		return f, err
	}
	f.series = kindsOfWrites(c, p)
	for _, one := range f.series {
		one.without = f.time(ctx, p, one, func(err error) bool { return err == nil })
	}
	install := exec.CommandContext(ctx, p.headgate, "webhook", "install", "--kubeconfig", c.Kubeconfig, "--config", os.DevNull, //nolint:gosec // the binary to measure
		"--set", "webhook.secret=default/headgate-webhook", "--address", listen, "--failure-policy", "Fail", "--wait", "1m")
	if out, err := install.CombinedOutput(); err != nil {
		return f, fmt.Errorf("register the webhook: %w: %s", err, out)
	}
	for _, one := range f.series {
		one.with = f.time(ctx, p, one, func(err error) bool {
			return !one.refused && err == nil || one.refused && err != nil && strings.Contains(err.Error(), "denied the request")
		})
	}
	return f, nil
}

func kindsOfWrites(c *cluster.Cluster, p plan) []*series {
	ingresses, dry := c.Client.NetworkingV1().Ingresses(cluster.Namespace), []string{metav1.DryRunAll}
	create := func(edit func(in *networkingv1.Ingress, i int)) func(context.Context, int) error {
		return func(ctx context.Context, i int) error {
			in := cluster.Ingress(fmt.Sprint("new", i), "s0", cluster.FivePaths()...)
			edit(in, i)
			_, err := ingresses.Create(ctx, in, metav1.CreateOptions{DryRun: dry})
			return err
		}
	}
	return []*series{
		{name: "new Ingress", write: create(func(*networkingv1.Ingress, int) {})},
		{name: "edit", write: func(ctx context.Context, i int) error {
			in := served(i * 7 % p.ingresses)
			in.Spec.Rules[0].HTTP.Paths[1].Path = "/edited"
			_, err := ingresses.Update(ctx, in, metav1.UpdateOptions{DryRun: dry})
			return err
		}},
		{name: "new regex", write: create(func(in *networkingv1.Ingress, i int) {
			in.Annotations = map[string]string{prefix + "use-regex": "true"}
			path := &in.Spec.Rules[0].HTTP.Paths[1]
			path.Path, path.PathType = fmt.Sprintf("/v%d/(.*)", i), new(networkingv1.PathTypeImplementationSpecific)
		})},
		{name: "conflict", refused: true, write: create(func(in *networkingv1.Ingress, i int) {
			in.Spec.Rules[0].Host = served(i % p.ingresses).Spec.Rules[0].Host
		})},
	}
}

// timeWrites performs the writes of a series and returns their durations. It counts each unexpected result as an error.
func (f *figures) time(ctx context.Context, p plan, s *series, expected func(error) bool) []time.Duration {
	times := make([]time.Duration, p.writes)
	for i := range times {
		started := time.Now()
		err := s.write(ctx, i)
		if times[i] = time.Since(started); !expected(err) {
			f.errors++
		}
	}
	return times
}

// result is printed as JSON on the report's last line. Its percentiles cover all kinds of writes together.
type result struct {
	Ingresses  int     `json:"ingresses"`
	P50        float64 `json:"p50_ms"`
	P99        float64 `json:"p99_ms"`
	WithoutP99 float64 `json:"without_p99_ms"`
	Errors     int     `json:"errors"`
}

func report(ctx context.Context, out io.Writer, p plan, f figures) error {
	heading := figure.Heading{
		Command: stage.Command("bench-webhook"), Machine: stage.Machine(), Versions: stage.Versions(ctx, []string{p.headgate, "version"}),
		Notes: []string{
			"a dry run against a real kube-apiserver (with etcd, on this machine), from the request of the client to the answer",
			fmt.Sprintf("%d writes of each kind, one at a time, among %d Ingresses with %d paths; every %dth has a warning",
				p.writes, p.ingresses, cluster.PathsPerIngress, warnEvery),
			"errors: writes that failed, or got another verdict than expected",
		},
	}
	if err := heading.Write(out); err != nil {
		return err
	}
	at := func(times []time.Duration, q float64) float64 {
		return figure.Milliseconds(figure.Percentile(times, q))
	}
	all := &series{name: "all"}
	for _, s := range f.series {
		all.with, all.without = append(all.with, s.with...), append(all.without, s.without...)
	}
	var table figure.Table
	table.Row("write", "min ms", "p50", "p99", "max", "without the webhook p50/p99", "budget p99")
	for _, s := range append(f.series, all) {
		budget := fmt.Sprint(budgetP99)
		if at(s.with, 0.99) > budgetP99 {
			budget += " MISSED"
		}
		number := func(q float64) string { return fmt.Sprintf("%.1f", at(s.with, q)) }
		table.Row(s.name, number(0), number(0.5), number(0.99), number(1), fmt.Sprintf("%.1f / %.1f", at(s.without, 0.5), at(s.without, 0.99)), budget)
	}
	if err := table.Write(out); err != nil {
		return err
	}
	return figure.Result(out, result{p.ingresses, at(all.with, 0.5), at(all.with, 0.99), at(all.without, 0.99), f.errors})
}
