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

// homeAccess returns the parts of the daemon that a change of the home cluster needs.
func homeAccess(inputs *buildInputs, manager *clusters.Manager, getSyncer func() *syncer) home.Daemon {
	return home.Daemon{
		Watch:    inputs.source.watch,
		Guarded:  inputs.guard,
		Clusters: manager,
		Applied:  func(ctx context.Context) (home.Baseline, error) { return getSyncer().homeBaseline(ctx) },
		Pointers: func() (map[string]string, bool) { return getSyncer().proxyPointers() },
		PreviewAbove: func(layer layers.Layer, base *snapshot.Snapshot) *snapshot.Snapshot {
			return getSyncer().objects.PreviewAbove(layer, base)
		},
	}
}

// homeBaseline captures the applied state, so that the home component can compare another cluster with it.
func (sy *syncer) homeBaseline(ctx context.Context) (home.Baseline, error) {
	moment, err := sy.applied(ctx)
	if err != nil {
		return home.Baseline{}, err
	}
	compare := func(ctx context.Context, objects *snapshot.Snapshot, ways *reach.Table) (diffreport.Report, *compose.Result, error) {
		moment.Answer.Ways = ways
		// A broken route in the new home must not fall back to the rules of the route with the same name in the old home.
		moment.Answer.Objects = objects
		return moment.Compare(ctx, objects, sy.plane.control)
	}
	return home.Baseline{Ways: moment.Answer.Ways, Compare: compare}, nil
}

// proxyPointers returns the objects in the state log. known is false until the proxy has answered, and if the proxy is ahead of the log,
// as it is after a time with a full disk.
func (sy *syncer) proxyPointers() (pointers map[string]string, known bool) {
	loop := sy.loop.Status()
	pointers, _ = sy.plane.stateLog.Held()
	return pointers, loop.ProxyErr == nil && loop.Proxy.Revision > 0 && loop.Proxy.Revision <= sy.plane.stateLog.Revision()
}

// stackLayers builds what the loop reads. If the home is a cluster, its stored copy can stand in for it.
func (sy *syncer) stackLayers() {
	var base layers.Source = sy.inputs.guard
	if keeper := sy.components.home; keeper != nil {
		base = keeper.Source()
		sy.inputs.source.secrets = namedOrStored{sy.inputs.source.secrets, keeper}
		sy.inputs.source.configMaps = namedOrStored{sy.inputs.source.configMaps, keeper}
	}
	sy.objects = layers.NewStack(base, sy.components.all.Layers()...)
}

// namedOrStored keeps the loop from waiting for Secrets and ConfigMaps while the stored copy of the home provides them.
type namedOrStored struct {
	reconcile.Named
	keeper *home.Keeper
}

func (n namedOrStored) Want(keys []snapshot.Key) bool {
	return n.Named.Want(keys) || n.keeper.Stored() != nil
}

// checkClusters refuses a configuration that would remove a cluster in use, or change the home without `headgate clusters home`.
func (rl *reloader) checkClusters(next config.Config) error {
	if keeper := rl.components.home; keeper != nil && home.Decides(rl.env.inForce.Load().config, next) {
		if err := keeper.CheckReload(rl.file, next); err != nil {
			return err
		}
	}
	if manager := rl.components.clusters; manager != nil {
		return manager.CheckReload(rl.file, next)
	}
	return nil
}

// reloaded is file.Reloaded(next). It also takes over a kubeconfig that checkClusters has accepted.
func reloaded(file, next config.Config) config.Config {
	if home.Decides(file, next) {
		file.Kubeconfig = next.Kubeconfig
	}
	return file.Reloaded(next)
}
