package daemon

import (
	"context"

	"headgate/api/diffreport"
	"headgate/component/clusters"
	"headgate/component/clusters/home"
	"headgate/config"
	"headgate/gateway/compose"
	"headgate/gateway/reach"
	"headgate/gateway/snapshot"
	"headgate/sync/reconcile"
	"headgate/sync/source/layers"
)

func homeDependencies(inputs *buildInputs, manager *clusters.Manager, getSyncer func() *syncer) home.Daemon {
	return home.Daemon{
		Watch:             inputs.source.watcher,
		GuardedSource:     inputs.lossGuard,
		Clusters:          manager,
		CurrentBaseline:   func(ctx context.Context) (home.Baseline, error) { return getSyncer().homeBaseline(ctx) },
		ProxyObjectHashes: func() (map[string]string, bool) { return getSyncer().proxyObjectHashes() },
		PreviewAbove: func(layer layers.Layer, base *snapshot.Snapshot) *snapshot.Snapshot {
			return getSyncer().objects.PreviewAbove(layer, base)
		},
	}
}

func (sy *syncer) homeBaseline(ctx context.Context) (home.Baseline, error) {
	applied, err := sy.appliedState(ctx)
	if err != nil {
		return home.Baseline{}, err
	}
	compare := func(ctx context.Context, objects *snapshot.Snapshot, reachability *reach.Table) (diffreport.Report, *compose.Result, error) {
		// applied.Summary holds the inputs of the current build, and Compare repeats that build with the new home's objects. Two of the inputs
		// still describe the old home, and must be replaced. The first is the table of how pods are reached.
		applied.Summary.PodReachability = reachability
		// The second is the objects that provide the last good version of a broken route. If they stayed, a broken route in the new home would
		// fall back to the route with the same name in the old home.
		applied.Summary.Objects = objects
		return applied.Compare(ctx, objects, sy.plane.control)
	}
	return home.Baseline{Reachability: applied.Summary.PodReachability, Compare: compare}, nil
}

// proxyObjectHashes returns the content hash of each configuration object in nginx, by the object's name. known is false until nginx has
// responded. It is also false if nginx has a newer revision than the state log, which happens after the disk was full.
func (sy *syncer) proxyObjectHashes() (hashesByName map[string]string, known bool) {
	loopStatus := sy.loop.Status()
	hashesByName, _ = sy.plane.stateLog.PointersAndSizes()
	nginxResponded := loopStatus.ProxyErr == nil && loopStatus.Proxy.Revision > 0
	return hashesByName, nginxResponded && loopStatus.Proxy.Revision <= sy.plane.stateLog.Revision()
}

func (sy *syncer) stackLayers() {
	var base layers.Source = sy.inputs.lossGuard
	if coordinator := sy.components.home; coordinator != nil {
		base = coordinator.Source()
		sy.inputs.source.secrets = storedCopyFetcher{sy.inputs.source.secrets, coordinator}
		sy.inputs.source.configMaps = storedCopyFetcher{sy.inputs.source.configMaps, coordinator}
	}
	sy.objects = layers.NewStack(base, sy.components.all.Layers()...)
}

// storedCopyFetcher wraps the watcher of referenced Secrets or ConfigMaps. While the stored copy of the home cluster is in use, it reports
// them as loaded, so that the reconcile loop does not wait for the API server.
type storedCopyFetcher struct {
	reconcile.OnDemandFetcher
	coordinator *home.Coordinator
}

func (f storedCopyFetcher) Want(keys []snapshot.Key) bool {
	loaded := f.OnDemandFetcher.Want(keys)
	return loaded || f.coordinator.Stored() != nil
}

func (rl *reloader) checkClusters(file string, next config.Config) error {
	if coordinator := rl.components.home; coordinator != nil && home.HandlesReload(rl.env.active.Load().config, next) {
		if err := coordinator.CheckReload(file, next); err != nil {
			return err
		}
	}
	if manager := rl.components.clusters; manager != nil {
		return manager.CheckReload(file, next)
	}
	return nil
}

// A new kubeconfig normally needs a restart. But if either configuration lists clusters, checkClusters has already approved the new
// kubeconfig, and the reload applies it.
func configAfterReload(current, next config.Config) config.Config {
	if home.HandlesReload(current, next) {
		current.Kubeconfig = next.Kubeconfig
	}
	return current.Reloaded(next)
}
