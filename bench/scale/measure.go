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
	readyTimeout = 2 * time.Minute
	// warmUpClients is the number of concurrent clients in warmUpHosts.
	warmUpClients = 16
)

// measurements holds the results for one cluster size.
type measurements struct {
	ingresses, routes, endpoints, certificates int

	firstLoad         time.Duration // from the daemon's first start until all routes are served
	build             time.Duration // for a restarted daemon to build the whole configuration
	push              time.Duration // to send the whole configuration to nginx
	ingressChangeCPU  time.Duration // the daemon's CPU time per changed Ingress
	endpointChangeCPU time.Duration // the daemon's CPU time per changed endpoint
	coldStart         time.Duration // from a start without an API server until the first response

	daemonRSS          int64        // resident bytes
	worker             stage.Memory // after every hostname and certificate has been used
	daemonAnonymous    int64        // resident bytes without the mapped binary
	workerWithFewHosts stage.Memory // of a worker that only got requests for fewHosts hostnames

	// These record for how long the nginx worker was blocked: during the first load, during endpoint changes, and under request load
	// during changes, metrics scrapes and pushes (measureStallsUnderLoad).
	firstLoadStalls, churnStalls, changeStalls, scrapeStalls, pushStalls edge.Stalls
}

// step prepares or takes some of the measurements on a running gateway.
type step func(context.Context, *edge.Gateway, *growingCluster, options, *measurements) error

// allResults holds the measurements of the benchmark's two parts, each in order of increasing size. usual is for clusters of common
// sizes, and tenfold for much larger ones.
type allResults struct{ usual, tenfold []measurements }

func measure(ctx context.Context, s *stage.Stage, opts options) (all allResults, err error) {
	ctx, cancel := context.WithCancel(ctx)
	servers, serversCtx := errgroup.WithContext(ctx)
	defer func() { cancel(); _ = servers.Wait() }() // The backends stop with ctx and never return an error.
	if err := cluster.ServeBackends(serversCtx, servers); err != nil {
		return all, err
	}
	usual, tenfold := opts.sizes()
	steps := []step{
		warmUpAllHosts, measureIngressChanges, measureEndpointChanges, measureStallsDuringChurn, measureMemory, measureMemoryWithFewHosts,
		measureFullBuild, measureColdStart,
	}
	if opts.memoryOnly {
		// awaitSweep waits for the nginx worker's periodic cleanup of its metrics, so that the measured memory includes its effect.
		steps = []step{warmUpAllHosts, measureStallsDuringChurn, awaitSweep, measureMemory, measureMemoryWithFewHosts}
	}
	// A shape says how many Ingresses there are for each Service and for each certificate.
	all.usual, err = measureSite(ctx, s, opts, shape{perService: 2, perCertificate: 2}, usual, steps...)
	if err != nil {
		return all, err
	}
	all.tenfold, err = measureSite(ctx, s, opts, shape{perService: 20, perCertificate: 1}, tenfold,
		warmUpAllHosts, measureIngressChanges, measureEndpointChanges, measureMemory, measureFullBuild, measureStallsUnderLoad, measureColdStart)
	return all, err
}

// measureSite starts a new API server, grows it to each number of Ingresses in sizes, and runs the steps at each size.
func measureSite(ctx context.Context, s *stage.Stage, opts options, siteShape shape, sizes []int, steps ...step) ([]measurements, error) {
	if len(sizes) == 0 {
		return nil, nil
	}
	c, err := cluster.Start(ctx, s, cluster.Config{Binary: opts.testcluster})
	if err != nil {
		return nil, err
	}
	site := &growingCluster{Cluster: c, shape: siteShape}
	var all []measurements
	for _, n := range sizes {
		if err := site.growTo(ctx, n); err != nil {
			return nil, fmt.Errorf("fill the cluster: %w", err)
		}
		results, err := measureSize(ctx, s, opts, site, steps)
		if err != nil {
			return nil, fmt.Errorf("at %d Ingresses: %w", n, err)
		}
		all = append(all, results)
	}
	return all, c.Destroy(ctx)
}

// measureSize starts a new gateway, and runs the steps at the cluster's current size.
func measureSize(ctx context.Context, s *stage.Stage, opts options, site *growingCluster, steps []step) (measurements, error) {
	results := measurements{
		ingresses: site.ingressCount, routes: site.ingressCount * cluster.PathsPerIngress, endpoints: site.serviceCount() * endpointsPerService,
	}
	gateway, err := edge.New(s, edge.Config{
		Name: fmt.Sprintf("edge%d-%d", site.perService, site.ingressCount), Binary: opts.headgate, Kubeconfig: site.Kubeconfig,
		HTTP: httpAddress, HTTPS: httpsAddress, Workers: 1, KeepProxy: true, ReadyTimeout: readyTimeout,
	})
	if err != nil {
		return results, err
	}
	for _, step := range append([]step{measureFirstLoad}, steps...) {
		if err := step(ctx, gateway, site, opts, &results); err != nil {
			return results, err
		}
	}
	return results, gateway.Stop(ctx)
}

