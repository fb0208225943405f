package main

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"net/http"
	"syscall"
	"time"

	"golang.org/x/sync/errgroup"

	"headgate/api/admin"
	"headgate/bench/cluster"
	"headgate/bench/edge"
	"headgate/bench/stage"
)

const (
	httpAddress  = "127.0.0.1:8000"
	httpsAddress = "127.0.0.1:8443"
	// readyTimeout limits the wait for the daemon to catch up with the API server.
	settle = 2 * time.Minute
	// warmUpClients is the number of concurrent clients in warmUpHosts.
	clients = 16
)

// measurements holds the results for one cluster size.
type figures struct {
	ingresses, routes, endpoints, certificates int

	firstLoad time.Duration // from the daemon's first start until all routes are served
	build     time.Duration // for a restarted daemon to build the whole configuration
	push      time.Duration // to send the whole configuration to nginx
	delta     time.Duration // the daemon's CPU time per changed Ingress
	endpoint  time.Duration // the daemon's CPU time per changed endpoint
	cold      time.Duration // from a start without an API server until the first response

	daemon          int64        // resident bytes
	worker          stage.Memory // after every hostname and certificate has been used
	daemonAnonymous int64        // resident bytes without the mapped binary
	workerOfFew     stage.Memory // of a worker that only got requests for fewHosts hostnames

	// These record for how long the nginx worker was blocked: during the first load, during endpoint changes, and during the three phases
	// of measureStallsUnderLoad.
	loading, churning, changing, scraping, pushing edge.Stalls
}

// step prepares or takes some of the measurements on a running gateway.
type step func(context.Context, *edge.Gateway, *bed, plan, *figures) error

// allResults holds the measurements of the benchmark's two parts, each in order of increasing size.
type sites struct{ usual, tenfold []figures }

func measure(ctx context.Context, s *stage.Stage, p plan) (all sites, err error) {
	ctx, cancel := context.WithCancel(ctx)
	g, backends := errgroup.WithContext(ctx)
	defer func() { cancel(); _ = g.Wait() }() // The backends stop with ctx and never return an error.
	if err := cluster.ServeBackends(backends, g); err != nil {
		return all, err //nolint:wrapcheck // the error already has context
	}
	usual, tenfold := p.sizes()
	steps := []step{touchAll, changeIngresses, changeEndpoints, watchChurn, memory, memoryWithFewHosts, rebuild, coldStart}
	if p.memoryOnly {
		steps = []step{touchAll, watchChurn, awaitSweep, memory, memoryWithFewHosts}
	}
	all.usual, err = measureSite(ctx, s, p, shape{perService: 2, perCertificate: 2}, usual, steps...)
	if err != nil {
		return all, err
	}
	all.tenfold, err = measureSite(ctx, s, p, shape{perService: 20, perCertificate: 1}, tenfold,
		touchAll, changeIngresses, changeEndpoints, memory, rebuild, underLoad, coldStart)
	return all, err
}

// measureSite starts a new API server, grows it to each number of Ingresses in sizes, and runs the steps at each size.
func measureSite(ctx context.Context, s *stage.Stage, p plan, form shape, sizes []int, steps ...step) ([]figures, error) {
	if len(sizes) == 0 {
		return nil, nil
	}
	c, err := cluster.Start(ctx, s, cluster.Config{Binary: p.testcluster})
	if err != nil {
		return nil, err //nolint:wrapcheck // the error already has context
	}
	site := &bed{Cluster: c, shape: form}
	var all []figures
	for _, n := range sizes {
		if err := site.grow(ctx, n); err != nil {
			return nil, fmt.Errorf("fill the cluster: %w", err)
		}
		f, err := measureSize(ctx, s, p, site, steps)
		if err != nil {
			return nil, fmt.Errorf("at %d Ingresses: %w", n, err)
		}
		all = append(all, f)
	}
	return all, c.End(ctx) //nolint:wrapcheck // the error already has context
}

// measureSize starts a new gateway, and runs the steps at the cluster's current size.
func measureSize(ctx context.Context, s *stage.Stage, p plan, site *bed, steps []step) (figures, error) {
	f := figures{ingresses: site.ingresses, routes: site.ingresses * cluster.PathsPerIngress, endpoints: site.services() * endpointsPerService}
	g, err := edge.New(s, edge.Config{
		Name: fmt.Sprintf("edge%d-%d", site.perService, site.ingresses), Binary: p.headgate, Kubeconfig: site.Kubeconfig,
		HTTP: httpAddress, HTTPS: httpsAddress, Workers: 1, KeepProxy: true, Within: settle,
	})
	if err != nil {
		return f, err //nolint:wrapcheck // the error already has context
	}
	for _, step := range append([]step{firstLoad}, steps...) {
		if err := step(ctx, g, site, p, &f); err != nil {
			return f, err
		}
	}
	return f, g.End(ctx) //nolint:wrapcheck // the error already has context
}

// measureFirstLoad starts the gateway without any stored state.
func firstLoad(ctx context.Context, g *edge.Gateway, _ *bed, _ plan, f *figures) error {
	err := f.loading.Watch(ctx, g, func() error {
		start := time.Now()
		defer func() { f.firstLoad = time.Since(start) }()
		if err := g.Run(ctx); err != nil {
			return err //nolint:wrapcheck // the error already has context
		}
		return g.Await(ctx, holds(f.routes))
	})
	if err == nil {
		f.push, err = longest(ctx, g, "headgate_nginx_push_duration_seconds")
	}
	return err
}

