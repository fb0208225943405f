package daemon

import (
	"context"
	"sync"

	"headgate/api/vipclient"
	"headgate/component/clusters"
	"headgate/component/quarantine"
	"headgate/gateway/forward"
	"headgate/gateway/luastate"
	"headgate/sync/nginx/statelog"
	"headgate/sync/source/kubewatch"
	"headgate/sync/source/lossguard"
	"headgate/sync/stream/forwarding"
)

// quarantineAccess returns the callbacks for the quarantine component, which stops traffic to endpoints that may be outdated, because
// their cluster can no longer be watched. Their IP addresses may belong to other pods by now.
// manager watches the additional clusters. It is nil in a temporary gateway that a CLI command has started.
func quarantineAccess(inputs *buildInputs, stateLog *statelog.Log, manager *clusters.Manager) quarantine.Daemon {
	return quarantine.Daemon{
		Clusters: func() (all map[string]quarantine.Cluster, home string) {
			all = map[string]quarantine.Cluster{}
			if manager != nil {
				manager.EachWatch(func(name string, watch *kubewatch.Source, guard *lossguard.Guard) {
					all[name] = quarantine.Cluster{Watch: watch, LossGuard: guard}
				})
				home = manager.Home()
				// The primary ("home") cluster is listed under the name "" instead.
				delete(all, home)
			}
			if inputs.source.watcher != nil {
				all[""] = quarantine.Cluster{Watch: inputs.source.watcher, LossGuard: inputs.lossGuard}
			}
			return all, home
		},
		StoredUpstreams: func() ([]luastate.StoredUpstream, error) {
			pointers, _ := stateLog.PointersAndSizes() // the names and content hashes of the objects that nginx has stored on disk
			return luastate.ReadUpstreams(pointers, stateLog.Body)
		},
	}
}

// storedCorrections returns a hook for the reconcile loop. The loop calls it while the daemon cannot build a new state, and nginx still
// serves the state that was stored on disk, for example after a restart during an outage of the cluster. The hook returns the stored
// upstreams without quarantined endpoints. It also removes those endpoints from the stored TCP and UDP services.
func (dp *dataPlane) storedCorrections(guard *quarantine.Guard) func(context.Context) map[string]*luastate.Object {
	// The file is read only once, because the VIP process overwrites it with each correction.
	services := sync.OnceValues(func() (*forward.Desired, error) {
		return forwarding.ReadStored(vipclient.PathsOf(dp.env.config).Services)
	})
	return func(ctx context.Context) map[string]*luastate.Object {
		upstreams, excluded := guard.CorrectStored()
		if upstreams == nil { // Nothing was ever quarantined.
			return nil
		}
		// The stream process (relay) serves some of the services, and the kernel forwards the others.
		dp.relay.ExcludeStoredPeers(excluded)
		if stored, err := services(); err != nil {
			dp.env.log.Error("quarantined endpoints stay in the TCP and UDP services", "err", err)
		} else if stored != nil {
			ctx, cancel := context.WithTimeout(ctx, kernelTimeout)
			defer cancel()
			dp.kernel.Set(ctx, forwarding.WithoutPeers(*stored, excluded))
		}
		return upstreams
	}
}
