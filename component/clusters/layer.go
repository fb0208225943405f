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

const (
	// startDelay is the longest time for which a slow cluster or a silent group delays the daemon's first sync run.
	startDelay = 3 * time.Second
	// pollInterval is the pause between two looks at something that is about to happen.
	pollInterval = 50 * time.Millisecond
)

// Over adds the clusters to the home's objects. It implements layers.Layer.
func (m *Manager) Over(base *snapshot.Snapshot) (*snapshot.Snapshot, bool) {
	s := m.state.Load()
	if len(s.clusters) == 0 {
		return base, true
	}
	home := s.homeOf(base)
	out := *base
	out.ClusterTestNetworks = s.testNetworks
	out.Clusters = s.record.settings(s.clusters, home)
	for _, c := range out.Clusters {
		switch one := s.members[c.Name]; {
		case c.Home:
		case one == nil || s.duplicateOf(one, home, base) != "":
			c.Objects = &snapshot.Snapshot{}
		default:
			c.Objects = one.endpoints.Load().Objects
		}
	}
	return &out, !m.starting.Load()
}

// Track implements layers.Tracker.
func (m *Manager) Track(base *snapshot.Snapshot, _ uint64) {
	before := m.Home()
	home := m.state.Load().homeOf(base)
	m.homeInUse.Store(&home)
	if home != before {
		m.Notify() // the member of the previous home may have changed just now, without announcing it
	}
}

// Home returns the name of the cluster whose routes are served, or "" if no clusters are configured.
func (m *Manager) Home() string {
	s := m.state.Load()
	if home := m.homeInUse.Load(); home != nil && isListed(s.clusters, *home) {
		return *home
	}
	return s.record.HomeAmong(s.clusters)
}

// homeOf returns the name of the cluster that a snapshot was read from.
func (s *state) homeOf(base *snapshot.Snapshot) string {
	return cmp.Or(s.ownerOf(base.Kubeconfig), s.record.HomeAmong(s.clusters))
}

// awaitFirstReading holds the first sync run back for a moment. The proxy may have newer endpoints than the stored copies, and the group
// may have shifted traffic while this host was down.
func (m *Manager) awaitFirstReading(ctx context.Context) {
	if !m.starting.Load() {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, startDelay)
	defer cancel()
	await(ctx, func() bool { return m.stillReading() == "" && (!m.host.InGroup() || m.state.HasSynced()) })
	m.starting.Store(false)
	m.Notify()
}

// stillReading names a cluster that has neither been read nor failed yet, or returns "".
func (m *Manager) stillReading() string {
	for name, one := range m.state.Load().members {
		if one.reading() {
			return name
		}
	}
	return ""
}

func (m *Manager) catchUp(ctx context.Context) error {
	if await(ctx, func() bool { return !m.starting.Load() && m.stillReading() == "" }) {
		return nil
	}
	return fmt.Errorf("the endpoints of cluster %s are being read", cmp.Or(m.stillReading(), m.Home()))
}

func (m *Manager) afterSync(run component.Sync) {
	if len(run.Objects.Clusters) == 0 {
		m.served.Store(nil)
	} else {
		m.served.Store(new(run))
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
