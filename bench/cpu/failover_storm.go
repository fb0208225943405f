package main

import (
	"bufio"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"slices"
	"sync"
	"syscall"
	"time"

	"headgate/api/admin"
	"headgate/bench/figure"
	"headgate/bench/rsachain"
	"headgate/bench/stage"
)

const (
	stormHostnames = 200 // each hostname has its own certificate
	stormClients   = 800
	stormTimeout   = 30 * time.Second
)

// failoverStorm implements `make bench-failover-storm`. After a failover, all clients reconnect at once to a standby host that has
// served nothing so far. The benchmark compares the cost of this storm of TLS handshakes in headgate and in HAProxy.
func failoverStorm(ctx context.Context, opts options, results *scenarioResults) error {
	results.budgets = map[string]float64{"cpu_haproxy": 1.15}
	results.notes = []string{
		fmt.Sprintf("%d clients of %d hosts with RSA chains; each makes a full handshake and one request", stormClients, stormHostnames),
		fmt.Sprintf("headgate's %d workers share one core; the peer is HAProxy with one thread on that core", opts.workers),
		"the certificates are pushed after the last reload, and the storm comes once the workers are idle",
	}
	wildcardCertificate, err := newTLSIdentity("*.test")
	if err != nil {
		return err
	}
	chains, err := rsachain.Issue(stormHostnames)
	if err != nil {
		return err
	}
	comparison := row{
		site: site{
			hostCount: stormHostnames, upstreamCount: stormHostnames, endpointCount: 2, workers: opts.workers,
			tls: wildcardCertificate, certificatesPerHost: chains,
		},
		base: func(ctx context.Context, target side) (runningProxy, error) {
			return startHAProxyWith(ctx, target, haproxyTLSTuning, "haproxy")
		},
		candidate: func(ctx context.Context, target side) (runningProxy, error) {
			// Start headgate with only the wildcard certificate. Like a real standby, it gets the others while it runs; see pushCertificates.
			// target is a copy, so the original site keeps the certificates for pushCertificates.
			target.site.certificatesPerHost = nil
			return startHeadgate(ctx, target)
		},
	}
	runRound := func(haproxy, headgate side) error { return stormRound(ctx, results, haproxy, headgate) }
	for range opts.pairs {
		if err := comparison.withProxies(ctx, opts, runRound); err != nil {
			return err
		}
	}
	return nil
}

func stormRound(ctx context.Context, results *scenarioResults, haproxy, headgate side) error {
	preloadCPU, err := pushCertificates(ctx, headgate)
	if err != nil {
		return err
	}
	storm := loadPattern{runFor: func(ctx context.Context, target side, _ time.Duration) (loadResult, error) {
		return runStorm(ctx, target, results)
	}}
	haproxyCost, err := measureCost(ctx, storm, haproxy)
	if err != nil {
		return err
	}
	standbyCost, err := measureCost(ctx, storm, headgate)
	if err != nil {
		return err
	}
	if err := reloadNginx(ctx, headgate); err != nil {
		return err
	}
	afterReloadCost, err := measureCost(ctx, storm, headgate)
	if err != nil {
		return err
	}
	results.addComparison("cpu", "CPU time for a connection", "haproxy", standbyCost.cpu, haproxyCost.cpu)
	results.addComparison("p50", "time until the response, median", "haproxy", standbyCost.p50, haproxyCost.p50)
	results.addComparison("p99", "time until the response, p99", "haproxy", standbyCost.p99, haproxyCost.p99)
	results.add("busy_workers", "workers that shared the storm", float64(standbyCost.busyWorkers))
	results.add("preload_cpu_ms", "CPU time of a worker before the storm, ms", figure.Milliseconds(preloadCPU)/float64(headgate.site.workers))
	results.add("reload_cpu_haproxy", "a storm right after a reload: CPU time / the peer",
		float64(afterReloadCost.cpu)/float64(haproxyCost.cpu))
	return nil
}

