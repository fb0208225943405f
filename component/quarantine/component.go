// Package quarantine keeps requests away from pod addresses that may have been reused. A gateway host that cannot read its cluster
// serves the last known endpoints. If the cluster was rebuilt meanwhile, its new pods get the same addresses, so requests for a shop
// could reach a payroll application.
//
// The sign of a rebuild is an API server with an unknown CA. In that case, an endpoint that has accepted no connection for 30 seconds
// is quarantined. It gets no traffic until the cluster can be read again, or the administrator runs `headgate accept`. See
// docs/operations/cluster-access.md.
package quarantine

import (
	"context"
	"log/slog"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"headgate/component"
	"headgate/gateway/compose"
	"headgate/gateway/luastate"
	"headgate/gateway/snapshot"
	"headgate/internal/health"
	"headgate/internal/statefile"
	"headgate/internal/tick"
	"headgate/internal/wakeup"
	"headgate/sync/source/kubewatch"
	"headgate/sync/source/layers"
	"headgate/sync/source/lossguard"
)

// Cluster is the connection to one cluster.
type Cluster struct {
	Watch     *kubewatch.Source
	LossGuard *lossguard.Guard
}

// Daemon is what the component needs besides the component.Host.
type Daemon struct {
	// Clusters returns all clusters, and the name of the home cluster, which defines the routes. In the map, the home cluster has the key
	// "", and the others have their names. If there is only one cluster, home is "".
	Clusters func() (all map[string]Cluster, home string)
	// StoredUpstreams returns the upstreams that the proxy still serves from before the daemon's start.
	StoredUpstreams func() ([]luastate.StoredUpstream, error)
}

// Guard probes the endpoints of "unconfirmed" clusters, and removes the quarantined endpoints from the proxy's configuration. It is safe
// for concurrent use.
//
// A cluster is unconfirmed while the endpoints that the proxy uses may be outdated. That has two possible causes:
//   - The cluster cannot be read.
//   - The cluster can be read, but suspiciously many objects are missing from its LIST responses (the "listing"). The loss guard, a
//     separate safeguard in package lossguard, then keeps the old objects in service.
type Guard struct {
	*layers.Notifier

	host        *component.Host
	daemon      Daemon
	log         *slog.Logger
	probeNeeded chan struct{}

	// lastBuild is the last proxy configuration before quarantined endpoints were removed. It is nil before the first build.
	lastBuild atomic.Pointer[compose.Result]
	// quarantined is the sorted list of the quarantined endpoints. It is never nil.
	quarantined atomic.Pointer[[]Endpoint]
	// removed lists the quarantined endpoints that were removed from the last build. It is nil before the first build.
	removed atomic.Pointer[[]Endpoint]

	mu                    sync.Mutex // guards the fields below
	tracker               *tracker
	cachedStoredUpstreams []luastate.StoredUpstream
}

// New returns a Guard without quarantined endpoints.
func New(h *component.Host, d Daemon) *Guard {
	g := &Guard{
		Notifier: layers.NewNotifier(), host: h, daemon: d, log: h.Log.With("component", "quarantine"),
		probeNeeded: make(chan struct{}, 1), tracker: newTracker(nil),
	}
	g.quarantined.Store(new([]Endpoint))
	return g
}

func (g *Guard) Component() component.Component {
	c := component.Component{Name: "quarantine"}
	isTemporaryGateway := g.host.IsTemporary // A command such as `headgate explain` has started it, and it must not probe anything.
	readsNoCluster := g.host.Cluster == nil && len(g.host.Config.Clusters) == 0
	if isTemporaryGateway || readsNoCluster {
		return c
	}
	c.Tasks = []component.Task{{Start: g.load}, {Run: g.followClusters}, {Run: g.probeWhileUnconfirmed}}
	c.Layer = g
	c.AfterBuild = g.removeFromBuild
	c.Conditions = func() health.List {
		if removed := g.removed.Load(); removed != nil {
			return Conditions(*removed)
		}
		return Conditions(*g.quarantined.Load()) // there has been no build yet
	}
	return c
}