// servesRoutes returns a status check that passes when that many routes are served from live cluster data, without problems.
func holds(routes int) func(admin.Status) error {
	return func(s admin.Status) error {
		if s.Counts.Routes != routes || len(s.Problems) > 0 || s.Revision.Applied != s.Revision.Desired || s.LastKnownGood {
			return fmt.Errorf("%d of %d routes, %d problems, revision %d of %d", s.Counts.Routes, routes, len(s.Problems), s.Revision.Applied, s.Revision.Desired)
		}
		return nil
	}
}

// warmUpAllHosts uses every hostname and certificate once, so that the nginx worker has decoded and parsed them all.
func touchAll(ctx context.Context, _ *edge.Gateway, site *bed, _ plan, f *figures) error {
	f.certificates = (site.ingresses + site.perCertificate - 1) / site.perCertificate
	return touchFirst(ctx, site, site.ingresses)
}

// warmUpHosts sends a request to each of the first hostCount hostnames, and makes a TLS handshake if the hostname has a certificate.
func touchFirst(ctx context.Context, site *bed, hosts int) error {
	client := &http.Client{Timeout: 10 * time.Second, Transport: &http.Transport{
		MaxIdleConnsPerHost: clients,
		DialContext: func(ctx context.Context, network, _ string) (net.Conn, error) {
			return new(net.Dialer).DialContext(ctx, network, httpAddress)
		},
	}}
	defer client.CloseIdleConnections()
	g, ctx := errgroup.WithContext(ctx)
	g.SetLimit(clients)
	for i := range hosts {
		g.Go(func() error { return touch(ctx, client, host(i)+".test") })
		if site.hasCertificate(i) {
			g.Go(func() error { return handshake(ctx, host(i)+".test") })
		}
	}
	return g.Wait() //nolint:wrapcheck // the error already has context
}

func touch(ctx context.Context, client *http.Client, name string) error {
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://edge/", nil)
	if err != nil {
		return fmt.Errorf("make a request: %w", err)
	}
	req.Host = name
	res, err := client.Do(req)
	if err != nil {
		return fmt.Errorf("ask for %s: %w", name, err)
	}
	defer func() { _ = res.Body.Close() }()
	if res.StatusCode != http.StatusOK {
		return fmt.Errorf("%s answers %s", name, res.Status)
	}
	return nil
}

func handshake(ctx context.Context, name string) error {
	dialer := &tls.Dialer{Config: &tls.Config{InsecureSkipVerify: true, ServerName: name}} //nolint:gosec // the benchmark's own certificate
	conn, err := dialer.DialContext(ctx, "tcp", httpsAddress)
	if err != nil {
		return fmt.Errorf("handshake for %s: %w", name, err)
	}
	defer func() { _ = conn.Close() }()
	if state := conn.(*tls.Conn).ConnectionState(); state.PeerCertificates[0].VerifyHostname(name) != nil {
		return fmt.Errorf("the certificate for %s is for %v", name, state.PeerCertificates[0].DNSNames)
	}
	return nil
}

// measureFullBuild restarts the daemon, because its first build covers all objects.
func rebuild(ctx context.Context, g *edge.Gateway, _ *bed, _ plan, f *figures) error {
	if err := restart(ctx, g, f); err != nil {
		return err
	}
	var err error
	f.build, err = longest(ctx, g, "headgate_build_duration_seconds")
	return err
}

func restart(ctx context.Context, g *edge.Gateway, f *figures) error {
	if err := errors.Join(g.Kill(ctx, syscall.SIGTERM), g.Run(ctx)); err != nil {
		return err
	}
	return g.Await(ctx, holds(f.routes)) //nolint:wrapcheck // the error already has context
}

// measureColdStart simulates a host that boots while the API server does not respond.
func coldStart(ctx context.Context, g *edge.Gateway, site *bed, _ plan, f *figures) error {
	if err := g.KillAll(ctx); err != nil {
		return err //nolint:wrapcheck // the error already has context
	}
	if err := site.Stop(); err != nil {
		return err //nolint:wrapcheck // the error already has context
	}
	start := time.Now()
	if err := g.Run(ctx); err != nil {
		return errors.Join(err, site.Continue())
	}
	err := serves(ctx, host(0)+".test")
	f.cold = time.Since(start)
	return errors.Join(err, site.Continue())
}

// awaitFirstResponse polls a hostname until it responds with 200.
func serves(ctx context.Context, name string) error {
	const timeout, every = 30 * time.Second, 5 * time.Millisecond
	client := &http.Client{Timeout: time.Second, Transport: &http.Transport{
		DisableKeepAlives: true,
		DialContext: func(ctx context.Context, network, _ string) (net.Conn, error) {
			return new(net.Dialer).DialContext(ctx, network, httpAddress)
		},
	}}
	end := time.Now().Add(timeout)
	for {
		err := touch(ctx, client, name)
		if err == nil || time.Now().After(end) {
			return err
		}
		if err := stage.Wait(ctx, every); err != nil {
			return err //nolint:wrapcheck // only fails when interrupted
		}
	}
}
