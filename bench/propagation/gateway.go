package main

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/netip"
	"time"

	"golang.org/x/sync/errgroup"

	"headgate/bench/cluster"
	"headgate/bench/edge"
	"headgate/bench/load"
	"headgate/bench/stage"
)

// These are the rates of background requests per second: during single route changes, and while many routes are added and removed.
const steadyRate, churnRate = 200, 1000

// gatewayOptions holds the settings of `make bench-gateway`, which measures how fast changes to HTTPRoutes reach all nginx workers.
type gatewayPlan struct {
	crds, cpu       string // folder with the Gateway API CRDs; file with the output of bench-cpu
	routes, churned int    // number of permanent routes; number of routes to add and remove
}

// layout says whether each route has its own hostname, or all routes share one. Every HTTPRoute lists both hostnames, so changing the
// hostname of the Gateway's listener switches between the layouts.
type layout struct {
	key, what, listener string
	target              string // format string that turns a route's name into "host/path"
}

func layouts() []layout {
	return []layout{
		{"own_hosts", "a host name each", "*.own.test", "%[1]s.own.test/%[1]s"},
		{"one_host", "all on one host name", "shared.test", "shared.test/%s"},
	}
}

// layoutResults holds the measurements for one layout.
type layoutFigures struct {
	figures
	layout
	changed        series
	attach, detach time.Duration
}

func routeName(i int) string { return fmt.Sprintf("r%d", i) }

func gatewayPort() uint16 { return netip.MustParseAddrPort(address).Port() }

func measureGateway(ctx context.Context, s *stage.Stage, p plan) ([]layoutFigures, error) {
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
	if err := c.InstallGateway(ctx, p.gateway.crds, gatewayPort(), layouts()[0].listener); err != nil {
		return nil, err
	}
	if err := errors.Join(c.Service(ctx, "other", c.peerB), c.CreateRoute(ctx, routeName(0), probed), c.createRoutes(ctx, 1, p.gateway.routes-1)); err != nil {
		return nil, err
	}
	b, err := startBed(ctx, s, p, c, "127.0.0.1:8001", p.gateway.routes)
	if err != nil {
		return nil, err
	}
	defer func() { _ = closeAll(b.probes) }()
	var all []layoutFigures
	for _, l := range layouts() {
		f := layoutFigures{layout: l}
		if err := b.measureLayout(ctx, &f); err != nil {
			return nil, fmt.Errorf("%s: %w", l.what, err)
		}
		all = append(all, f)
	}
	return all, nil
}

func (c *bedOfRoutes) createRoutes(ctx context.Context, first, n int) error {
	return cluster.Each(ctx, n, func(ctx context.Context, i int) error {
		return c.CreateRoute(ctx, routeName(first+i), fmt.Sprintf("s%d", i%services))
	})
}

func (b *bed) measureLayout(ctx context.Context, f *layoutFigures) error {
	before, err := b.gateway.Status(ctx)
	if err != nil {
		return err
	}
	target := fmt.Sprintf(f.target, routeName(0))
	if err := b.useLayout(ctx, f.layout, target); err != nil {
		return err
	}
	stop := b.loadRoutes(ctx, f, steadyRate)
	f.changed, err = b.events(ctx, &f.figures, func(ctx context.Context) (event, error) { return b.repoint(ctx, target) })
	if stop(); err != nil {
		return err
	}
	if err := b.churn(ctx, f); err != nil {
		return err
	}
	after, err := b.gateway.Status(ctx)
	f.reloads = edge.Reloads(after) - edge.Reloads(before)
	return err
}

// useLayout changes the listener's hostname, and waits until the target goes from 404 to 200.
func (b *bed) useLayout(ctx context.Context, l layout, target string) error {
	if err := b.reconnect(ctx); err != nil {
		return err
	}
	e, err := b.change(ctx, target,
		func(ctx context.Context) error { return b.cluster.Listen(ctx, gatewayPort(), l.listener) },
		func(a answer) bool { return a.status == http.StatusNotFound },
		func(a answer) bool { return a.status == http.StatusOK })
	return errors.Join(e.write, err, b.settle(ctx, b.plan.gateway.routes))
}

// switchRouteBackend switches the first route between two Services, and times the change.
func (b *bed) repoint(ctx context.Context, target string) (event, error) {
	from, to, service := b.cluster.peerA, b.cluster.peerB, "other"
	if b.at == to {
		from, to, service = to, from, probed
	}
	b.at = to
	return b.change(ctx, target,
		func(ctx context.Context) error { return b.cluster.PointRoute(ctx, routeName(0), service) },
		func(a answer) bool { return a == answer{http.StatusOK, from} },
		func(a answer) bool { return a == answer{http.StatusOK, to} })
}

// measureChurn adds many routes and removes them again, as fast as the API server allows.
func (b *bed) churn(ctx context.Context, f *layoutFigures) error {
	p := b.plan.gateway
	defer b.loadRoutes(ctx, f, churnRate)()
	start := time.Now()
	if err := errors.Join(b.cluster.createRoutes(ctx, p.routes, p.churned), b.settle(ctx, p.routes+p.churned)); err != nil {
		return err
	}
	f.attach, start = time.Since(start), time.Now()
	err := cluster.Each(ctx, p.churned, func(ctx context.Context, i int) error { return b.cluster.RemoveRoute(ctx, routeName(p.routes+i)) })
	err = errors.Join(err, b.settle(ctx, p.routes))
	f.detach = time.Since(start)
	return err
}

// startRouteTraffic sends requests round-robin to the permanent routes. stop ends that, and adds the counts to the results.
func (b *bed) loadRoutes(ctx context.Context, f *layoutFigures, rate float64) (stop func()) {
	g := load.Start(ctx, load.Config{Address: address, Rate: rate, URL: func(n int64) string {
		return "http://" + fmt.Sprintf(f.target, routeName(int(n)%b.plan.gateway.routes))
	}})
	return func() {
		seen := g.Stop()
		f.requests, f.failed = f.requests+int64(seen.Requests), f.failed+int64(seen.Failed)
		if f.first == nil && seen.Failed > 0 {
			f.first = errors.New(seen.First)
		}
	}
}
