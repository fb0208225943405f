package main

import (
	"context"
	"fmt"
	"time"

	"golang.org/x/sync/errgroup"
	networkingv1 "k8s.io/api/networking/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"headgate/api/admin"
	"headgate/bench/cluster"
	"headgate/bench/edge"
	"headgate/bench/stage"
)

const (
	// These are the rate and the duration of the endpoint changes in churn.
	changesPerSecond = 100
	churnTime        = 5 * time.Second
	// endpointChangesFactor is the number of measured endpoint changes per measured Ingress change. One garbage collection costs as much
	// as a hundred endpoint changes, so a fair average must span several collections.
	endpointChangesFactor = 30
)

// measureIngressChanges measures the daemon's CPU time per changed Ingress.
func changeIngresses(ctx context.Context, g *edge.Gateway, site *bed, p plan, f *figures) (err error) {
	f.delta, err = cpuOfChange(ctx, g, f, p.changes, 100*time.Millisecond, func(i int) error { return change(ctx, site, i) })
	return err
}

// measureEndpointChanges measures the daemon's CPU time per replaced endpoint.
func changeEndpoints(ctx context.Context, g *edge.Gateway, site *bed, p plan, f *figures) (err error) {
	f.endpoint, err = cpuOfChange(ctx, g, f, endpointChangesFactor*p.changes, 30*time.Millisecond, func(i int) error {
		backend := i % site.services()
		if backend == 0 {
			site.turn++
		}
		return site.Point(ctx, service(backend), peers(backend, site.turn)...)
	})
	return err
}

// cpuPerChange makes changes one at a time, and returns the daemon's average CPU time per change. pause must exceed the daemon's
// batching window. On a busy machine, two changes may still be batched, so the time is divided by the number of pushes to nginx.
func cpuOfChange(ctx context.Context, g *edge.Gateway, f *figures, changes int, pause time.Duration, change func(int) error) (time.Duration, error) {
	resume := g.Scraper.Pause() // The CPU time of a metrics scrape would be counted too.
	defer resume()
	status, err := g.Status(ctx)
	if err != nil {
		return 0, err //nolint:wrapcheck // the error already has context
	}
	before, err := stage.ProcessCPU(g.PID())
	if err != nil {
		return 0, err //nolint:wrapcheck // the error already has context
	}
	for i := range changes {
		if err := change(i); err != nil {
			return 0, err
		}
		if err := stage.Wait(ctx, pause); err != nil {
			return 0, err //nolint:wrapcheck // only fails when interrupted
		}
	}
	// Read the CPU time before requesting the status, because that request costs as much as dozens of changes.
	after, err := stage.ProcessCPU(g.PID())
	if err != nil {
		return 0, err //nolint:wrapcheck // the error already has context
	}
	var passes uint64
	if err := g.Await(ctx, func(now admin.Status) error {
		passes = now.Pushes - status.Pushes
		pending := holds(f.routes)(now)
		if passes < uint64(max(1, changes/2)) {
			pending = fmt.Errorf("%d changes led to %d pushes", changes, passes)
		}
		if pending != nil {
			after, err = stage.ProcessCPU(g.PID())
		}
		return pending
	}); err != nil {
		return 0, err //nolint:wrapcheck // the error already has context
	}
	return (after - before) / time.Duration(passes), err //nolint:gosec,wrapcheck // the count is small; the error has context
}

// changeIngressPath gives the last path of the i-th Ingress a new, unique value.
func change(ctx context.Context, site *bed, i int) error {
	ingresses := site.Client.NetworkingV1().Ingresses(cluster.Namespace)
	ingress, err := ingresses.Get(ctx, host(i), metav1.GetOptions{})
	if err != nil {
		return fmt.Errorf("read ingress %s: %w", host(i), err)
	}
	paths := ingress.Spec.Rules[0].HTTP.Paths
	changed := &paths[len(paths)-1]
	changed.Path = "/" + time.Now().Format("150405.000000")
	prefix := networkingv1.PathTypePrefix
	changed.PathType = &prefix
	if _, err := ingresses.Update(ctx, ingress, metav1.UpdateOptions{}); err != nil {
		return fmt.Errorf("change ingress %s: %w", host(i), err)
	}
	return nil
}

// churn changes the endpoints of the Services round-robin, at a fixed rate.
func (s *bed) churn(ctx context.Context) error {
	const writers = 4 // A single writer cannot keep up with the rate.
	g, ctx := errgroup.WithContext(ctx)
	g.SetLimit(writers)
	tick := time.NewTicker(time.Second / changesPerSecond)
	defer tick.Stop()
	for end := time.Now().Add(churnTime); time.Now().Before(end) && ctx.Err() == nil; <-tick.C {
		s.turn++
		backend, turn := s.turn%s.services(), s.turn
		g.Go(func() error { return s.Point(ctx, service(backend), peers(backend, turn)...) })
	}
	return g.Wait() //nolint:wrapcheck // the error already has context
}

// addAndDeleteIngress creates an Ingress, and deletes it once it is served. A deletion makes the nginx workers scan all of their state.
func comeAndGo(ctx context.Context, g *edge.Gateway, site *bed, f *figures) error {
	const name = "passing"
	if err := site.Create(ctx, cluster.Ingress(name, service(0), "/")); err != nil {
		return err //nolint:wrapcheck // the error already has context
	}
	if err := g.Await(ctx, holds(f.routes+1)); err != nil {
		return err //nolint:wrapcheck // the error already has context
	}
	if err := site.Remove(ctx, name); err != nil {
		return err //nolint:wrapcheck // the error already has context
	}
	return g.Await(ctx, holds(f.routes)) //nolint:wrapcheck // the error already has context
}
