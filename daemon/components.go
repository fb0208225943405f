package daemon

import (
	"cmp"
	"context"
	"log/slog"
	"maps"
	"net/netip"
	"slices"

	"headgate/api/admin"
	"headgate/component"
	"headgate/component/acme"
	"headgate/component/clusters"
	"headgate/component/clusters/home"
	"headgate/component/groupsync"
	"headgate/component/pluginfolder"
	"headgate/component/proxyupdate"
	"headgate/component/quarantine"
	"headgate/component/remotemetrics"
	"headgate/component/resources"
	"headgate/component/servedstate"
	"headgate/component/webhook"
	"headgate/config"
	"headgate/gateway/compose"
	"headgate/gateway/forward"
	"headgate/gateway/nginxconf"
	"headgate/gateway/snapshot"
	"headgate/ops/diff"
	"headgate/sync/nginx/nginxproc"
	"headgate/sync/reconcile"
	"headgate/sync/source/lossguard"
)

// newComponents is the list of host features. Their snapshot layers are applied in this order: for example, a plugin installed with
// `headgate apply` replaces a plugin of the same name from the folder.
func newComponents(h *component.Host, access home.Daemon, state servedstate.Daemon, endpoints *quarantine.Guard) *component.Set {
	severalClusters := clusters.Component(h)
	return component.NewSet(h.Log,
		home.Component(h, access),
		localMetrics(h),
		remotemetrics.Component(h),
		webhook.Component(h),
		pluginfolder.Component(h),
		appliedManifests(h),
		acme.Component(h),
		severalClusters,
		clusters.Companions(h, severalClusters),
		endpoints.Component(),
		groupsync.Component(h),
		servedstate.Component(h, state, severalClusters),
		resources.Component(h),
		proxyupdate.Component(h),
		controlPlaneCredentials(h),
	)
}

// componentsForDocs returns components that can describe their API operations and metrics, but cannot run.
func componentsForDocs() *component.Set {
	host := &component.Host{Log: slog.New(slog.DiscardHandler)}
	return newComponents(host, home.Daemon{}, servedstate.Daemon{}, quarantine.New(host, quarantine.Daemon{}))
}

// ComponentMetricDocs describes the metrics of all components for the reference page.
func ComponentMetricDocs() []admin.MetricDoc { return componentsForDocs().MetricDocs() }

// componentHost returns what components may use of the daemon. The loop and the layer stack are built after the components, so the
// functions look them up when they are called.
func (d *daemon) componentHost() *component.Host {
	return &component.Host{
		Name:            d.hostName(),
		Version:         d.base.Version,
		Private:         d.private,
		FirstStart:      d.stateLog.Revision() == 0,
		Log:             d.log,
		Paths:           d.paths,
		Machine:         d.machine,
		Config:          d.config,
		CurrentConfig:   func() *config.Config { return &d.inForce.Load().config },
		CurrentOptions:  func() *compose.Options { return &d.inForce.Load().options },
		CurrentIncludes: func() []nginxconf.Include { return d.inForce.Load().included.Remembered },
		LoggedPointers:  d.loggedPointers,
		Loop:            func() reconcile.Status { return d.loop.Status() },
		NewestObjects:   d.newestObjects,
		Manifests:       d.apply.Manifests,
		Cluster:         d.source.cluster,
		Proxy:           d.control,
		ProxyProcess:    func() *nginxproc.Proxy { return d.proxy },
		Forwarded:       func(ctx context.Context) (map[forward.Key]forward.Figures, error) { return d.kernel.Figures(ctx) },
		Validator:       askedProxy{d.control, d},
		Traffic:         &d.traffic,
		Metrics:         d.metrics,
		Tokens:          d.site.Keyring,
	}
}

func (d *daemon) loggedPointers() []string {
	pointers, _ := d.stateLog.Held()
	return slices.Collect(maps.Keys(pointers))
}

func (d *daemon) newestObjects() *snapshot.Snapshot {
	objects, complete := d.source.objects.Snapshot()
	if keeper, isCluster := component.Find[*home.Keeper](d.components); isCluster && !complete {
		objects = cmp.Or(keeper.Stored(), objects)
	}
	return d.objects.Preview(objects)
}

// managedCertificates returns the certificates that this gateway orders itself, for `headgate certificates`.
func (d *daemon) managedCertificates() []acme.Managed {
	if manager, enabled := component.Find[*acme.Manager](d.components); enabled {
		return manager.List()
	}
	return nil
}

// addLayerFolders tells `headgate diff` where the layers keep their objects. The command reads them in its own process.
func (d *daemon) addLayerFolders(answer *diff.Answer) {
	answer.PluginDir = d.config.PluginDir
	if objects := answer.Objects; objects != nil {
		answer.Clusters = objects.Clusters
		answer.ClusterTestNetworks = objects.ClusterTestNetworks
	}
	_, enabled := component.Find[*acme.Manager](d.components)
	_, hasLeftovers := component.Find[*acme.Leftovers](d.components)
	if enabled || hasLeftovers {
		answer.ACMEDir = d.paths.ACME
	}
}

// apiServers returns the addresses of the API servers of all clusters.
func (d *daemon) apiServers() []netip.Addr {
	if manager, enabled := component.Find[*clusters.Manager](d.components); enabled {
		return manager.APIServers(d.source.apiServers())
	}
	return d.source.apiServers()
}

// acceptLosses releases what the loss guards of all clusters hold back. It prefers the home's report.
func (d *daemon) acceptLosses() lossguard.Report {
	report := d.guard.Accept()
	if manager, enabled := component.Find[*clusters.Manager](d.components); enabled {
		report = cmp.Or(report, manager.Accept())
	}
	return report
}
