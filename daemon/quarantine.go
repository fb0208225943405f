package daemon

import (
	"context"
	"sync"

	"headgate/api/vipclient"
	"headgate/component/quarantine"
	"headgate/gateway/forward"
	"headgate/gateway/luastate"
	"headgate/sync/source/kubewatch"
	"headgate/sync/source/lossguard"
	"headgate/sync/stream/forwarding"
)

// quarantineAccess returns the parts of the daemon that the quarantine of endpoints needs.
func (d *daemon) quarantineAccess() quarantine.Daemon {
	severalClusters := d.homeAccess().Clusters
	return quarantine.Daemon{
		Clusters: func() (all map[string]quarantine.Cluster, home string) {
			all = map[string]quarantine.Cluster{}
			if manager := severalClusters(); manager != nil {
				manager.EachWatch(func(name string, watch *kubewatch.Source, guard *lossguard.Guard) {
					all[name] = quarantine.Cluster{Watch: watch, LossGuard: guard}
				})
				home = manager.Home()
				delete(all, home)
			}
			if d.source.watch != nil {
				all[""] = quarantine.Cluster{Watch: d.source.watch, LossGuard: d.guard}
			}
			return all, home
		},
		StoredUpstreams: func() ([]luastate.StoredUpstream, error) {
			pointers, _ := d.stateLog.Held()
			return luastate.ReadUpstreams(pointers, d.stateLog.Body)
		},
	}
}

// storedCorrections returns reconcile.Config.Corrections. That function also corrects the stored TCP and UDP services.
func (d *daemon) storedCorrections() func(context.Context) map[string]*luastate.Object {
	// The file is read only once, because the VIP process overwrites it with each correction.
	services := sync.OnceValues(func() (*forward.Desired, error) { return forwarding.ReadStored(vipclient.PathsOf(d.config).Services) })
	return func(ctx context.Context) map[string]*luastate.Object {
		upstreams, excluded := d.quarantine.CorrectStored()
		if upstreams == nil {
			return nil
		}
		d.relay.ExcludeStoredPeers(excluded)
		if stored, err := services(); err != nil {
			d.log.Error("quarantined endpoints stay in the TCP and UDP services", "err", err)
		} else if stored != nil {
			ctx, cancel := context.WithTimeout(ctx, kernelTimeout)
			defer cancel()
			d.kernel.Set(ctx, forwarding.WithoutPeers(*stored, excluded))
		}
		return upstreams
	}
}
