// Package controlplane load-balances the Kubernetes API servers behind a virtual IP address (VIP), as configured by vip.controlPlane.
// It health-checks the control-plane nodes, and describes the TCP services that the kernel should forward to them.
// It runs in headgate's VIP process, so it needs neither the daemon, nor nginx, nor a working cluster. See
// docs/design/vip.md.
package controlplane

import (
	"context"
	"errors"
	"log/slog"
	"maps"
	"net/netip"
	"slices"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sync/errgroup"

	"headgate/api/vipclient"
	"headgate/config"
	"headgate/gateway/compose"
	"headgate/gateway/forward"
	"headgate/gateway/model"
	"headgate/gateway/snapshot"
	"headgate/internal/sorted"
	"headgate/internal/wakeup"
	"headgate/sync/backend/healthcheck"
)

// Timing of the health checks. An unresponsive node is removed after at most fall × (interval + timeout) = 2.6 s. A node whose /readyz
// announces a shutdown fails each check at once, so it is removed after fall × interval = 1 s.
const (
	interval = 500 * time.Millisecond
	timeout  = 800 * time.Millisecond
	fall     = 2 // consecutive failures that mark an endpoint as down
	rise     = 3 // consecutive successes that mark it as healthy again
)

// slowTimeout is how long a check waits for a server that is marked as down but accepts connections. The longer wait tells a slow server
// from one that is not ready. A response that misses the normal timeout still counts as a failed check.
//
// The difference matters if all servers are marked as down, because some of them must still get the traffic.
const slowTimeout = 2 * time.Second

var errSlow = errors.New("it takes more than " + timeout.String() + " to respond")

// Balancer chooses the control-plane nodes that get new connections. It is safe for concurrent use.
type Balancer struct {
	vip       netip.Addr
	apiPort   uint16
	endpoints []netip.AddrPort // each node, with apiPort and with every other port that is balanced
	checker   *healthcheck.Checker
	changed   chan struct{} // signals that selectPeers may now choose other endpoints; capacity 1

	mu          sync.Mutex // guards the fields below
	results     map[netip.AddrPort]checkResult
	hasPassed   map[netip.AddrPort]bool // at any time since the start
	credentials *credentials            // nil if the checks are anonymous
}

// New returns a Balancer for a valid configuration. All endpoints are used until one has passed a check.
func New(c config.ControlPlane, log *slog.Logger) *Balancer {
	b := &Balancer{
		vip: c.VIP(), apiPort: uint16(c.Port), endpoints: c.Endpoints(),
		changed: make(chan struct{}, 1), results: map[netip.AddrPort]checkResult{}, hasPassed: map[netip.AddrPort]bool{},
	}
	b.checker = healthcheck.New(healthcheck.Config{Probe: b.probe, Logger: log})
	check := &compose.Check{
		Upstream: config.ControlPlaneVIP, // only serves as the name of the check
		Check:    model.HealthCheck{Protocol: model.ProtocolTCP, Interval: interval, Timeout: timeout, Fall: fall, Rise: rise},
	}
	for _, endpoint := range b.endpoints {
		check.Peers = append(check.Peers, model.Peer{Address: endpoint})
	}
	b.checker.SetChecks(sorted.Of(check))
	return b
}

// Run checks the endpoints until ctx ends. It calls apply whenever AddTo may have a new result.
func (b *Balancer) Run(ctx context.Context, apply func(context.Context)) error {
	var checks errgroup.Group
	checks.Go(func() error { return b.checker.Run(ctx) })
	for {
		select {
		case <-ctx.Done():
			return checks.Wait()
		case <-b.checker.Changed():
		case <-b.changed:
		}
		apply(ctx)
	}
}

