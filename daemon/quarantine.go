package daemon

import (
	"context"

	"headgate/component/clusters"
	"headgate/component/quarantine"
	"headgate/gateway/luastate"
	"headgate/sync/nginx/statelog"
	"headgate/sync/source/kubewatch"
	"headgate/sync/source/lossguard"
	"headgate/sync/stream/forwarding"
)

// manager is nil in a temporary gateway.
func quarantineAccess(inputs *buildInputs, stateLog *statelog.Log, manager *clusters.Manager) quarantine.Daemon {
	return quarantine.Daemon{
		Clusters: func() (all map[string]quarantine.Cluster, home string) {
			all = map[string]quarantine.Cluster{}
			if manager != nil {
				manager.EachWatch(func(name string, watch *kubewatch.Source, guard *lossguard.Guard) {
					all[name] = quarantine.Cluster{Watch: watch, LossGuard: guard}
				})
				home = manager.Home()
				// The primary ("home") cluster must appear under the name "", so remove it here. It is added below.
				delete(all, home)
			}
			if inputs.source.watcher != nil {
				all[""] = quarantine.Cluster{Watch: inputs.source.watcher, LossGuard: inputs.lossGuard}
			}
			return all, home
		},
		StoredUpstreams: func() ([]luastate.StoredUpstream, error) {
			pointers, _ := stateLog.PointersAndSizes()
			return luastate.ReadUpstreams(pointers, stateLog.Body)
		},
	}
}

// storedCorrections returns a hook for the reconcile loop. The loop calls it while the daemon cannot build a new state, and nginx still
// serves the state that was stored on disk, for example after a restart during an outage of the cluster.
func (dp *dataPlane) storedCorrections(guard *quarantine.Guard) func(context.Context) map[string]*luastate.Object {
	return func(ctx context.Context) map[string]*luastate.Object {
		upstreams, excluded := guard.CorrectStored()
		if upstreams == nil { // Nothing was ever quarantined.
			return nil
		}
		dp.relay.ExcludeStoredPeers(excluded)
		if stored, err := dp.storedServices(); err != nil {
			dp.env.log.Error("quarantined endpoints stay in the TCP and UDP services", "err", err)
		} else if stored != nil {
			ctx, cancel := context.WithTimeout(ctx, kernelTimeout)
			defer cancel()
			dp.kernel.Set(ctx, forwarding.WithoutPeers(*stored, excluded))
		}
		return upstreams
	}
}
