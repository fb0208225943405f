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
	// churn changes so many upstreams a second, for so long.
	changesPerSecond = 100
	churnTime        = 5 * time.Second
	// endpointChangesFactor is how many more endpoints than Ingresses are changed. One garbage collection costs as much as a hundred
	// of these changes, so a fair average must span several collections.
	endpointChangesFactor = 30
)

// changeIngresses measures what one changed Ingress costs the daemon.
func changeIngresses(ctx context.Context, g *edge.Gateway, site *bed, p plan, f *figures) (err error) {
	f.delta, err = cpuOfChange(ctx, g, f, p.changes, 100*time.Millisecond, func(i int) error { return change(ctx, site, i) })
	return err
}

// changeEndpoints measures what it costs that one endpoint of a Service is replaced.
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

// cpuOfChange makes changes one at a time, and gives the daemon's CPU time for each. The pause is longer than the daemon waits for further
// changes. On a busy machine two of them may still meet in one pass, so passes are counted and not changes.
func cpuOfChange(ctx context.Context, g *edge.Gateway, f *figures, changes int, pause time.Duration, change func(int) error) (time.Duration, error) {
	resume := g.Scraper.Pause() // a scrape would count as the cost of the changes
	defer resume()
	status, err := g.Status(ctx)
	if err != nil {
		return 0, err //nolint:wrapcheck // it says what it did
	}
	before, err := stage.ProcessCPU(g.PID())
	if err != nil {
		return 0, err //nolint:wrapcheck // it says what it did
	}
	for i := range changes {
		if err := change(i); err != nil {
			return 0, err
		}
		if err := stage.Wait(ctx, pause); err != nil {
			return 0, err //nolint:wrapcheck // Ctrl-C
		}
	}
	// The CPU time is read before each request for the status, which costs as much as dozens of changes.
	after, err := stage.ProcessCPU(g.PID())
	if err != nil {
		return 0, err //nolint:wrapcheck // it says what it did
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
		return 0, err //nolint:wrapcheck // it says what it did
	}
	return (after - before) / time.Duration(passes), err //nolint:gosec,wrapcheck // as many as changes at most; it says what it did
}

// change renames the last path of an Ingress.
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

// churn changes the endpoints of one Service after the other.
func (s *bed) churn(ctx context.Context) error {
	const writers = 4 // one alone does not reach the pace
	g, ctx := errgroup.WithContext(ctx)
	g.SetLimit(writers)
	tick := time.NewTicker(time.Second / changesPerSecond)
	defer tick.Stop()
	for end := time.Now().Add(churnTime); time.Now().Before(end) && ctx.Err() == nil; <-tick.C {
		s.turn++
		backend, turn := s.turn%s.services(), s.turn
		g.Go(func() error { return s.Point(ctx, service(backend), peers(backend, turn)...) })
	}
	return g.Wait() //nolint:wrapcheck // it says what it did
}

// comeAndGo creates an Ingress, and deletes it once it is served. After a delete, workers look through all that they hold.
func comeAndGo(ctx context.Context, g *edge.Gateway, site *bed, f *figures) error {
	const name = "passing"
	if err := site.Create(ctx, cluster.Ingress(name, service(0), "/")); err != nil {
		return err //nolint:wrapcheck // it says what it made
	}
	if err := g.Await(ctx, holds(f.routes+1)); err != nil {
		return err //nolint:wrapcheck // it says what it did
	}
	if err := site.Remove(ctx, name); err != nil {
		return err //nolint:wrapcheck // it says what it did
	}
	return g.Await(ctx, holds(f.routes)) //nolint:wrapcheck // it says what it did
}