// AddTo returns a copy of desired, the services that the kernel should forward, with the control plane's services added. It removes all
// other services on the VIP, so that no Kubernetes object can use that address, even if the daemon runs with an older configuration.
func (b *Balancer) AddTo(desired forward.Desired) forward.Desired {
	services := make(map[forward.Key]*forward.Service, len(desired.Services)+1)
	maps.Copy(services, desired.Services)
	maps.DeleteFunc(services, func(key forward.Key, _ *forward.Service) bool { return key.Address.Addr() == b.vip })
	for _, endpoint := range b.endpoints {
		key := forward.Key{Address: netip.AddrPortFrom(b.vip, endpoint.Port()), Transport: model.TCP}
		if services[key] == nil {
			services[key] = &forward.Service{Key: key, Peers: b.selectPeers(endpoint.Port())}
		}
	}
	desired.Services = services
	return desired
}

// selectPeers falls back to unready endpoints, because an unready server is better than none: kubeadm talks to the first API server while
// it starts, and an administrator needs one to repair the cluster.
func (b *Balancer) selectPeers(port uint16) []forward.Peer {
	var healthy, unproven, slowOrRecovering, connectedButUnready, all []forward.Peer
	for _, endpoint := range b.endpoints {
		if endpoint.Port() != port {
			continue
		}
		peer := forward.Peer{Address: endpoint, Weight: 1}
		all = append(all, peer)
		last := b.lastResult(endpoint)
		switch {
		case !b.isDown(endpoint) && b.hasEverPassed(endpoint):
			healthy = append(healthy, peer)
		case !b.isDown(endpoint): // The node may not exist yet.
			unproven = append(unproven, peer)
		case last.succeededOrWasLate():
			slowOrRecovering = append(slowOrRecovering, peer)
		case last.connected:
			connectedButUnready = append(connectedButUnready, peer)
		}
	}
	switch {
	case len(healthy) > 0:
		return healthy
	case len(unproven) > 0:
		return unproven
	case len(slowOrRecovering) > 0:
		return slowOrRecovering
	case len(connectedButUnready) > 0:
		return connectedButUnready
	}
	return all
}

func (b *Balancer) isDown(endpoint netip.AddrPort) bool {
	return slices.ContainsFunc(b.checker.Verdicts(), func(v snapshot.Verdict) bool { return v.Address == endpoint })
}

func (b *Balancer) hasEverPassed(endpoint netip.AddrPort) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.hasPassed[endpoint]
}

func (b *Balancer) lastResult(endpoint netip.AddrPort) checkResult {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.results[endpoint]
}

// Unreachable reports whether this host gets no reply from any node, not even "connection refused". In that case, another edge host
// may have a working network path.
func (b *Balancer) Unreachable() bool {
	for _, endpoint := range b.endpoints {
		last := b.lastResult(endpoint)
		replied := last.connected || errors.Is(last.err, syscall.ECONNREFUSED)
		if replied || !b.isDown(endpoint) {
			return false
		}
	}
	return true
}

func (b *Balancer) Status() (list []vipclient.ControlPlaneEndpoint) {
	for _, endpoint := range b.endpoints {
		last := b.lastResult(endpoint)
		status := vipclient.ControlPlaneEndpoint{Address: endpoint, Down: b.isDown(endpoint), Detail: last.String()}
		if status.Down && last.err == nil {
			status.Detail = "it is recovering"
		}
		list = append(list, status)
	}
	return list
}

func (b *Balancer) probe(ctx context.Context, endpoint netip.AddrPort) error {
	limit := timeout
	if b.isDown(endpoint) && b.lastResult(endpoint).connected {
		limit = slowTimeout
	}
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	start := time.Now()
	result := b.check(ctx, endpoint)
	if result.err == nil && time.Since(start) > timeout {
		result.err = errSlow
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	// The checker signals only changes between healthy and down. Signal the finer changes that selectPeers depends on.
	previous := b.results[endpoint]
	isFirstPass := result.err == nil && !b.hasPassed[endpoint]
	if isFirstPass {
		b.hasPassed[endpoint] = true
	}
	if isFirstPass || previous.connected != result.connected || previous.succeededOrWasLate() != result.succeededOrWasLate() {
		wakeup.Send(b.changed)
	}
	b.results[endpoint] = result
	return result.err
}
