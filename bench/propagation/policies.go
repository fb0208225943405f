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
	policyCount, secretCount, consumersPerSecret = 1000, 10, 10_000
	// policyBudgetMs is the target for the time from the API server's response until all workers serve the change.
	policyBudgetMs = 100
)

// policyMeasurements holds the timings of policy changes and of API key changes.
type policyMeasurements struct {
	measurements
	policy, consumer series
}

func consumerKey(secret, consumer int) string { return fmt.Sprintf("key-%04d-%023d", secret, consumer) }

// measurePolicies starts a cluster and a gateway, and times both kinds of change under background traffic. The result has one element.
func measurePolicies(ctx context.Context, s *stage.Stage, opts options) ([]policyMeasurements, error) {
	ctx, cancel := context.WithCancel(ctx)
	servers, serversCtx := errgroup.WithContext(ctx)
	defer func() { cancel(); _ = servers.Wait() }() // The backends stop with ctx and never return an error.
	if err := cluster.ServeBackends(serversCtx, servers); err != nil {
		return nil, err
	}
	c, err := startCluster(ctx, s, opts.testcluster)
	if err != nil {
		return nil, err
	}
	// Install the CRD, create one Ingress without a policy (growTo counts routes, one per path), and then create the protected Ingresses.
	if err := errors.Join(c.InstallPolicies(ctx, opts.policyCRD), c.growTo(ctx, cluster.PathsPerIngress), c.createPolicies(ctx)); err != nil {
		return nil, err
	}
	expectedRoutes := (policyCount + 1) * cluster.PathsPerIngress
	bed, err := startTestbed(ctx, s, opts, c, address, expectedRoutes)
	if err != nil {
		return nil, err
	}
	defer func() { _ = closeAll(bed.probes) }()
	before, err := bed.gateway.Status(ctx)
	if err != nil {
		return nil, err
	}
	var results policyMeasurements
	stopTraffic := bed.startBackgroundTraffic(ctx, &results.measurements)
	// Turn maintenance mode on and off in policy 0.
	results.policy, err = bed.timeChanges(ctx, &results.measurements,
		bed.toggleAccess(0, http.StatusServiceUnavailable, `"maintenance": {}`, `"maintenance": null`,
			func(ctx context.Context, patch string) error { return c.PatchPolicy(ctx, "p0", patch) }))
	if err == nil {
		// In the Secret of policy 1, replace the first consumer's key with an unused key, and restore it.
		unusedKey, originalKey := consumerKey(1, consumersPerSecret), consumerKey(1, 0)
		results.consumer, err = bed.timeChanges(ctx, &results.measurements,
			bed.toggleAccess(1, http.StatusUnauthorized, unusedKey, originalKey, func(ctx context.Context, key string) error {
				return c.PatchSecret(ctx, "keys1", "c0", key)
			}))
	}
	stopTraffic()
	after, statusErr := bed.gateway.Status(ctx)
	results.reloads = edge.Reloads(after) - edge.Reloads(before)
	return []policyMeasurements{results}, errors.Join(err, statusErr)
}

// createPolicies creates the Secrets keys0 to keys9, each with the consumers c0, c1 and so on, and the policies p0 to p999.
// For example, the policy p12 requires an API key from the Secret keys2, and protects the Ingress p12 with the hostname p12.test.
func (c *growingCluster) createPolicies(ctx context.Context) error {
	err := cluster.ForEachParallel(ctx, secretCount, func(ctx context.Context, i int) error {
		keys := map[string]string{}
		for k := range consumersPerSecret {
			keys[fmt.Sprint("c", k)] = consumerKey(i, k)
		}
		return c.CreateSecret(ctx, fmt.Sprint("keys", i), keys)
	})
	return errors.Join(err, cluster.ForEachParallel(ctx, policyCount, func(ctx context.Context, i int) error {
		name := fmt.Sprint("p", i)
		ingress := cluster.Ingress(name, probedService, cluster.FivePaths()...)
		ingress.Annotations = map[string]string{"headgate.io/policies": name}
		return errors.Join(c.CreatePolicy(ctx, name, fmt.Sprintf(`"authenticate": [{"apiKey": {"secret": "keys%d"}}]`, i%secretCount)),
			c.CreateIngress(ctx, ingress))
	}))
}

// toggleAccess returns a function that makes and times one change per call. The calls alternate between writing denyValue, after
// which the policy's first consumer must get deniedStatus, and writing allowValue, after which it must get 200 again.
func (t *testbed) toggleAccess(
	policy, deniedStatus int, denyValue, allowValue string, write func(ctx context.Context, value string) error,
) func(context.Context) (changeTiming, error) {
	denied := false
	// The probe writes this string into its Host header, so the line break adds a second header.
	target := fmt.Sprintf("p%d.test\r\nX-Api-Key: %s", policy, consumerKey(policy, 0))
	return func(ctx context.Context) (changeTiming, error) {
		denied = !denied
		value, oldStatus, newStatus := allowValue, deniedStatus, http.StatusOK
		if denied {
			value, oldStatus, newStatus = denyValue, http.StatusOK, deniedStatus
		}
		// timeChange writes the change, and polls each worker until its response switches from the old status to the new one.
		return t.timeChange(ctx, target,
			func(ctx context.Context) error { return write(ctx, value) },
			func(a response) bool { return a.status == oldStatus },
			func(a response) bool { return a.status == newStatus })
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

func reportPolicies(ctx context.Context, out io.Writer, opts options, all []policyMeasurements) error {
	heading := figure.Heading{
		Command: stage.Command("bench-policies"), Machine: stage.Machine(),
		Versions: stage.Versions(ctx, []string{opts.headgate, "version"}, []string{"nginx", "-v"}),
		Notes: []string{
			"from before the write to a real kube-apiserver (with etcd, on this machine) until the last worker served it, asked every ms",
			fmt.Sprintf("each policy has an Ingress with %d paths, and one of %d Secrets with %d API keys",
				cluster.PathsPerIngress, secretCount, consumersPerSecret),
		},
	}
	results := all[0]
	var table figure.Table
	table.Row("policies", "event", "min ms", "p50", "p99", "max", "API answer p50", "after it p50/p99", "budget", "events", "errors")
	// The same budget applies to the median and to the 99th percentile.
	table.Row(tableRowWithBudget(policyCount, "changed policy", results.policy, policyBudgetMs, policyBudgetMs)...)
	table.Row(tableRowWithBudget(policyCount, "changed API key", results.consumer, policyBudgetMs, policyBudgetMs)...)
	line := fmt.Sprintf("\n%d reloads, %d steady requests of which %d failed", results.reloads, results.requests, results.failed)
	if results.firstErr != nil {
		line += fmt.Sprintf("; first error: %v", results.firstErr)
	}
	if err := errors.Join(heading.Write(out), table.Write(out)); err != nil {
		return err
	}
	_, err := io.WriteString(out, line+"\n\n")
	return errors.Join(err, figure.Result(out, policyResult{
		Policies: policyCount, Consumers: secretCount * consumersPerSecret, Policy: percentilesOf(results.policy.served),
		Consumer: percentilesOf(results.consumer.served),
		Reloads:  results.reloads, Errors: results.policy.failedChanges + results.consumer.failedChanges + int(results.failed),
	}))
}