// pushCertificates gives each hostname its certificate. It rewrites the manifest file that the headgate daemon watches, and the daemon
// pushes the certificates to nginx without a reload. It returns the CPU time that the nginx workers then spend on preloading them.
func pushCertificates(ctx context.Context, target side) (time.Duration, error) {
	before, statusErr := target.proxy.gateway.Status(ctx)
	workerPIDs, pidsErr := target.proxy.measuredPIDs(ctx)
	manifests, renderErr := target.site.manifests()
	writeErr := target.replaceManifest("site.json", manifests)
	if err := errors.Join(statusErr, pidsErr, renderErr, writeErr); err != nil {
		return 0, err
	}
	err := target.proxy.gateway.Await(ctx, func(now admin.Status) error {
		if now.Pushes == before.Pushes {
			return errors.New("the certificates were not pushed")
		}
		return nil
	})
	if err != nil {
		return 0, err
	}
	return cpuUntilWorkersIdle(ctx, workerPIDs)
}

// cpuUntilWorkersIdle waits until the workers are idle, or for about waitTimeout, and returns the CPU time that they used meanwhile.
// It fails if a worker exits, which would be the sign of an unwanted reload.
func cpuUntilWorkersIdle(ctx context.Context, workerPIDs []int) (time.Duration, error) {
	// The workers count as idle once they use less than 10 ms of CPU time per worker within 1.5 s.
	const window = 1500 * time.Millisecond
	idleThreshold := 10 * time.Millisecond * time.Duration(len(workerPIDs))

	var total time.Duration
	deadline := time.Now().Add(waitTimeout)
	for time.Now().Before(deadline) {
		used, err := cpuDuring(workerPIDs, func() error { return stage.Wait(ctx, window) })
		total += used
		if err != nil {
			return total, err
		}
		if used < idleThreshold {
			break
		}
	}
	return total, nil
}

func reloadNginx(ctx context.Context, target side) error {
	oldPIDs, err := target.proxy.measuredPIDs(ctx)
	if err != nil {
		return err
	}
	if err := syscall.Kill(target.proxy.masterPID, syscall.SIGHUP); err != nil {
		return fmt.Errorf("reload nginx: %w", err)
	}
	return target.proxy.gateway.Await(ctx, func(admin.Status) error {
		workers, err := target.proxy.measuredPIDs(ctx)
		if slices.ContainsFunc(workers, func(pid int) bool { return slices.Contains(oldPIDs, pid) }) {
			return errors.New("an old worker still runs")
		}
		return err
	})
}

// Latency is measured from the start of the storm.
func runStorm(ctx context.Context, target side, results *scenarioResults) (loadResult, error) {
	latencies := make([]time.Duration, stormClients)
	failures := make([]error, stormClients)
	start := time.Now()
	var clients sync.WaitGroup
	for i := range stormClients {
		clients.Go(func() {
			failures[i] = handshakeAndGet(ctx, target.address, target.site.hostname(i%target.site.hostCount))
			latencies[i] = time.Since(start)
		})
	}
	clients.Wait()
	failures = slices.DeleteFunc(failures, func(err error) bool { return err == nil })
	if len(failures) > 0 {
		results.failed += len(failures)
		results.notes = append(results.notes, fmt.Sprintf("%d clients of the %s failed, such as: %v", len(failures), target.name, failures[0]))
	}
	return loadResult{requests: stormClients, p50: figure.Percentile(latencies, 0.5), p99: figure.Percentile(latencies, 0.99)}, ctx.Err()
}

func handshakeAndGet(ctx context.Context, address, host string) error {
	ctx, cancel := context.WithTimeout(ctx, stormTimeout)
	defer cancel()
	dialer := tls.Dialer{Config: &tls.Config{
		ServerName: host, CurvePreferences: []tls.CurveID{tls.X25519}, InsecureSkipVerify: true,
		VerifyConnection: func(state tls.ConnectionState) error {
			if len(state.PeerCertificates) != 2 { // the leaf certificate and its issuer
				return fmt.Errorf("%s sent %d certificates, want 2", host, len(state.PeerCertificates))
			}
			return state.PeerCertificates[0].VerifyHostname(host)
		},
	}}
	conn, err := dialer.DialContext(ctx, "tcp", address)
	if err != nil {
		return err
	}
	context.AfterFunc(ctx, func() { _ = conn.Close() }) // runs at the timeout, or when this function returns
	_, err = getOnConn(conn, bufio.NewReader(conn), host)
	return err
}
