// Package home changes which of several Kubernetes clusters is the home, the cluster that defines the gateway's routes. The change
// applies to all gateway hosts of a group, and needs no restart. The package also keeps a copy of the home's objects on disk, so that
// a daemon can start while the home's API server is down.
//
// A change has three steps. The host that gets the command reads the new cluster, and compares its routes with the current routes. It
// then gives the other hosts a handover: the addresses and keys that the new cluster's objects inherit. Finally it writes the new home
// into the replicated clusters.Record, and each host points its watch at that cluster. See docs/operations/several-clusters.md.
package home

import (
	"context"
	"fmt"
	"log/slog"
	"net/http"
	"sync"
	"sync/atomic"
	"time"

	"headgate/api"
	"headgate/api/admin"
	"headgate/api/diffreport"
	"headgate/component"
	"headgate/component/clusters"
	"headgate/config"
	"headgate/gateway/compose"
	"headgate/gateway/reach"
	"headgate/gateway/snapshot"
	"headgate/group"
	"headgate/group/gossip"
	"headgate/internal/tick"
	"headgate/internal/wakeup"
	"headgate/sync/assemble"
	"headgate/sync/source/kubewatch"
	"headgate/sync/source/layers"
)

const (
	followPeriod       = time.Second
	handoverSyncPeriod = 5 * time.Second
)

// Daemon holds the parts of the daemon that this component needs, in addition to component.Host, to switch the daemon's main watch to
// another cluster.
type Daemon struct {
	// Watch reads the home. It is nil if the routes do not come from a cluster.
	Watch *kubewatch.Source
	// GuardedSource provides the snapshots of Watch, with suspicious mass deletions held back.
	GuardedSource layers.Source
	Clusters      *clusters.Manager
	// CurrentBaseline returns what the proxy serves, to compare with.
	CurrentBaseline func(context.Context) (Baseline, error)
	// PreviewAbove returns a snapshot as the layers after the given one would change it.
	PreviewAbove func(layers.Layer, *snapshot.Snapshot) *snapshot.Snapshot
	// ProxyObjectHashes returns the name and hash of each configuration object in the proxy. known is false if the proxy's state is uncertain.
	ProxyObjectHashes func() (hashesByName map[string]string, known bool)
}

// Baseline is the state that the proxy serves. The preview of a new home cluster is compared with it.
type Baseline struct {
	Reachability *reach.Table
	// Compare builds the objects of another cluster, given how its nodes are reached, and reports what would change in the proxy.
	Compare func(ctx context.Context, objects *snapshot.Snapshot, reachability *reach.Table) (diffreport.Report, *compose.Result, error)
}

// Coordinator makes this host follow the home of its group. Its methods may be called from any goroutine.
type Coordinator struct {
	host     *component.Host
	daemon   Daemon
	log      *slog.Logger
	channel  group.Channel
	layer    *layer
	fallback *fallback

	wake              chan struct{}
	handoverOutdated  atomic.Bool            // another host has a newer handover
	appliedKubeconfig atomic.Pointer[string] // the kubeconfig from which the proxy's current routes were read
	changing          sync.Mutex             // held during a change that this host leads
}

// Component returns the API operation, the background tasks and the hooks with which this package plugs into the daemon. The daemon must
// apply the component's layer to the home's objects before any other layer. The returned Coordinator is nil if the routes do not come
// from a cluster.
func Component(h *component.Host, d Daemon) (component.Component, *Coordinator) {
	coordinator := &Coordinator{host: h, daemon: d, log: h.Log.With("component", "home"), wake: make(chan struct{}, 1)}
	c := component.Component{
		Name: "home",
		Operations: []api.Operation{api.Write("changeHome", "POST /clusters/home",
			"Make another cluster the primary one, on all hosts of the group. If something would be lost, changed is false, and losses says what.",
			func(ctx context.Context, in struct{ Body Request }) (Change, error) {
				return coordinator.changeHome(ctx, in.Body)
			})},
	}
	if d.Watch == nil {
		return c, nil
	}
	// Reject an edit that points the home's kubeconfig at another configured cluster, because that would change the home without any checks.
	d.Watch.SetKubeconfigValidator(func(path, server string) error { return d.Clusters.VetKubeconfig(path, server) })
	coordinator.channel = h.Channel(topic)
	coordinator.layer = newLayer(h.Paths.Handover, coordinator.log)
	const unusedLabel = ""
	coordinator.fallback = newFallback(fallbackConfig{
		source: d.GuardedSource,
		file:   h.Paths.HomeCopy,
		// The scope describes what the daemon reads. A copy that was stored with another scope may lack objects, and is not valid.
		scope:                  fmt.Sprint(copyFormat, h.Config.Namespaces, h.Config.Features(), h.Config.ConfigMaps()),
		secrets:                assemble.Secrets(h.Config),
		hasSeveralClusters:     func() bool { return len(h.CurrentConfig().Clusters) > 1 },
		isConfiguredKubeconfig: func(kubeconfig string) bool { return clusterNameOf(h.CurrentConfig(), kubeconfig) != "" },
		homeReadHasFailed:      func() bool { return assemble.ClusterHealth(unusedLabel, d.Watch.Health()).Error != "" },
		proxyObjectHashes:      d.ProxyObjectHashes,
		log:                    coordinator.log,
	})
	c.Tasks = []component.Task{
		{Start: coordinator.layer.load},
		{Run: coordinator.follow},
		{Run: coordinator.fallback.forwardChanges},
		{Run: coordinator.fallback.run},
	}
	c.ShutdownStage = component.StopWithSources
	c.Layer = coordinator.layer
	c.AfterBuild = func(r *compose.Result) *compose.Result {
		coordinator.wakeUp() // Every change of the group's clusters.Record causes a build, so check whether the home has changed.
		return r
	}
	c.AfterSync = func(synced component.Sync) {
		coordinator.appliedKubeconfig.Store(new(synced.Objects.Kubeconfig))
		coordinator.fallback.afterSync(synced.Result)
	}
	c.Reconfigure = func(*config.Config) { coordinator.wakeUp() }
	c.Status = coordinator.addToStatus
	c.Topics = map[gossip.Topic]http.Handler{topic: group.Handler(coordinator.handleRequest)}
	return c, coordinator
}

