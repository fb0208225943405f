package daemon

import (
	"context"

	"headgate/api/diffreport"
	"headgate/component"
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
func (d *daemon) homeAccess() home.Daemon {
	return home.Daemon{
		Watch:    d.source.watch,
		Guarded:  d.guard,
		Applied:  d.homeBaseline,
		Pointers: d.proxyPointers,
		Clusters: func() *clusters.Manager {
			manager, _ := component.Find[*clusters.Manager](d.components) // every daemon that reads a cluster has one
			return manager
		},
		PreviewAbove: func(layer layers.Layer, base *snapshot.Snapshot) *snapshot.Snapshot {
			return d.objects.PreviewAbove(layer, base)
		},
	}
}

// homeBaseline captures the applied state, so that the home component can compare another cluster with it.
func (d *daemon) homeBaseline(ctx context.Context) (home.Baseline, error) {
	moment, err := d.applied(ctx)
	if err != nil {
		return home.Baseline{}, err
	}
	compare := func(ctx context.Context, objects *snapshot.Snapshot, ways *reach.Table) (diffreport.Report, *compose.Result, error) {
		moment.Answer.Ways = ways
		// A broken route in the new home must not fall back to the rules of the route with the same name in the old home.
		moment.Answer.Objects = objects
		return moment.Compare(ctx, objects, d.control)
	}
	return home.Baseline{Ways: moment.Answer.Ways, Compare: compare}, nil
}

// proxyPointers returns the objects in the state log. known is false until the proxy has answered, and if the proxy is ahead of the log,
// as it is after a time with a full disk.
func (d *daemon) proxyPointers() (pointers map[string]string, known bool) {
	loop := d.loop.Status()
	pointers, _ = d.stateLog.Held()
	return pointers, loop.ProxyErr == nil && loop.Proxy.Revision > 0 && loop.Proxy.Revision <= d.stateLog.Revision()
}

// stackLayers builds what the loop reads. If the home is a cluster, its stored copy can stand in for it.
func (d *daemon) stackLayers() {
	var base layers.Source = d.guard
	if keeper, isCluster := component.Find[*home.Keeper](d.components); isCluster {
		base = keeper.Source()
		d.source.secrets = namedOrStored{d.source.secrets, keeper}
		d.source.configMaps = namedOrStored{d.source.configMaps, keeper}
	}
	d.objects = layers.NewStack(base, d.components.Layers()...)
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
func (d *daemon) checkClusters(next config.Config) error {
	if keeper, isCluster := component.Find[*home.Keeper](d.components); isCluster && home.Decides(d.inForce.Load().config, next) {
		if err := keeper.CheckReload(d.file, next); err != nil {
			return err
		}
	}
	if manager, enabled := component.Find[*clusters.Manager](d.components); enabled {
		return manager.CheckReload(d.file, next)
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
