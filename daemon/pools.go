package daemon

import (
	"context"
	"slices"

	"headgate/api/admin"
	"headgate/api/vipclient"
	"headgate/config"
	"headgate/gateway/ipam"
	"headgate/gateway/snapshot"
	"headgate/ops/acceptedconfig"
)

// leases returns the addresses that the last build has assigned. That build may have run before a restart.
func (sy *syncer) leases() []ipam.Lease {
	if r := sy.loop.Status().Result; r != nil {
		return r.Leases
	}
	return acceptedconfig.StoredLeases(sy.env.paths)
}

// restartsForPools adds what a reload cannot do for pools: start watching Namespaces.
func (rl *reloader) restartsForPools(next config.Config, r *admin.Reconfiguration) {
	if next.Kubeconfig != "" && slices.Contains(next.Features(), snapshot.NamespaceLabels) &&
		!slices.Contains(rl.env.config.Features(), snapshot.NamespaceLabels) {
		r.Restart = append(r.Restart, acceptedconfig.PoolsKey)
	}
}

// sharePools has a VIP process that keeps only routes start over for the first pool. It returns the keys that still wait for a
// restart of that process.
func sharePools(ctx context.Context, c config.Config, waiting []string) []string {
	if !c.LoadBalancer.Enabled() {
		return waiting
	}
	ctx, cancel := context.WithTimeout(ctx, statsTimeout)
	defer cancel()
	if status, err := vipclient.Ask(ctx, vipclient.PathsOf(c)); err == nil && !status.RoutesOnly {
		return waiting
	}
	if _, err := vipclient.Command(ctx, vipclient.PathsOf(c), "start-over", vipclient.Order{}); err != nil {
		return append(waiting, acceptedconfig.PoolsKey)
	}
	return nil
}
