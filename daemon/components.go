package daemon

import (
	"log/slog"

	"headgate/api/admin"
	"headgate/component"
	"headgate/component/acme"
	"headgate/component/clusters"
	"headgate/component/clusters/home"
	"headgate/component/groupsync"
	"headgate/component/plugins"
	"headgate/component/proxyupdate"
	"headgate/component/publish"
	"headgate/component/quarantine"
	"headgate/component/remotemetrics"
	"headgate/component/resources"
	"headgate/component/servedstate"
	"headgate/component/webhook"
	"headgate/sync/nginx/statelog"
	"headgate/vip/served"
)

// components holds the daemon's optional features, such as ACME and the admission webhook.
type components struct {
	all *component.Set

	acme        *acme.Manager        // nil while ACME is off
	clusters    *clusters.Manager    // nil in a temporary gateway
	home        *home.Coordinator    // nil if objects come from files
	servedState *servedstate.Monitor // compares this host with the others; nil in a temporary gateway
	quarantine  *quarantine.Guard
	statistics  groupsync.Statistics

	// servesACME is true if snapshots contain certificates from ACME. Stored certificates are served even while ACME is off.
	servesACME bool
}

// A feature can add objects on top of the cluster's objects. If two features add the same object, the later one in the list wins.
//
// The syncer (the reconcile loop) depends on the features, so it is created later. A feature must not call getSyncer before it is started.
func newComponents(host *component.Host, inputs *buildInputs, stateLog *statelog.Log, getSyncer func() *syncer) *components {
	clustersComponent, clusterManager := clusters.Component(host)
	homeComponent, homeCoordinator := home.Component(host, homeDependencies(inputs, clusterManager, getSyncer))
	acmeComponent, acmeManager := acme.Component(host)
	groupComponent, statistics := groupsync.Component(host)
	servedStateComponent, servedStateMonitor := servedstate.Component(host, servedStateAccess(inputs, getSyncer), clusterManager)
	quarantineGuard := quarantine.New(host, quarantineAccess(inputs, stateLog, clusterManager))
	return &components{
		all: component.NewSet(host.Log,
			homeComponent,
			localMetrics(host),
			remotemetrics.Component(host),
			webhook.Component(host),
			plugins.Component(host),
			appliedManifests(host),
			acmeComponent,
			clustersComponent,
			clusters.Companions(host, clusterManager),
			quarantineGuard.Component(),
			groupComponent,
			servedStateComponent,
			publish.Component(host, inputs.source.setHosts),
			resources.Component(host),
			proxyupdate.Component(host),
			controlPlaneCredentials(host),
		),
		acme:        acmeManager,
		clusters:    clusterManager,
		home:        homeCoordinator,
		servedState: servedStateMonitor,
		quarantine:  quarantineGuard,
		statistics:  statistics,
		servesACME:  acmeComponent.Layer != nil,
	}
}

func servedStateAccess(inputs *buildInputs, getSyncer func() *syncer) servedstate.Daemon {
	return servedstate.Daemon{
		Watch:              inputs.source.watcher,
		IsHomeFailing:      func() bool { return inputs.source.health().Failing() },
		IsHoldingDeletions: func() bool { return !inputs.lossGuard.Condition().Since.IsZero() },
		LoopHeartbeats:     func() uint64 { return getSyncer().loop.Beats() },
	}
}

// componentsForDocs returns components that can describe their API operations and metrics, but cannot run.
// They have neither a state log nor a syncer.
func componentsForDocs() *components {
	return newComponents(&component.Host{Log: slog.New(slog.DiscardHandler)}, &buildInputs{}, nil, nil)
}

// ComponentMetricDocs describes the metrics of all components for the reference page.
func ComponentMetricDocs() []admin.MetricDoc { return componentsForDocs().all.MetricDocs() }

func (cs *components) managedCertificates() []acme.Managed {
	if manager := cs.acme; manager != nil {
		return manager.List()
	}
	return nil
}

func (cs *components) servedSummary() (served.Summary, served.Finding) {
	if monitor := cs.servedState; monitor != nil {
		return monitor.Summary()
	}
	return served.Summary{}, served.Finding{}
}
