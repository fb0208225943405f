package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"

	"golang.org/x/sync/errgroup"

	"headgate/bench/cluster"
	"headgate/bench/edge"
	"headgate/bench/figure"
	"headgate/bench/stage"
)

// `make bench-policies` measures how fast a change to an EdgePolicy, or to an API key in its Secret, reaches all nginx workers.
// Each policy protects one Ingress, and each Secret is shared by 100 policies. A consumer is the owner of an API key.
const (
	policies, secrets, consumersOfSecret = 1000, 10, 10_000
	// policyBudgetMs is the target for the time from the API server's response until all workers serve the change.
	policyBudget = 100
)

// policyMeasurements holds the timings of policy changes and of API key changes.
type policyFigures struct {
	figures
	policy, consumer series
}

func consumerKey(secret, consumer int) string { return fmt.Sprintf("key-%04d-%023d", secret, consumer) }

func measurePolicies(ctx context.Context, s *stage.Stage, p plan) ([]policyFigures, error) {
	ctx, cancel := context.WithCancel(ctx)
	g, backends := errgroup.WithContext(ctx)
	defer func() { cancel(); _ = g.Wait() }() // The backends stop with ctx and never return an error.
	if err := cluster.ServeBackends(backends, g); err != nil {
		return nil, err
	}
	c, err := startCluster(ctx, s, p.testcluster)
	if err != nil {
		return nil, err
	}
	if err := errors.Join(c.InstallPolicies(ctx, p.policyCRD), c.grow(ctx, cluster.PathsPerIngress), c.createPolicies(ctx)); err != nil {
		return nil, err
	}
	b, err := startBed(ctx, s, p, c, address, (policies+1)*cluster.PathsPerIngress)
	if err != nil {
		return nil, err
	}
	defer func() { _ = closeAll(b.probes) }()
	before, err := b.gateway.Status(ctx)
	if err != nil {
		return nil, err
	}
	var f policyFigures
	stop := b.steadyTraffic(ctx, &f.figures)
	// Turn maintenance mode on and off in policy 0.
	f.policy, err = b.events(ctx, &f.figures, b.toggle(0, http.StatusServiceUnavailable, func(ctx context.Context, n int) error {
		return c.PatchPolicy(ctx, "p0", `"maintenance": `+[]string{"null", "{}"}[n%2])
	}))
	if err == nil {
		// In the Secret of policy 1, replace the first consumer's key with an unused key, and restore it.
		f.consumer, err = b.events(ctx, &f.figures, b.toggle(1, http.StatusUnauthorized, func(ctx context.Context, n int) error {
			return c.PatchSecret(ctx, "keys1", "c0", consumerKey(1, n%2*consumersOfSecret))
		}))
	}
	stop()
	after, statusErr := b.gateway.Status(ctx)
	f.reloads = edge.Reloads(after) - edge.Reloads(before)
	return []policyFigures{f}, errors.Join(err, statusErr)
}

func (c *bedOfRoutes) createPolicies(ctx context.Context) error {
	err := cluster.Each(ctx, secrets, func(ctx context.Context, i int) error {
		keys := map[string]string{}
		for k := range consumersOfSecret {
			keys[fmt.Sprint("c", k)] = consumerKey(i, k)
		}
		return c.CreateSecret(ctx, fmt.Sprint("keys", i), keys)
	})
	return errors.Join(err, cluster.Each(ctx, policies, func(ctx context.Context, i int) error {
		name := fmt.Sprint("p", i)
		ingress := cluster.Ingress(name, probed, cluster.FivePaths()...)
		ingress.Annotations = map[string]string{"headgate.io/policies": name}
		return errors.Join(c.CreatePolicy(ctx, name, fmt.Sprintf(`"authenticate": [{"apiKey": {"secret": "keys%d"}}]`, i%secrets)), c.Create(ctx, ingress))
	}))
}

// toggleAccess returns a function that makes and times one change per call. After write with an odd n, the policy's first consumer
// must get deniedStatus. After an even n, it must get 200 again.
func (b *bed) toggle(policy, refusal int, write func(ctx context.Context, n int) error) func(context.Context) (event, error) {
	n, statuses := 0, []int{http.StatusOK, refusal}
	// The probe writes this string into its Host header, so the line break adds a second header.
	target := fmt.Sprintf("p%d.test\r\nX-Api-Key: %s", policy, consumerKey(policy, 0))
	return func(ctx context.Context) (event, error) {
		n++
		return b.change(ctx, target,
			func(ctx context.Context) error { return write(ctx, n) },
			func(a answer) bool { return a.status == statuses[(n+1)%2] },
			func(a answer) bool { return a.status == statuses[n%2] })
	}
}

// policyResult is printed as JSON on the report's last line.
type policyResult struct {
	Policies  int         `json:"policies"`
	Consumers int         `json:"consumers"`
	Policy    percentiles `json:"policy_ms"`
	Consumer  percentiles `json:"consumer_ms"`
	Reloads   uint64      `json:"reloads"`
	Errors    int         `json:"errors"`
}

func reportPolicies(ctx context.Context, out io.Writer, p plan, all []policyFigures) error {
	heading := figure.Heading{
		Command: stage.Command("bench-policies"), Machine: stage.Machine(), Versions: stage.Versions(ctx, []string{p.headgate, "version"}, []string{"nginx", "-v"}),
		Notes: []string{
			"from before the write to a real kube-apiserver (with etcd, on this machine) until the last worker served it, asked every ms",
			fmt.Sprintf("each policy has an Ingress with %d paths, and one of %d Secrets with %d API keys", cluster.PathsPerIngress, secrets, consumersOfSecret),
		},
	}
	f := all[0]
	var table figure.Table
	table.Row("policies", "event", "min ms", "p50", "p99", "max", "API answer p50", "after it p50/p99", "budget", "events", "errors")
	table.Row(rowWithin(policies, "changed policy", f.policy, policyBudget, policyBudget)...)
	table.Row(rowWithin(policies, "changed API key", f.consumer, policyBudget, policyBudget)...)
	line := fmt.Sprintf("\n%d reloads, %d steady requests of which %d failed", f.reloads, f.requests, f.failed)
	if f.first != nil {
		line += fmt.Sprintf("; first error: %v", f.first)
	}
	if err := errors.Join(heading.Write(out), table.Write(out)); err != nil {
		return err
	}
	_, err := io.WriteString(out, line+"\n\n")
	return errors.Join(err, figure.Result(out, policyResult{
		Policies: policies, Consumers: secrets * consumersOfSecret, Policy: of(f.policy.served), Consumer: of(f.consumer.served),
		Reloads: f.reloads, Errors: f.policy.errors + f.consumer.errors + int(f.failed),
	}))
}
