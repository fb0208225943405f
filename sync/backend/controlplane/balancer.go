// Package controlplane turns the key vip.controlPlane into TCP services for the kernel, and keeps their endpoints current with health
// checks. The VIP process runs it, so it works without the daemon, nginx and the cluster. See docs/design/0064-control-plane.md.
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

// A silent node is left after at most fall × (interval + timeout) = 2.6 s, and one that announces its shutdown after fall × interval.
const (
	interval = 500 * time.Millisecond
	timeout  = 800 * time.Millisecond
	fall     = 2
	rise     = 3
)

// slowTimeout is how long a check waits for a server that is down but accepts connections. A late response still counts as a failure.
// But if all servers are slow, for example because etcd is, the response shows which of them is shutting down.
const slowTimeout = 2 * time.Second

var errSlow = errors.New("it takes more than " + timeout.String() + " to respond")

// Balancer chooses the control-plane nodes that get new connections. It is safe for concurrent use.
type Balancer struct {
	vip       netip.Addr
	apiPort   uint16
	endpoints []netip.AddrPort
	checker   *healthcheck.Checker
	changed   chan struct{} // capacity 1: an endpoint has begun or ceased to accept connections, or to be alive

	mu          sync.Mutex // guards the rest
	results     map[netip.AddrPort]result
	credentials *credentials // nil: none
}

// New returns a Balancer for a valid configuration. All endpoints count as healthy until Run has checked them.
func New(c config.ControlPlane, log *slog.Logger) *Balancer {
	b := &Balancer{
		vip: c.VIP(), apiPort: uint16(c.Port), endpoints: c.Endpoints(),
		changed: make(chan struct{}, 1), results: map[netip.AddrPort]result{},
	}
	b.checker = healthcheck.New(healthcheck.Config{Probe: b.probe, Logger: log})
	check := &compose.Check{
		Upstream: config.ControlPlaneVIP,
		Check:    model.HealthCheck{Protocol: model.ProtocolTCP, Interval: interval, Timeout: timeout, Fall: fall, Rise: rise},
	}
	for _, endpoint := range b.endpoints {
		check.Peers = append(check.Peers, model.Peer{Address: endpoint})
	}
	b.checker.Want(sorted.Of(check))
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

// AddTo returns a copy of d with the services of the control plane. They replace everything that d has on the VIP, so that no object
// of the cluster can use that address, even if the daemon has an older configuration.
func (b *Balancer) AddTo(d forward.Desired) forward.Desired {
	services := make(map[forward.Key]*forward.Service, len(d.Services)+1)
	maps.Copy(services, d.Services)
	maps.DeleteFunc(services, func(key forward.Key, _ *forward.Service) bool { return key.Address.Addr() == b.vip })
	for _, endpoint := range b.endpoints {
		key := forward.Key{Address: netip.AddrPortFrom(b.vip, endpoint.Port()), Transport: model.TCP}
		if services[key] == nil {
			services[key] = &forward.Service{Key: key, Peers: b.peers(endpoint.Port())}
		}
	}
	d.Services = services
	return d
}

// peers returns the healthy endpoints of a port. If there is none, an unready server is better than none at all: kubeadm talks to the
// first API server while it starts, and an administrator must reach one to repair the cluster. Servers that are only slow, or
// are recovering, are preferred to those that say that they are not ready.
func (b *Balancer) peers(port uint16) []forward.Peer {
	var healthy, alive, listening, all []forward.Peer
	for _, endpoint := range b.endpoints {
		if endpoint.Port() != port {
			continue
		}
		peer := forward.Peer{Address: endpoint, Weight: 1}
		all = append(all, peer)
		switch last := b.lastResult(endpoint); {
		case !b.isDown(endpoint):
			healthy = append(healthy, peer)
		case last.alive():
			alive = append(alive, peer)
		case last.connected:
			listening = append(listening, peer)
		}
	}
	switch {
	case len(healthy) > 0:
		return healthy
	case len(alive) > 0:
		return alive
	case len(listening) > 0:
		return listening
	}
	return all
}

func (b *Balancer) isDown(endpoint netip.AddrPort) bool {
	return slices.ContainsFunc(b.checker.Verdicts(), func(v snapshot.Verdict) bool { return v.Address == endpoint })
}

func (b *Balancer) lastResult(endpoint netip.AddrPort) result {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.results[endpoint]
}

// Unreachable reports that no node responds to this host at all, not even with a refusal. Another host may have a working path.
func (b *Balancer) Unreachable() bool {
	return !slices.ContainsFunc(b.endpoints, func(endpoint netip.AddrPort) bool {
		last := b.lastResult(endpoint)
		return !b.isDown(endpoint) || last.connected || errors.Is(last.err, syscall.ECONNREFUSED)
	})
}

// Status describes all endpoints, sorted by address.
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

// probe is the Probe of the checker.
func (b *Balancer) probe(ctx context.Context, endpoint netip.AddrPort) error {
	limit := timeout
	if b.isDown(endpoint) && b.lastResult(endpoint).connected {
		limit = slowTimeout
	}
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	start := time.Now()
	r := b.check(ctx, endpoint)
	if r.err == nil && time.Since(start) > timeout {
		r.err = errSlow
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	if last := b.results[endpoint]; last.connected != r.connected || last.alive() != r.alive() {
		wakeup.Send(b.changed)
	}
	b.results[endpoint] = r
	return r.err
}
