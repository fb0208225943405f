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
	// settle is for the daemon to have read what was written to the API server.
	settle = 2 * time.Minute
	// clients ask at a time when every host is touched.
	clients = 16
)

// figures are those of one size.
type figures struct {
	ingresses, routes, endpoints, certificates int

	firstLoad time.Duration // from the start of the daemon, with an empty state, until everything is served
	build     time.Duration // the longest of a restarted daemon: that of everything
	push      time.Duration // of everything, in the first load
	delta     time.Duration // CPU time of the daemon a changed Ingress
	endpoint  time.Duration // the same for a changed endpoint
	cold      time.Duration // from the start of daemon and proxy, API server stopped, until the first answer

	daemon          int64        // bytes that are resident
	worker          stage.Memory // with every host and certificate touched
	daemonAnonymous int64        // resident bytes without the mapped binary
	workerOfFew     stage.Memory // of a worker that serves only fewHosts

	// The stalls of the worker: in the first load, while endpoints change, and in the steps of underLoad.
	loading, churning, changing, scraping, pushing edge.Stalls
}

// step measures some figures of a running gateway.
type step func(context.Context, *edge.Gateway, *bed, plan, *figures) error

// sites are the figures of the two parts, each by rising size.
type sites struct{ usual, tenfold []figures }

func measure(ctx context.Context, s *stage.Stage, p plan) (all sites, err error) {
	ctx, cancel := context.WithCancel(ctx)
	g, backends := errgroup.WithContext(ctx)
	defer func() { cancel(); _ = g.Wait() }() // they end with ctx and have nothing to say
	if err := cluster.ServeBackends(backends, g); err != nil {
		return all, err //nolint:wrapcheck // it says what it did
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

// measureSite lets a cluster of its own grow through the sizes.
func measureSite(ctx context.Context, s *stage.Stage, p plan, form shape, sizes []int, steps ...step) ([]figures, error) {
	if len(sizes) == 0 {
		return nil, nil
	}
	c, err := cluster.Start(ctx, s, cluster.Config{Binary: p.testcluster})
	if err != nil {
		return nil, err //nolint:wrapcheck // it says what it did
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
	return all, c.End(ctx) //nolint:wrapcheck // it says what it did
}

// measureSize starts a gateway of its own for one size.
func measureSize(ctx context.Context, s *stage.Stage, p plan, site *bed, steps []step) (figures, error) {
	f := figures{ingresses: site.ingresses, routes: site.ingresses * cluster.PathsPerIngress, endpoints: site.services() * endpointsPerService}
	g, err := edge.New(s, edge.Config{
		Name: fmt.Sprintf("edge%d-%d", site.perService, site.ingresses), Binary: p.headgate, Kubeconfig: site.Kubeconfig,
		HTTP: httpAddress, HTTPS: httpsAddress, Workers: 1, KeepProxy: true, Within: settle,
	})
	if err != nil {
		return f, err //nolint:wrapcheck // it says what it did
	}
	for _, step := range append([]step{firstLoad}, steps...) {
		if err := step(ctx, g, site, p, &f); err != nil {
			return f, err
		}
	}
	return f, g.End(ctx) //nolint:wrapcheck // it says what it did
}

// firstLoad starts the gateway with an empty state.
func firstLoad(ctx context.Context, g *edge.Gateway, _ *bed, _ plan, f *figures) error {
	err := f.loading.Watch(ctx, g, func() error {
		start := time.Now()
		defer func() { f.firstLoad = time.Since(start) }()
		if err := g.Run(ctx); err != nil {
			return err //nolint:wrapcheck // it says what it did
		}
		return g.Await(ctx, holds(f.routes))
	})
	if err == nil {
		f.push, err = longest(ctx, g, "headgate_nginx_push_duration_seconds")
	}
	return err
}

func holds(routes int) func(admin.Status) error {
	return func(s admin.Status) error {
		if s.Counts.Routes != routes || len(s.Problems) > 0 || s.Revision.Applied != s.Revision.Desired || s.LastKnownGood {
			return fmt.Errorf("%d of %d routes, %d problems, revision %d of %d", s.Counts.Routes, routes, len(s.Problems), s.Revision.Applied, s.Revision.Desired)
		}
		return nil
	}
}

// touchAll asks for every host and, by SNI, every certificate: the worker has decoded and parsed all then.
func touchAll(ctx context.Context, _ *edge.Gateway, site *bed, _ plan, f *figures) error {
	f.certificates = (site.ingresses + site.perCertificate - 1) / site.perCertificate
	return touchFirst(ctx, site, site.ingresses)
}

// touchFirst does that for the first hosts of the site.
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
	return g.Wait() //nolint:wrapcheck // the two say what they did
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

// rebuild restarts the daemon: its first build is of everything.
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
	return g.Await(ctx, holds(f.routes)) //nolint:wrapcheck // it says what it did
}

// coldStart is a host that boots while the API server does not answer.
func coldStart(ctx context.Context, g *edge.Gateway, site *bed, _ plan, f *figures) error {
	if err := g.KillAll(ctx); err != nil {
		return err //nolint:wrapcheck // it says what it did
	}
	if err := site.Stop(); err != nil {
		return err //nolint:wrapcheck // it says what it did
	}
	start := time.Now()
	if err := g.Run(ctx); err != nil {
		return errors.Join(err, site.Continue())
	}
	err := serves(ctx, host(0)+".test")
	f.cold = time.Since(start)
	return errors.Join(err, site.Continue())
}

// serves waits for the first answer.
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
			return err //nolint:wrapcheck // Ctrl-C
		}
	}
}
