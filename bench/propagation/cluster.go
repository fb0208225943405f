package main

import (
	"context"
	"fmt"

	"headgate/bench/cluster"
	"headgate/bench/stage"
)

const (
	// The routes are spread over these background Services.
	services, servicePeers = 200, 4
	// firstBackgroundEndpoint is an offset that keeps the lower endpoint addresses free for the probed Service.
	firstPeer = 2500
)

// probedService is the Service whose changes are timed. Its only endpoint alternates between endpointA and endpointB.
// Each backend responds with its own address, so a client can tell when a change has taken effect.
const probed = "probed"

// growingCluster is an API server to which the benchmark adds more and more routes.
type bedOfRoutes struct {
	*cluster.Cluster
	peerA, peerB string
	routes       int // current number of routes (Ingress paths)
}

// startCluster starts the API server, and creates the IngressClass and the Services, but no routes yet.
func startCluster(ctx context.Context, s *stage.Stage, binary string) (*bedOfRoutes, error) {
	c, err := cluster.Start(ctx, s, cluster.Config{Binary: binary})
	if err != nil {
		return nil, fmt.Errorf("start the cluster: %w", err)
	}
	b := &bedOfRoutes{Cluster: c, peerA: cluster.Peer(0), peerB: cluster.Peer(1)}
	err = cluster.Each(ctx, services, func(ctx context.Context, i int) error {
		var peers []string
		for p := range servicePeers {
			peers = append(peers, cluster.Peer(firstPeer+i*servicePeers+p))
		}
		return c.Service(ctx, fmt.Sprintf("s%d", i), peers...)
	})
	if err != nil {
		return nil, fmt.Errorf("make the services: %w", err)
	}
	return b, c.Service(ctx, probed, b.peerA) //nolint:wrapcheck // the error already has context
}

// growTo adds Ingresses until the cluster has at least the given number of routes. The first Ingress leads to the probed Service.
func (c *bedOfRoutes) grow(ctx context.Context, routes int) error {
	from := c.routes / cluster.PathsPerIngress
	more := (routes - c.routes + cluster.PathsPerIngress - 1) / cluster.PathsPerIngress
	c.routes += more * cluster.PathsPerIngress
	return cluster.Each(ctx, more, func(ctx context.Context, i int) error { //nolint:wrapcheck // the error already has context
		n := from + i
		service := fmt.Sprintf("s%d", n%services)
		if n == 0 {
			service = probed
		}
		return c.Create(ctx, cluster.Ingress(fmt.Sprintf("h%d", n), service, cluster.FivePaths()...))
	})
}
