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

// homeAccess returns the callbacks for the component that manages the "home" cluster. With several Kubernetes clusters, the home is
// the cluster from which headgate reads its routes. An administrator can switch it with `headgate clusters home`.
func homeAccess(inputs *buildInputs, manager *clusters.Manager, getSyncer func() *syncer) home.Daemon {
	return home.Daemon{
		Watch:             inputs.source.watch,
		Guarded:           inputs.guard, // the cluster's objects, protected against suspicious mass deletions
		Clusters:          manager,
		CurrentBaseline:   func(ctx context.Context) (home.Baseline, error) { return getSyncer().homeBaseline(ctx) },
		ProxyObjectHashes: func() (map[string]string, bool) { return getSyncer().proxyPointers() },
		PreviewAbove: func(layer layers.Layer, base *snapshot.Snapshot) *snapshot.Snapshot {
			return getSyncer().objects.PreviewAbove(layer, base)
		},
	}
}

// homeBaseline captures the currently served state, so that the routes of a new home cluster can be compared with it.
func (sy *syncer) homeBaseline(ctx context.Context) (home.Baseline, error) {
	applied, err := sy.appliedState(ctx)
	if err != nil {
		return home.Baseline{}, err
	}
	compare := func(ctx context.Context, objects *snapshot.Snapshot, reachability *reach.Table) (diffreport.Report, *compose.Result, error) {
		// Repeat the current build with the new home's objects, and with its table of how pods are reached.
		applied.Answer.Ways = reachability
		// A broken route in the new home must not fall back to the rules of the route with the same name in the old home.
		applied.Answer.Objects = objects
		return applied.Compare(ctx, objects, sy.plane.control)
	}
	return home.Baseline{Reachability: applied.Answer.Ways, Compare: compare}, nil
}

// proxyPointers returns the index of the objects that nginx serves, taken from the state log on disk. known is false until nginx has
// responded. It is also false if nginx has a newer revision than the log, which happens after the disk was full.
func (sy *syncer) proxyPointers() (pointers map[string]string, known bool) {
	loop := sy.loop.Status()
	pointers, _ = sy.plane.stateLog.Held()
	nginxResponded := loop.ProxyErr == nil && loop.Proxy.Revision > 0
	return pointers, nginxResponded && loop.Proxy.Revision <= sy.plane.stateLog.Revision()
}

// stackLayers sets up the reconcile loop's input: the home cluster's objects, with the objects of each component layered on top.
// A stored copy of the home cluster's objects can replace the live objects.
func (sy *syncer) stackLayers() {
	var base layers.Source = sy.inputs.guard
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

// Want requests the objects, and reports whether the reconcile loop can go on without waiting for them.
func (f storedCopyFetcher) Want(keys []snapshot.Key) bool {
	loaded := f.OnDemandFetcher.Want(keys)
	return loaded || f.coordinator.Stored() != nil
}

// checkClusters refuses a configuration that would remove a cluster in use, or change the home without `headgate clusters home`.
func (rl *reloader) checkClusters(next config.Config) error {
	// HandlesReload is true if the old or the new configuration lists clusters.
	if coordinator := rl.components.home; coordinator != nil && home.HandlesReload(rl.env.active.Load().config, next) {
		if err := coordinator.CheckReload(rl.file, next); err != nil {
			return err
		}
	}
	if manager := rl.components.clusters; manager != nil {
		return manager.CheckReload(rl.file, next)
	}
	return nil
}

// configAfterReload returns file with those settings of next that a reload can change.
// That includes a new kubeconfig if checkClusters is responsible for it and has accepted it.
func configAfterReload(file, next config.Config) config.Config {
	if home.HandlesReload(file, next) {
		file.Kubeconfig = next.Kubeconfig
	}
	return file.Reloaded(next)
}