func (k *Coordinator) Source() layers.Source { return k.fallback }

// Stored returns the stored copy while it stands in for the home, and otherwise nil.
func (k *Coordinator) Stored() *snapshot.Snapshot {
	if stored, _ := k.fallback.copyStatus(); stored != nil {
		return stored.Objects
	}
	return nil
}

func (k *Coordinator) currentHandover() *handover { return k.layer.current.Load() }

func (k *Coordinator) wakeUp() { wakeup.Send(k.wake) }

func (k *Coordinator) addToStatus(s *admin.Status) {
	stored, rejectionReason := k.fallback.copyStatus()
	s.Source.StoredCopyError = rejectionReason
	if stored != nil {
		s.Source.StoredAt = stored.ReadAt
	}
}

// servedHome returns "" until the daemon has first configured the proxy.
func (k *Coordinator) servedHome() string {
	if kubeconfig := k.appliedKubeconfig.Load(); kubeconfig != nil {
		return clusterNameOf(k.host.CurrentConfig(), *kubeconfig)
	}
	return ""
}

func (k *Coordinator) wantedKubeconfig() string {
	chosen := k.daemon.Clusters.Record().Home
	return homeKubeconfig(k.host.CurrentConfig(), chosen)
}

// Update also waits for the change to take effect, and can time out while the new home is being read. So an error of Update counts only if
// the record has not changed.
func (k *Coordinator) recordHome(ctx context.Context, name string) error {
	err := k.daemon.Clusters.Update(ctx, func(record *clusters.Record) error {
		record.Home = name
		return nil
	})
	if k.daemon.Clusters.Record().Home != name {
		return err
	}
	k.wakeUp()
	return nil
}

// overwrittenHome returns the home's name if the group's record has lost it by accident. A shift on a host that was cut off during a change
// of the home makes that host's record the newest, and the group would fall back to the configured home without any checks.
func (k *Coordinator) overwrittenHome(wantedKubeconfig string) string {
	watchedKubeconfig, _ := k.daemon.Watch.Kubeconfig()
	watchedName := clusterNameOf(k.host.CurrentConfig(), watchedKubeconfig)
	isAboutToLeave := wantedKubeconfig != watchedKubeconfig
	if isAboutToLeave && k.daemon.Clusters.Record().Home == "" && k.currentHandover().To == watchedName {
		return watchedName
	}
	return ""
}

// With one cluster and no handover, follow sets no timer and sends no message.
func (k *Coordinator) follow(ctx context.Context) error {
	var lastSync time.Time
	for {
		wantedKubeconfig := k.wantedKubeconfig()
		if lostHome := k.overwrittenHome(wantedKubeconfig); lostHome != "" {
			if err := k.recordHome(ctx, lostHome); err != nil {
				return fmt.Errorf("restore cluster %s as the group's primary cluster: %w", lostHome, err)
			}
			continue
		}
		homeName := clusterNameOf(k.host.CurrentConfig(), wantedKubeconfig) // "" if the configuration lists no clusters
		watchedKubeconfig, _ := k.daemon.Watch.Kubeconfig()
		switching := wantedKubeconfig != watchedKubeconfig && homeName != ""
		// A host that was down may learn of the new home before it has the handover to that home. It must fetch the handover before it switches,
		// or it would assign new addresses. lacksHandover is a function, because the sync below can change the answer.
		lacksHandover := func() bool { return switching && k.currentHandover().To != homeName }
		needsPeriodicSync := homeName != "" || !k.currentHandover().empty()
		syncIsDue := needsPeriodicSync && time.Since(lastSync) >= handoverSyncPeriod
		outdated := k.handoverOutdated.Swap(false)

		var syncErr error
		if outdated || lacksHandover() || syncIsDue {
			syncErr = k.syncHandover(ctx)
			lastSync = time.Now()
		}
		// Hold the switch back only if the sync has failed. After a successful sync, no host has a newer handover to wait for.
		if syncErr != nil && lacksHandover() {
			return fmt.Errorf("cluster %s is the primary cluster now, and this host waits for the addresses and keys from the previous one: %w",
				homeName, syncErr)
		}
		k.daemon.Watch.UseKubeconfig(wantedKubeconfig)
		if err := k.layer.save(); err != nil {
			return err
		}
		var nextCheck <-chan time.Time
		if homeName != "" {
			nextCheck = tick.After(followPeriod)
		} else if needsPeriodicSync {
			nextCheck = tick.After(handoverSyncPeriod)
		}
		select {
		case <-ctx.Done():
			return nil
		case <-k.wake:
		case <-nextCheck:
		}
	}
}
