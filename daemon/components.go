package daemon

import (
	"log/slog"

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
	"headgate/sync/nginx/statelog"
	"headgate/sync/telemetry/traffic"
	"headgate/vip/served"
)

// components holds the host features. A feature that the daemon calls directly also has a typed field here.
type components struct {
	all *component.Set

	acme         *acme.Manager       // nil while ACME is off
	clusters     *clusters.Manager   // nil in a private gateway
	home         *home.Keeper        // nil unless the source is a cluster
	servedState  *servedstate.Keeper // nil in a private gateway
	quarantine   *quarantine.Guard
	groupTraffic *traffic.Group

	// servesACME is true if snapshots contain certificates from ACME. Stored certificates are served even while ACME is off.
	servesACME bool
}

// newComponents builds the list of host features. Their snapshot layers are applied in the order of the list: for example, a plugin
// installed with `headgate apply` replaces a plugin of the same name from the folder.
//
// The syncer needs these layers, so it is built after the components. They may call getSyncer only once they run.
func newComponents(h *component.Host, inputs *buildInputs, stateLog *statelog.Log, getSyncer func() *syncer) *components {
	clustersComponent, clusterManager := clusters.Component(h)
	homeComponent, homeKeeper := home.Component(h, homeAccess(inputs, clusterManager, getSyncer))
	acmeComponent, acmeManager := acme.Component(h)
	groupComponent, groupTraffic := groupsync.Component(h)
	stateComponent, stateKeeper := servedstate.Component(h, servedStateAccess(inputs, getSyncer), clusterManager)
	quarantineGuard := quarantine.New(h, quarantineAccess(inputs, stateLog, clusterManager))
	return &components{
		all: component.NewSet(h.Log,
			homeComponent,
			localMetrics(h),
			remotemetrics.Component(h),
			webhook.Component(h),
			pluginfolder.Component(h),
			appliedManifests(h),
			acmeComponent,
			clustersComponent,
			clusters.Companions(h, clusterManager),
			quarantineGuard.Component(),
			groupComponent,
			stateComponent,
			resources.Component(h),
			proxyupdate.Component(h),
			controlPlaneCredentials(h),
		),
		acme:         acmeManager,
		clusters:     clusterManager,
		home:         homeKeeper,
		servedState:  stateKeeper,
		quarantine:   quarantineGuard,
		groupTraffic: groupTraffic,
		servesACME:   acmeComponent.Layer != nil,
	}
}

// servedStateAccess returns the parts of the daemon that the comparison with the other hosts needs.
func servedStateAccess(inputs *buildInputs, getSyncer func() *syncer) servedstate.Daemon {
	return servedstate.Daemon{
		Watch:   inputs.source.watch,
		Failing: func() bool { return inputs.source.health().Failing() },
		Holding: func() bool { return !inputs.guard.Condition().Since.IsZero() },
		Beats:   func() uint64 { return getSyncer().loop.Beats() },
	}
}

// componentsForDocs returns components that can describe their API operations and metrics, but cannot run.
func componentsForDocs() *components {
	return newComponents(&component.Host{Log: slog.New(slog.DiscardHandler)}, &buildInputs{}, nil, nil)
}

// ComponentMetricDocs describes the metrics of all components for the reference page.
func ComponentMetricDocs() []admin.MetricDoc { return componentsForDocs().all.MetricDocs() }

// managedCertificates returns the certificates that this gateway orders itself, for `headgate certificates`.
func (cs *components) managedCertificates() []acme.Managed {
	if manager := cs.acme; manager != nil {
		return manager.List()
	}
	return nil
}

func (cs *components) servedSummary() (served.Summary, served.Finding) {
	if keeper := cs.servedState; keeper != nil {
		return keeper.Summary()
	}
	return served.Summary{}, served.Finding{}
}
