package main

import (
	"context"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"sync"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"headgate/api"
	"headgate/api/admin"
	"headgate/bench/cluster"
	"headgate/bench/edge"
	"headgate/bench/stage"
)

const (
	// smallChangeBudget is the most that a change may cost beside manyApplied Ingresses of `headgate apply`, with fewApplied = 1.
	smallChangeBudget       = 3
	fewApplied, manyApplied = 200, 6000
	ingressesPerManifest    = 200
	webhookAddress          = "127.0.0.1:9443"
)

// measureSmallChanges times changes of one object on a host that reads a cluster, and also has many applied manifests.
func measureSmallChanges(ctx context.Context, s *stage.Stage, opts options, r *results) error {
	const firstApply = "applied/first apply"
	names := []string{"applied/apply with a warm builder", "applied/webhook review", "applied/changed endpoint"}
	if !slices.ContainsFunc(names, r.wants) && !r.wants(firstApply) {
		return nil
	}
	c, host, err := startWithCluster(ctx, s, opts)
	if err != nil {
		return err
	}
	defer host.Scraper.Pause()()
	operations := []func() (time.Duration, error){
		func() (time.Duration, error) { return host.run(ctx, applyExtra) },
		func() (time.Duration, error) { return host.daemonCPU(func() error { return review(ctx, c) }) },
		func() (time.Duration, error) {
			return host.daemonCPU(func() error { return host.changeEndpoint(ctx, c) })
		},
	}
	applied := 0
	for _, size := range []int{fewApplied, manyApplied} {
		for ; applied < size; applied += ingressesPerManifest {
			if err := host.applyIngresses(ctx, applied); err != nil {
				return err
			}
		}
		// The webhook's builder follows the daemon's with a delay of a second.
		if err := stage.Wait(ctx, 3*time.Second); err != nil {
			return err
		}
		for i, operation := range operations {
			r.sample(ctx, names[i], size, smallChangeBudget, operation)
		}
		// This runs only once, because the daemon keeps the builder of its last preview for a minute.
		r.sample(ctx, firstApply, size, noBudget, sync.OnceValues(func() (time.Duration, error) {
			if err := stage.Wait(ctx, 70*time.Second); err != nil {
				return 0, err
			}
			return host.run(ctx, applyExtra)
		}))
	}
	return host.Stop(ctx)
}

func startWithCluster(ctx context.Context, s *stage.Stage, opts options) (*cluster.Cluster, *site, error) {
	c, err := cluster.Start(ctx, s, cluster.Config{Binary: opts.testcluster})
	if err != nil {
		return nil, nil, err
	}
	if err := c.CreateService(ctx, "web", cluster.EndpointIP(0)); err != nil {
		return nil, nil, err
	}
	if err := c.CreateIngress(ctx, cluster.Ingress("web", "web", "/")); err != nil {
		return nil, nil, err
	}
	dir, err := s.Folder("applied-work")
	if err != nil {
		return nil, nil, err
	}
	g, err := edge.Start(ctx, s, edge.Config{
		Name: "applied", Binary: opts.headgate, Kubeconfig: c.Kubeconfig, HTTP: httpAddress, HTTPS: httpsAddress, Workers: 1,
		ExtraYAML: []string{fmt.Sprintf("webhook: {listen: %q, secret: default/headgate-webhook}", webhookAddress)},
	}, func(admin.Status) error { return nil })
	if err != nil {
		return nil, nil, err
	}
	_, err = runCommand(ctx, opts.headgate, dir, fmt.Sprintf(
		"webhook install --config %s --kubeconfig %s --address %s --failure-policy Fail --wait 1m", g.ConfigPath(), c.Kubeconfig, webhookAddress))
	return c, &site{Gateway: g, binary: opts.headgate, dir: dir}, err
}

func (s *site) applyIngresses(ctx context.Context, first int) error {
	var text strings.Builder
	for i := range ingressesPerManifest {
		text.WriteString(expand(ownIngress("headgate", "")+service(ownName)+endpoints(), first+i))
	}
	request := admin.Request{Method: http.MethodPut, Path: fmt.Sprint("/manifests/part", first), Body: api.YAML(text.String())}
	return admin.Call(ctx, s.RuntimeDir(), request, new(any))
}

func review(ctx context.Context, c *cluster.Cluster) error {
	dryRun := metav1.CreateOptions{DryRun: []string{metav1.DryRunAll}}
	if _, err := c.Client.NetworkingV1().Ingresses(cluster.Namespace).Create(ctx, cluster.Ingress("new", "web", "/"), dryRun); err != nil {
		return fmt.Errorf("create an Ingress: %w", err)
	}
	return nil
}

// changeEndpoint asks nginx instead of the daemon, so that the wait adds nothing to the daemon's CPU time.
func (s *site) changeEndpoint(ctx context.Context, c *cluster.Cluster) error {
	s.runs++
	address := cluster.EndpointIP(s.runs)
	if err := c.SetEndpoints(ctx, "web", address); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	for {
		served, err := s.Endpoints(ctx, cluster.Namespace+"/web/80")
		if err != nil || slices.Contains(served, address) {
			return err
		}
		if err := stage.Wait(ctx, 5*time.Millisecond); err != nil {
			return err
		}
	}
}
