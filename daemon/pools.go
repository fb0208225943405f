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

func (sy *syncer) leases() []ipam.Lease {
	if r := sy.loop.Status().Result; r != nil {
		return r.Leases
	}
	return acceptedconfig.StoredLeases(sy.env.paths)
}

// A pool that selects namespaces by label needs a watch of the Namespaces, which the daemon only starts at startup.
func (rl *reloader) addRestartForPools(next config.Config, report *admin.Reconfiguration) {
	needsNamespaces := next.Kubeconfig != "" && slices.Contains(next.Features(), snapshot.NamespaceLabels)
	watchesNamespaces := slices.Contains(rl.env.config.Features(), snapshot.NamespaceLabels)
	if needsNamespaces && !watchesNamespaces {
		report.Restart = append(report.Restart, acceptedconfig.PoolsKey)
	}
}

// A VIP process that was started without addresses only manages IP routes, so the first pool makes it reinitialize itself. The result lists
// those of pendingKeys that still need a restart.
func enablePoolsInVIPProcess(ctx context.Context, c config.Config, pendingKeys []string) []string {
	if !c.LoadBalancer.HasPools() {
		return pendingKeys
	}
	ctx, cancel := context.WithTimeout(ctx, statsTimeout)
	defer cancel()
	if status, err := vipclient.FetchStatus(ctx, vipclient.PathsOf(c)); err == nil && status.ManagesVIPs() {
		return pendingKeys
	}
	if _, err := vipclient.Command(ctx, vipclient.PathsOf(c), "start-over", vipclient.Order{}); err != nil {
		return append(pendingKeys, acceptedconfig.PoolsKey)
	}
	return nil // The process has reread all of its settings.
}
