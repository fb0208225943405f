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
	"headgate/component/quarantine"
	"headgate/component/remotemetrics"
	"headgate/component/resources"
	"headgate/component/servedstate"
	"headgate/component/webhook"
	"headgate/sync/nginx/statelog"
	"headgate/sync/telemetry/traffic"
	"headgate/vip/served"
)

// components holds the daemon's optional features, such as ACME and the admission webhook. A feature that the daemon calls directly also
// has its own field.
type components struct {
	all *component.Set

	acme         *acme.Manager        // nil while ACME is off
	clusters     *clusters.Manager    // nil in the temporary gateway that a command such as `headgate explain` starts
	home         *home.Coordinator    // tracks which cluster defines the routes (the "home"); nil if objects come from files
	servedState  *servedstate.Monitor // compares this host with the others; nil in a temporary gateway
	quarantine   *quarantine.Guard    // keeps requests away from pod addresses that may have been reused
	groupTraffic *traffic.Group       // the traffic statistics of all hosts

	// servesACME is true if snapshots contain certificates from ACME. Stored certificates are served even while ACME is off.
	servesACME bool
}

// newComponents creates all features. A feature can add objects on top of the cluster's objects. If two features add the same object, the
// later one in the list wins. For example, a plugin that was installed with `headgate apply` replaces a plugin of the same name from the
// plugin folder.
//
// The syncer (the reconcile loop) depends on the features, so it is created later. A feature must not call getSyncer before it is started.
func newComponents(host *component.Host, inputs *buildInputs, stateLog *statelog.Log, getSyncer func() *syncer) *components {
	// Every feature accesses the daemon through host. Three features need more than that, and get extra callbacks from homeDependencies,
	// servedStateAccess and quarantineAccess.
	clustersComponent, clusterManager := clusters.Component(host)
	homeComponent, homeCoordinator := home.Component(host, homeDependencies(inputs, clusterManager, getSyncer))
	acmeComponent, acmeManager := acme.Component(host)
	groupComponent, groupTraffic := groupsync.Component(host)
	servedStateComponent, servedStateMonitor := servedstate.Component(host, servedStateAccess(inputs, getSyncer), clusterManager)
	quarantineGuard := quarantine.New(host, quarantineAccess(inputs, stateLog, clusterManager))
	return &components{
		all: component.NewSet(host.Log,
			homeComponent,
			localMetrics(host),
			remotemetrics.Component(host),
			webhook.Component(host),
			plugins.Component(host),
			appliedManifests(host), // the objects stored by `headgate apply`
			acmeComponent,
			clustersComponent,
			clusters.Companions(host, clusterManager), // creates NodePort Services for pods that cannot be reached otherwise
			quarantineGuard.Component(),
			groupComponent,
			servedStateComponent,
			resources.Component(host),
			proxyupdate.Component(host),
			controlPlaneCredentials(host),
		),
		acme:         acmeManager,
		clusters:     clusterManager,
		home:         homeCoordinator,
		servedState:  servedStateMonitor,
		quarantine:   quarantineGuard,
		groupTraffic: groupTraffic,
		servesACME:   acmeComponent.Layer != nil, // A Layer is how a feature adds objects, here certificates, to the snapshots.
	}
}

// servedStateAccess returns the callbacks for the feature that compares this host's routes with those of the other hosts.
func servedStateAccess(inputs *buildInputs, getSyncer func() *syncer) servedstate.Daemon {
	return servedstate.Daemon{
		Watch:              inputs.source.watcher,
		IsHomeFailing:      func() bool { return inputs.source.health().Failing() },             // The cluster cannot be read.
		IsHoldingDeletions: func() bool { return !inputs.lossGuard.Condition().Since.IsZero() }, // A suspicious mass deletion is held back.
		LoopHeartbeats:     func() uint64 { return getSyncer().loop.Beats() },                   // the loop's heartbeat counter
	}
}

// componentsForDocs returns components that can describe their API operations and metrics, but cannot run.
// They have neither a state log nor a syncer.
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

// servedSummary returns a summary of what this host serves, and the result of comparing it with the other hosts.
func (cs *components) servedSummary() (served.Summary, served.Finding) {
	if monitor := cs.servedState; monitor != nil {
		return monitor.Summary()
	}
	return served.Summary{}, served.Finding{}
}
