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
	stormHosts   = 200
	stormClients = 800
	stormTimeout = 30 * time.Second
)

// failoverStorm implements `make bench-failover-storm`. After a failover, all clients reconnect at once to a standby host that has
// served nothing so far. The benchmark compares the cost of this storm of TLS handshakes in headgate and in HAProxy.
//
// A row describes the comparison: the workload (site), and how to start each of the two proxies (sides). The report calls HAProxy
// "the peer".
func failoverStorm(ctx context.Context, opts options, results *scenarioResults) error {
	results.budgets = map[string]float64{"cpu_haproxy": 1.5} // headgate may use at most 1.5 times the CPU time of HAProxy.
	results.notes = []string{
		fmt.Sprintf("%d clients of %d hosts with RSA chains; each makes a full handshake and one request", stormClients, stormHosts),
		fmt.Sprintf("headgate's %d workers share one core; the peer is HAProxy with one thread on that core", opts.workers),
		"the certificates are pushed after the last reload, and the storm comes once the workers are idle",
	}
	sharedCertificate, err := newTLSIdentity("*.test")
	if err != nil {
		return err
	}
	chains, err := rsachain.Issue(stormHosts)
	if err != nil {
		return err
	}
	r := row{
		site: site{
			hosts: stormHosts, upstreams: stormHosts, endpoints: 2, workers: opts.workers, tls: sharedCertificate, certificatesPerHost: chains,
		},
		base: func(ctx context.Context, target side) (worker, error) {
			return startHAProxyWith(ctx, target, haproxyTLSTuning, "haproxy")
		},
		candidate: func(ctx context.Context, target side) (worker, error) {
			target.site.certificatesPerHost = nil // stormRound adds the certificates while headgate is running.
			return startHeadgate(ctx, target)
		},
	}
	for range opts.pairs { // Each repetition starts both proxies anew.
		if err := r.withProxies(ctx, opts, func(baseline, ours side) error { return stormRound(ctx, results, baseline, ours) }); err != nil {
			return err
		}
	}
	return nil
}

// stormRound measures three storms: on HAProxy, on an idle headgate, and on headgate right after an nginx reload.
func stormRound(ctx context.Context, results *scenarioResults, baseline, ours side) error {
	preloadCPU, err := pushCertificates(ctx, ours)
	if err != nil {
		return err
	}
	clients := loadPattern{runFor: func(ctx context.Context, target side, _ time.Duration) (loadResult, error) {
		return runStorm(ctx, target, results)
	}}
	haproxyCost, err := measureCost(ctx, clients, baseline)
	if err != nil {
		return err
	}
	standbyCost, err := measureCost(ctx, clients, ours)
	if err != nil {
		return err
	}
	if err := reloadNginx(ctx, ours); err != nil {
		return err
	}
	afterReloadCost, err := measureCost(ctx, clients, ours)
	if err != nil {
		return err
	}
	// addComparison records both durations and their ratio. For "cpu", the ratio is the metric cpu_haproxy.
	results.addComparison("cpu", "CPU time for a connection", "haproxy", standbyCost.cpu, haproxyCost.cpu)
	results.addComparison("p50", "time until the response, median", "haproxy", standbyCost.p50, haproxyCost.p50)
	results.addComparison("p99", "time until the response, p99", "haproxy", standbyCost.p99, haproxyCost.p99)
	results.add("busy_workers", "workers that shared the storm", float64(standbyCost.busyWorkers))
	results.add("preload_cpu_ms", "CPU time of a worker before the storm, ms", figure.Milliseconds(preloadCPU)/float64(ours.site.workers))
	results.add("reload_cpu_haproxy", "a storm right after a reload: CPU time / the peer",
		float64(afterReloadCost.cpu)/float64(haproxyCost.cpu))
	return nil
}

// pushCertificates gives each hostname its certificate, and waits until the nginx workers have loaded them and are idle.
// It returns the workers' CPU time.
func pushCertificates(ctx context.Context, target side) (total time.Duration, err error) {
	// The workers count as idle once they use less than 10 ms of CPU time each within a window.
	const window, idlePerWorker = 1500 * time.Millisecond, 10 * time.Millisecond
	before, statusErr := target.worker.gateway.Status(ctx)
	workers, workersErr := target.worker.pids(ctx)
	text, err := target.site.manifests()
	if err := errors.Join(statusErr, workersErr, err, target.replaceManifest("site.json", text)); err != nil {
		return 0, err
	}
	err = target.worker.gateway.Await(ctx, func(now admin.Status) error {
		if now.Pushes == before.Pushes {
			return errors.New("the certificates were not pushed")
		}
		return nil
	})
	deadline := time.Now().Add(waitTimeout)
	for err == nil && time.Now().Before(deadline) {
		var used time.Duration
		// This fails if nginx reloads, which it should not.
		used, err = cpuDuring(workers, func() error { return stage.Wait(ctx, window) })
		total += used
		if used < idlePerWorker*time.Duration(len(workers)) {
			break
		}
	}
	return total, err
}

// reloadNginx reloads nginx, and waits until all old workers have exited.
func reloadNginx(ctx context.Context, target side) error {
	old, err := target.worker.pids(ctx)
	if err != nil {
		return err
	}
	if err := syscall.Kill(target.worker.masterPID, syscall.SIGHUP); err != nil {
		return fmt.Errorf("reload nginx: %w", err)
	}
	return target.worker.gateway.Await(ctx, func(admin.Status) error {
		workers, err := target.worker.pids(ctx)
		if slices.ContainsFunc(workers, func(pid int) bool { return slices.Contains(old, pid) }) {
			return errors.New("an old worker still runs")
		}
		return err
	})
}

// runStorm starts all clients at once, and adds their failures to results. Latency is measured from the start of the storm.
func runStorm(ctx context.Context, target side, results *scenarioResults) (loadResult, error) {
	latencies := make([]time.Duration, stormClients)
	failures := make([]error, stormClients)
	start := time.Now()
	var clients sync.WaitGroup
	for i := range stormClients {
		clients.Go(func() {
			failures[i] = handshakeAndGet(ctx, target.address, target.site.host(i%target.site.hosts))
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

// handshakeAndGet makes a full TLS handshake, checks that the server sent the hostname's own chain, and sends one request.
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
	context.AfterFunc(ctx, func() { _ = conn.Close() })
	_, err = getOnConn(conn, bufio.NewReader(conn), host)
	return err
}
