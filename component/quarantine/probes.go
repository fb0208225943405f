package quarantine

import (
	"context"
	"time"

	"golang.org/x/sync/errgroup"

	"headgate/sync/backend/nodeprobe"
)

const (
	// probePause is the pause between two rounds of probes.
	probePause = 4 * time.Second
	// probeTimeout leaves room for one retransmitted SYN.
	probeTimeout = 1500 * time.Millisecond
	// probeSpacing is the time between the starts of two probes. Together with maxParallelProbes, it limits the load if there are many
	// endpoints.
	probeSpacing      = time.Millisecond
	maxParallelProbes = 512
)

// probeWhileUnconfirmed opens TCP connections to the last known endpoints of each cluster that cannot be read, and whose endpoints are
// therefore unconfirmed. g.probeNeeded is signalled repeatedly while there is such a cluster, and each signal starts a round.
//
// The results matter if the cluster turns out to have been rebuilt. The endpoints that were down for a while are then quarantined: they get
// no more traffic, because other pods may have got their addresses. The probes must start during any outage, because the old pods disappear
// long before the new API server reveals the rebuild.
func (g *Guard) probeWhileUnconfirmed(ctx context.Context) error {
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-g.probeNeeded:
		}
		// currentView returns the upstreams that the proxy serves, and probeTargets picks their endpoints in the given clusters.
		g.probeAll(ctx, g.currentView().probeTargets(g.unconfirmedClusters()))
		select {
		case <-ctx.Done():
		case <-time.After(probePause):
		}
	}
}

func (g *Guard) probeAll(ctx context.Context, targets []Endpoint) {
	var probes errgroup.Group
	probes.SetLimit(maxParallelProbes)
	defer func() { _ = probes.Wait() }() // no probe returns an error
	spacing := time.NewTicker(probeSpacing)
	defer spacing.Stop()
	for _, e := range targets {
		select {
		case <-ctx.Done():
			return
		case <-spacing.C:
		}
		probes.Go(func() error {
			accepted, conclusive := nodeprobe.Accepts(ctx, e.Address, probeTimeout)
			g.mu.Lock()
			defer g.mu.Unlock()
			if accepted {
				g.tracker.noteConnected(time.Now(), e)
			} else if conclusive { // an inconclusive probe says nothing about the endpoint
				g.tracker.noteFailure(time.Now(), e)
			}
			return nil
		})
	}
}
