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

// leases returns the IP addresses that are allocated to Services and Gateways. They come from the latest result of the reconcile
// loop, or from disk if the loop has not finished its first build.
func (sy *syncer) leases() []ipam.Lease {
	if r := sy.loop.Status().Result; r != nil {
		return r.Leases
	}
	return acceptedconfig.StoredLeases(sy.env.paths)
}

// addRestartForPools notes in a reload's report that the daemon must be restarted if an address pool begins to select namespaces by label.
// Such a pool needs a watch of the Namespaces, which the daemon only starts at startup. rl.env.config is the configuration from that time,
// and next is the new one.
func (rl *reloader) addRestartForPools(next config.Config, report *admin.Reconfiguration) {
	needsNamespaces := next.Kubeconfig != "" && slices.Contains(next.Features(), snapshot.NamespaceLabels)
	watchesNamespaces := slices.Contains(rl.env.config.Features(), snapshot.NamespaceLabels)
	if needsNamespaces && !watchesNamespaces {
		report.Restart = append(report.Restart, acceptedconfig.PoolsKey)
	}
}

// enablePoolsInVIPProcess handles a reload that adds the first address pool. If the process for virtual IPs (VIPs) was started without
// any addresses, it only manages IP routes, so it is told to reinitialize itself.
// pendingKeys lists the settings that need a restart of that process. The result lists the settings that still need one afterwards.
func enablePoolsInVIPProcess(ctx context.Context, c config.Config, pendingKeys []string) []string {
	if !c.LoadBalancer.Enabled() {
		return pendingKeys
	}
	ctx, cancel := context.WithTimeout(ctx, statsTimeout) // so that a hanging VIP process cannot block the caller
	defer cancel()
	// There is nothing to do if the process already manages addresses.
	if status, err := vipclient.FetchStatus(ctx, vipclient.PathsOf(c)); err == nil && !status.RoutesOnly {
		return pendingKeys
	}
	if _, err := vipclient.Command(ctx, vipclient.PathsOf(c), "start-over", vipclient.Order{}); err != nil {
		return append(pendingKeys, acceptedconfig.PoolsKey)
	}
	return nil // The process has reread all of its settings.
}
