package daemon

import (
	"context"
	"fmt"
	"slices"

	"headgate/api/admin"
	"headgate/api/vipclient"
	"headgate/config"
	"headgate/gateway/ipam"
	"headgate/gateway/snapshot"
	"headgate/gateway/translate/services"
	"headgate/sync/assemble"
	"headgate/sync/source/lastgood"
)

const poolsKey = "loadBalancer.pools"

// checkPools refuses a configuration that has lost its pools while Services have addresses, as with an older file or template. An
// empty list says that this is meant.
func checkPools(file string, c config.Config, leases func() []ipam.Lease) error {
	if c.LoadBalancer.Enabled() || c.LoadBalancer.Pools != nil {
		return nil
	}
	for _, l := range leases() {
		if l.Owner.Kind == services.Kind && len(l.Served) > 0 {
			return &config.FieldError{Place: file, Key: poolsKey, Message: fmt.Sprintf("there is no pool any more, but %s is served at %s: "+
				"write the pools again, or loadBalancer: {pools: []} to stop serving all Services of type LoadBalancer", l.Owner, l.Served[0].Address)}
		}
	}
	return nil
}

// leases returns the addresses that the last build has assigned. That build may have run before a restart.
func (sy *syncer) leases() []ipam.Lease {
	if r := sy.loop.Status().Result; r != nil {
		return r.Leases
	}
	return storedLeases(sy.env.paths)
}

func storedLeases(paths assemble.Paths) []ipam.Lease {
	kept, _ := lastgood.Read(paths.LastGood) // lastgood.Keeper reports a damaged file
	return kept.Leases
}

// restartsForPools adds what a reload cannot do for pools: start watching Namespaces.
func (rl *reloader) restartsForPools(next config.Config, r *admin.Reconfiguration) {
	if next.Kubeconfig != "" && slices.Contains(next.Features(), snapshot.NamespaceLabels) &&
		!slices.Contains(rl.env.config.Features(), snapshot.NamespaceLabels) {
		r.Restart = append(r.Restart, poolsKey)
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
		return append(waiting, poolsKey)
	}
	return nil
}
