package quarantine

import (
	"context"
	"time"

	"golang.org/x/sync/errgroup"

	"headgate/sync/backend/nodeprobe"
)

const (
	// probePause lies between two rounds. The timeout leaves room for one retransmitted SYN.
	probePause   = 4 * time.Second
	probeTimeout = 1500 * time.Millisecond
	// These two bound the load on a large site.
	probeSpacing      = time.Millisecond
	maxParallelProbes = 512
)

// probeWhileUnconfirmed already probes during an ordinary outage, because the old pods of a rebuilt cluster go silent long before its
// new API server starts.
func (g *Guard) probeWhileUnconfirmed(ctx context.Context) error {
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-g.doubts:
		}
		g.probeAll(ctx, g.served().probeTargets(g.unconfirmedClusters()))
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
				g.tracker.noteAccepted(time.Now(), e)
			} else if conclusive {
				g.tracker.noteFailure(time.Now(), e)
			}
			return nil
		})
	}
}