// Over adds nothing. The Guard is a layer only so that Notify triggers a rebuild.
func (*Guard) Over(base *snapshot.Snapshot) (*snapshot.Snapshot, bool) { return base, true }

// Conditions returns the health condition that reports the quarantined endpoints, or an empty list if there are none.
func Conditions(quarantined []Endpoint) (list health.List) {
	if len(quarantined) > 0 {
		list.Add(health.EndpointsQuarantined, "the cluster may have been rebuilt, so the old endpoints (%d, such as %s) get no traffic, "+
			"because other pods may now have their addresses; replace the kubeconfig, or run `headgate accept` if they are still the same pods",
			len(quarantined), quarantined[0].Address)
	}
	return list
}

func (g *Guard) Accept() int {
	g.mu.Lock()
	defer g.mu.Unlock()
	count := g.tracker.releaseAll()
	g.publish()
	return count
}

func (g *Guard) load(context.Context) error {
	quarantined, err := statefile.Load(g.host.Paths.Quarantine, statefile.JSON[[]Endpoint])
	if err != nil {
		g.log.Warn("the list of quarantined endpoints cannot be read", "err", err)
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	g.tracker = newTracker(quarantined)
	g.publish()
	return nil
}

func (g *Guard) followClusters(ctx context.Context) error {
	var lastSaved *[]Endpoint
	var saver statefile.Saver
	saver.OnFailure = func(err error) { g.log.Warn("the list of quarantined endpoints cannot be saved", "err", err) }
	defer saver.Start(ctx)()
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-tick.After(time.Second):
		}
		g.updateQuarantine(g.unconfirmedClusters())
		if current := g.quarantined.Load(); current != lastSaved { // publish stores a new pointer for every change.
			lastSaved = current
			saver.Request(func() error { return g.save(*current) })
		}
	}
}

func (g *Guard) save(quarantined []Endpoint) error {
	if len(quarantined) == 0 {
		return statefile.Remove(g.host.Paths.Quarantine)
	}
	return statefile.Save(g.host.Paths.Quarantine, quarantined, 0o640)
}

// A stored endpoint needs no probe if a withheld listing shows that its address now belongs to another Service.
func (g *Guard) updateQuarantine(unconfirmed map[string]clusterState) {
	isAnyListingWithheld := false
	for _, state := range unconfirmed {
		isAnyListingWithheld = isAnyListingWithheld || state.listingWithheld
	}
	var reassigned []Endpoint
	if isAnyListingWithheld {
		reassigned = g.currentView().findReassignedEndpoints(unconfirmed)
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	for _, e := range reassigned {
		g.tracker.quarantined[e] = true
	}
	g.tracker.update(time.Now(), unconfirmed)
	g.publish()
}

// The caller holds g.mu.
func (g *Guard) publish() {
	list := g.tracker.list()
	if slices.Equal(list, *g.quarantined.Load()) {
		return
	}
	g.quarantined.Store(&list)
	g.Notify()
	if len(list) == 0 {
		g.log.Info("no endpoint is in quarantine any more")
	} else {
		g.log.Warn("endpoints get no traffic, because other pods may have their addresses", "count", len(list), "example", list[0].Address)
	}
}

func (g *Guard) unconfirmedClusters() map[string]clusterState {
	unconfirmed := map[string]clusterState{}
	clusters, _ := g.daemon.Clusters()
	for name, cluster := range clusters {
		connection := cluster.Watch.Health()
		if !connection.Healthy || !connection.Synced {
			unconfirmed[name] = clusterState{unknownCA: connection.UnknownCA}
		} else if listing, report := cluster.LossGuard.EndpointsListedDuringHold(); listing != nil {
			unconfirmed[name] = clusterState{ownersByAddress: listing, listingWithheld: report.Withheld}
		}
		// A daemon that is still reading a working cluster for the first time has no reason to probe.
		_, isUnconfirmed := unconfirmed[name]
		isFirstRead := !connection.Synced && connection.LastError == ""
		if isUnconfirmed && !isFirstRead {
			wakeup.Send(g.probeNeeded)
		}
	}
	return unconfirmed
}
