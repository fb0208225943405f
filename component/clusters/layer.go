package clusters

import (
	"cmp"
	"context"
	"fmt"
	"time"

	"headgate/component"
	"headgate/gateway/snapshot"
	"headgate/internal/retry"
)

// The daemon builds the proxy's configuration from a snapshot of the objects in one Kubernetes cluster, the home. This file adds the
// endpoints and the traffic shares of the other configured clusters to that snapshot. For example, the routes may come from the
// cluster "blue", while the pods of the cluster "green" get 10% of the requests. A step that adds to the snapshot is called a layer.
//
// An administrator can change the home and the shares with commands. The state's "record" stores these choices, and the gateway hosts
// exchange it with each other. A "watcher" reads the endpoints of one cluster.

const (
	// maxStartDelay is how long the daemon's first build waits at most for slow clusters and for the other gateway hosts.
	maxStartDelay = 3 * time.Second
	// pollInterval is how often await checks its condition.
	pollInterval = 50 * time.Millisecond
)

// Over implements layers.Layer. It returns base with the clusters added, and whether the result is complete. The result is incomplete only
// while the daemon's first build waits for the clusters to be read.
func (m *Manager) Over(base *snapshot.Snapshot) (*snapshot.Snapshot, bool) {
	s := m.state.Load()
	if len(s.clusters) == 0 {
		return base, true
	}
	home := s.homeOf(base)
	out := *base
	out.ClusterTestNetworks = s.testNetworks
	out.Clusters = s.record.effectiveClusters(s.clusters, home)
	for _, c := range out.Clusters {
		if c.Home {
			continue // its objects are base itself
		}
		watcher := s.watchers[c.Name] // nil if the cluster is not watched
		// A cluster that is not watched gets no endpoints. Neither does a duplicate, such as a cluster "green" whose kubeconfig mistakenly points
		// to the cluster "blue". duplicateOf returns "blue" in that case, and otherwise "".
		if watcher == nil || s.duplicateOf(watcher, home, base) != "" {
			c.Objects = &snapshot.Snapshot{}
		} else {
			c.Objects = watcher.endpoints.Load().Objects
		}
	}
	return &out, !m.starting.Load()
}

// Track implements layers.Tracker. The daemon calls it with each snapshot that it builds from. Track remembers which cluster that snapshot
// came from, because that cluster's routes are the ones being served.
func (m *Manager) Track(base *snapshot.Snapshot, _ uint64) {
	before := m.Home()
	home := m.state.Load().homeOf(base)
	m.homeInUse.Store(&home)
	if home != before {
		// A watcher does not signal changes while its cluster is the home. Request another build, to pick up the old home's latest endpoints.
		m.Notify()
	}
}

// Home returns the name of the cluster whose routes are served, or "" if no clusters are configured. It takes the first of these:
//  1. The cluster from which the last build has read its routes, if that cluster is still configured.
//  2. The home that an administrator has chosen with a command.
//  3. The home in the configuration.
func (m *Manager) Home() string {
	s := m.state.Load()
	if home := m.homeInUse.Load(); home != nil && isListed(s.clusters, *home) {
		return *home
	}
	return s.record.HomeAmong(s.clusters)
}

// homeOf returns the name of the cluster that a snapshot was read from: the configured cluster with the same kubeconfig path. If there is
// none, it returns the home that the record or the configuration names.
func (s *state) homeOf(base *snapshot.Snapshot) string {
	return cmp.Or(s.ownerOf(base.Kubeconfig), s.record.HomeAmong(s.clusters))
}

// awaitFirstReading delays the first build until all clusters have been read and the shares are synced with the other hosts. Otherwise
// the build could use outdated endpoints from disk, or miss a shift of traffic that happened while this host was down.
func (m *Manager) awaitFirstReading(ctx context.Context) {
	if !m.starting.Load() {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, maxStartDelay)
	defer cancel()
	await(ctx, func() bool {
		if m.clusterBeingRead() != "" {
			return false
		}
		return !m.host.InGroup() || m.state.HasSynced() // the record has been exchanged with the other hosts
	})
	m.starting.Store(false)
	m.Notify()
}

// clusterBeingRead names a cluster that has neither been read nor failed yet, or returns "".
func (m *Manager) clusterBeingRead() string {
	for name, watcher := range m.state.Load().watchers {
		if watcher.isStillReading() {
			return name
		}
	}
	return ""
}

// catchUp waits until every cluster has been read or has failed, for `headgate status --wait`. If ctx ends first, the error names a cluster
// that is still being read, or else the home.
func (m *Manager) catchUp(ctx context.Context) error {
	if await(ctx, func() bool { return !m.starting.Load() && m.clusterBeingRead() == "" }) {
		return nil
	}
	return fmt.Errorf("the endpoints of cluster %s are being read", cmp.Or(m.clusterBeingRead(), m.Home()))
}

// afterSync is called when the proxy has accepted a configuration. It stores that configuration in m.lastSync, unless it has no clusters.
func (m *Manager) afterSync(applied component.Sync) {
	if len(applied.Objects.Clusters) == 0 {
		m.lastSync.Store(nil)
	} else {
		m.lastSync.Store(new(applied))
	}
}

// await reports whether a condition came true before ctx ended.
func await(ctx context.Context, condition func() bool) bool {
	for !condition() {
		if !retry.Sleep(ctx, pollInterval) {
			return false
		}
	}
	return true
}
