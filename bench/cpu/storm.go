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
func failoverStorm(ctx context.Context, p plan, f *findings) error {
	f.budgets = map[string]float64{"cpu_haproxy": 1.5}
	f.notes = []string{
		fmt.Sprintf("%d clients of %d hosts with RSA chains; each makes a full handshake and one request", stormClients, stormHosts),
		fmt.Sprintf("headgate's %d workers share one core; the peer is HAProxy with one thread on that core", p.workers),
		"the certificates are pushed after the last reload, and the storm comes once the workers are idle",
	}
	id, err := newIdentity("*.test")
	if err != nil {
		return err
	}
	chains, err := rsachain.Issue(stormHosts)
	if err != nil {
		return err
	}
	r := row{
		site: site{hosts: stormHosts, upstreams: stormHosts, peers: 2, workers: p.workers, tls: id, chains: chains},
		base: func(ctx context.Context, a side) (worker, error) {
			return haproxyWith(ctx, a, haproxyTLSTuning, "haproxy")
		},
		candidate: func(ctx context.Context, a side) (worker, error) {
			a.site.chains = nil // stormRound adds the certificates while headgate is running.
			return packaged(ctx, a)
		},
	}
	for range p.pairs {
		if err := r.with(ctx, p, func(peer, ours side) error { return stormRound(ctx, f, peer, ours) }); err != nil {
			return err
		}
	}
	return nil
}

// stormRound measures three storms: on HAProxy, on an idle headgate, and on headgate right after an nginx reload.
func stormRound(ctx context.Context, f *findings, peer, ours side) error {
	preparation, err := pushCertificates(ctx, ours)
	if err != nil {
		return err
	}
	clients := load{during: func(ctx context.Context, a side, _ time.Duration) (served, error) { return storm(ctx, a, f) }}
	theirs, err := costOf(ctx, clients, peer)
	if err != nil {
		return err
	}
	standby, err := costOf(ctx, clients, ours)
	if err != nil {
		return err
	}
	if err := reload(ctx, ours); err != nil {
		return err
	}
	reloaded, err := costOf(ctx, clients, ours)
	if err != nil {
		return err
	}
	f.compare("cpu", "CPU time for a connection", "haproxy", standby.cpu, theirs.cpu)
	f.compare("p50", "time until the response, median", "haproxy", standby.p50, theirs.p50)
	f.compare("p99", "time until the response, p99", "haproxy", standby.p99, theirs.p99)
	f.add("busy_workers", "workers that shared the storm", float64(standby.busyWorkers))
	f.add("preload_cpu_ms", "CPU time of a worker before the storm, ms", figure.Milliseconds(preparation)/float64(ours.site.workers))
	f.add("reload_cpu_haproxy", "a storm right after a reload: CPU time / the peer", float64(reloaded.cpu)/float64(theirs.cpu))
	return nil
}

// pushCertificates gives each hostname its certificate, and waits until the nginx workers have loaded them and are idle.
// It returns the workers' CPU time.
func pushCertificates(ctx context.Context, a side) (total time.Duration, err error) {
	// The workers count as idle once they use less than 10 ms of CPU time each within a window.
	const window, idlePerWorker = 1500 * time.Millisecond, 10 * time.Millisecond
	before, statusErr := a.worker.gateway.Status(ctx)
	workers, workersErr := a.worker.pids(ctx)
	text, err := a.site.manifests()
	if err := errors.Join(statusErr, workersErr, err, a.replaceManifest("site.json", text)); err != nil {
		return 0, err
	}
	err = a.worker.gateway.Await(ctx, func(now admin.Status) error {
		if now.Pushes == before.Pushes {
			return errors.New("the certificates were not pushed")
		}
		return nil
	})
	for deadline := time.Now().Add(waitTimeout); err == nil && time.Now().Before(deadline); {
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
func reload(ctx context.Context, a side) error {
	old, err := a.worker.pids(ctx)
	if err != nil {
		return err
	}
	if err := syscall.Kill(a.worker.master, syscall.SIGHUP); err != nil {
		return fmt.Errorf("reload nginx: %w", err)
	}
	return a.worker.gateway.Await(ctx, func(admin.Status) error {
		workers, err := a.worker.pids(ctx)
		if slices.ContainsFunc(workers, func(pid int) bool { return slices.Contains(old, pid) }) {
			return errors.New("an old worker still runs")
		}
		return err
	})
}

// runStorm starts all clients at once, and adds their failures to results. Latency is measured from the start of the storm.
func storm(ctx context.Context, a side, f *findings) (served, error) {
	latencies := make([]time.Duration, stormClients)
	failures := make([]error, stormClients)
	start := time.Now()
	var clients sync.WaitGroup
	for i := range stormClients {
		clients.Go(func() {
			failures[i] = firstVisit(ctx, a.address, a.site.host(i%a.site.hosts))
			latencies[i] = time.Since(start)
		})
	}
	clients.Wait()
	if failures = slices.DeleteFunc(failures, func(err error) bool { return err == nil }); len(failures) > 0 {
		f.failed += len(failures)
		f.notes = append(f.notes, fmt.Sprintf("%d clients of the %s failed, such as: %v", len(failures), a.name, failures[0]))
	}
	return served{stormClients, figure.Percentile(latencies, 0.5), figure.Percentile(latencies, 0.99)}, ctx.Err()
}

// handshakeAndGet makes a full TLS handshake, checks that the server sent the hostname's own chain, and sends one request.
func firstVisit(ctx context.Context, address, host string) error {
	ctx, cancel := context.WithTimeout(ctx, stormTimeout)
	defer cancel()
	dialer := tls.Dialer{Config: &tls.Config{
		ServerName: host, CurvePreferences: []tls.CurveID{tls.X25519}, InsecureSkipVerify: true,
		VerifyConnection: func(state tls.ConnectionState) error {
			if len(state.PeerCertificates) != 2 {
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
	_, err = exchange(conn, bufio.NewReader(conn), host)
	return err
}