// measureFirstLoad starts the gateway without any stored state.
func measureFirstLoad(ctx context.Context, gateway *edge.Gateway, _ *growingCluster, _ options, results *measurements) error {
	err := results.firstLoadStalls.Watch(ctx, gateway, func() error {
		start := time.Now()
		defer func() { results.firstLoad = time.Since(start) }()
		if err := gateway.Run(ctx); err != nil {
			return err
		}
		return gateway.Await(ctx, servesRoutes(results.routes))
	})
	if err == nil {
		// Right after the start, the first push makes up almost the whole sum of the daemon's histogram.
		results.push, err = histogramSum(ctx, gateway, "headgate_nginx_push_duration_seconds")
	}
	return err
}

// servesRoutes returns a status check that passes when that many routes are served from live cluster data, without problems.
func servesRoutes(routes int) func(admin.Status) error {
	return func(s admin.Status) error {
		isCurrent := s.Revision.Applied == s.Revision.Desired && !s.LastKnownGood
		if s.Counts.Routes != routes || len(s.Problems) > 0 || !isCurrent {
			return fmt.Errorf("%d of %d routes, %d problems, revision %d of %d",
				s.Counts.Routes, routes, len(s.Problems), s.Revision.Applied, s.Revision.Desired)
		}
		return nil
	}
}

// warmUpAllHosts uses every hostname and certificate once, so that the nginx worker has decoded and parsed them all.
func warmUpAllHosts(ctx context.Context, _ *edge.Gateway, site *growingCluster, _ options, results *measurements) error {
	results.certificates = (site.ingressCount + site.perCertificate - 1) / site.perCertificate // rounded up
	return warmUpHosts(ctx, site, site.ingressCount)
}

// warmUpHosts sends a request to each of the first hostCount hostnames, and makes a TLS handshake if the hostname has a certificate.
func warmUpHosts(ctx context.Context, site *growingCluster, hostCount int) error {
	client := &http.Client{Timeout: 10 * time.Second, Transport: &http.Transport{
		MaxIdleConnsPerHost: warmUpClients,
		DialContext: func(ctx context.Context, network, _ string) (net.Conn, error) {
			return new(net.Dialer).DialContext(ctx, network, httpAddress)
		},
	}}
	defer client.CloseIdleConnections()
	g, ctx := errgroup.WithContext(ctx)
	g.SetLimit(warmUpClients)
	for i := range hostCount {
		g.Go(func() error { return requestHost(ctx, client, ingressName(i)+".test") })
		if site.hasCertificate(i) {
			g.Go(func() error { return handshake(ctx, ingressName(i)+".test") })
		}
	}
	return g.Wait()
}

func requestHost(ctx context.Context, client *http.Client, name string) error {
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://edge/", nil) // The client always dials httpAddress.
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
	dialer := &tls.Dialer{Config: &tls.Config{InsecureSkipVerify: true, ServerName: name}}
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
func measureFullBuild(ctx context.Context, gateway *edge.Gateway, _ *growingCluster, _ options, results *measurements) error {
	if err := restartDaemon(ctx, gateway, results); err != nil {
		return err
	}
	var err error
	results.build, err = histogramSum(ctx, gateway, "headgate_build_duration_seconds")
	return err
}

func restartDaemon(ctx context.Context, gateway *edge.Gateway, results *measurements) error {
	if err := errors.Join(gateway.Kill(ctx, syscall.SIGTERM), gateway.Run(ctx)); err != nil {
		return err
	}
	return gateway.Await(ctx, servesRoutes(results.routes))
}

// measureColdStart simulates a host that boots while the API server does not respond.
func measureColdStart(ctx context.Context, gateway *edge.Gateway, site *growingCluster, _ options, results *measurements) error {
	if err := gateway.KillAll(ctx); err != nil {
		return err
	}
	if err := site.Pause(); err != nil {
		return err
	}
	start := time.Now()
	if err := gateway.Run(ctx); err != nil {
		return errors.Join(err, site.Resume())
	}
	err := awaitFirstResponse(ctx, ingressName(0)+".test")
	results.coldStart = time.Since(start)
	return errors.Join(err, site.Resume())
}

// awaitFirstResponse polls a hostname until it responds with 200.
func awaitFirstResponse(ctx context.Context, name string) error {
	const timeout, pollInterval = 30 * time.Second, 5 * time.Millisecond
	client := &http.Client{Timeout: time.Second, Transport: &http.Transport{
		DisableKeepAlives: true,
		DialContext: func(ctx context.Context, network, _ string) (net.Conn, error) {
			return new(net.Dialer).DialContext(ctx, network, httpAddress)
		},
	}}
	deadline := time.Now().Add(timeout)
	for {
		err := requestHost(ctx, client, name)
		if err == nil || time.Now().After(deadline) {
			return err
		}
		if err := stage.Wait(ctx, pollInterval); err != nil {
			return err
		}
	}
}
