package clusters

import (
	"context"
	"fmt"
	"maps"
	"slices"

	"headgate/api/admin"
	"headgate/gateway/snapshot"
)

// The "home" is the cluster that defines the routes, while the other clusters only add endpoints. The "record" holds the home and each
// cluster's share of the traffic, as commands have set them. The gateway hosts of a group replicate it.

// Overview describes the Kubernetes clusters behind the gateway, for `headgate clusters`. It also asks the other gateway hosts of the
// group whether they give each cluster the same share of the traffic.
func (m *Manager) Overview(ctx context.Context) Overview {
	var o Overview
	if len(m.state.Load().clusters) > 0 {
		o.Hosts = m.partners(ctx)
	}
	o.Clusters = m.Details()
	o.Shifted = m.Record().LastShiftAt
	return o
}

// partners describes the other hosts, including those that are down.
func (m *Manager) partners(ctx context.Context) []Partner {
	partners := m.exchange(ctx) // syncs the record with the other hosts, and returns their responses
	for _, name := range slices.Sorted(maps.Keys(m.silentHosts(ctx))) {
		if !slices.ContainsFunc(partners, func(p Partner) bool { return p.Name == name }) {
			partners = append(partners, Partner{Name: name, Error: "it is down or cut off; it follows when it returns, if it lists the clusters"})
		}
	}
	return partners
}

// Details describes the clusters without asking other hosts. It checks for each Service whether a cluster can serve it, so it is slower
// than the method summaries.
func (m *Manager) Details() []Details {
	all := m.summaries()
	// lastSync holds the objects and the configuration that the proxy has last accepted.
	lastSync := m.lastSync.Load()
	if lastSync == nil { // the proxy does not run a configuration with clusters yet
		return all
	}
	// For each cluster, fill in how well it covers the Services that the routes use.
	covered := newCoverage(lastSync)
	for _, cluster := range lastSync.Objects.Clusters {
		if at := slices.IndexFunc(all, func(d Details) bool { return d.Name == cluster.Name }); at >= 0 {
			covered.describe(cluster, &all[at])
		}
	}
	return all
}

// clusterStatuses returns the clusters for the status.
func (m *Manager) clusterStatuses() []admin.Cluster {
	var states []admin.Cluster
	for _, d := range m.summaries() {
		states = append(states, d.Cluster)
	}
	return states
}

// summaries returns the Details without the fields about Services.
func (m *Manager) summaries() []Details {
	s := m.state.Load()
	clusters := s.record.effectiveClusters(s.clusters, m.Home())
	allWeights := 0
	for _, c := range clusters {
		allWeights += int(c.Share.Weight)
	}
	all := make([]Details, len(clusters))
	for i, c := range clusters {
		all[i] = Details{Cluster: m.statusOf(s, c), Namespaces: c.Namespaces, NamespaceShares: c.NamespaceShares}
		all[i].Percent = allTraffic * float64(c.Share.Weight) / float64(max(1, allWeights)) // allTraffic is 100
	}
	return all
}

// statusOf returns the share, the connection health and the problems of one cluster.
func (m *Manager) statusOf(s *state, c *snapshot.Cluster) admin.Cluster {
	out := admin.Cluster{Name: c.Name, Home: c.Home, Weight: int(c.Share.Weight), Standby: c.Share.Standby, InUse: c.InUse()}
	if out.InUse {
		out.Problems = s.problemsOfRecord(m.state.SaveError())
	}
	watcher := s.watchers[c.Name]
	if watcher == nil { // the objects come from files, so there is no API server to watch
		out.Source = admin.Source{Kind: "manifests", Synced: true, Healthy: true}
		return out
	}
	out.Source = watcher.health()
	if out.Source.Error != "" {
		out.Problems = append(out.Problems, out.Source.Error)
	}
	if known := watcher.endpoints.Load(); !known.live { // the endpoints come from a stored copy
		out.StoredAt = known.Read // when that copy was read from the cluster
	}
	if c.Home { // the home is the daemon's main cluster, whose problems appear elsewhere in the status
		return out
	}
	out.Problems = append(out.Problems, watcher.problems()...)
	// Report a kubeconfig that mistakenly leads to another configured cluster. For that, duplicateOf compares c with the home of the last
	// sync. If c has only just stopped being the home, it would be compared with itself, so skip the check in that case.
	if lastSync := m.lastSync.Load(); lastSync != nil && s.homeOf(lastSync.Objects) != c.Name {
		if duplicate := s.duplicateOf(watcher, s.homeOf(lastSync.Objects), lastSync.Objects); duplicate != "" {
			out.Problems = append(out.Problems, fmt.Sprintf("%s leads to cluster %s, so it adds no endpoints: replace it with a kubeconfig of %s",
				watcher.kubeconfig, duplicate, c.Name))
		}
	}
	return out
}

// problemsOfRecord lists the reasons why this host may divide the traffic differently from its group. They are shown on
// each cluster that is in use.
func (s *state) problemsOfRecord(saveError error) []string {
	var problems []string
	if saveError != nil {
		problems = append(problems, fmt.Sprintf("its share cannot be stored for the next restart: %v", saveError))
	}
	if s.recordWasDamaged && s.record.Version == 0 { // no command or other host has supplied a record since
		problems = append(problems, "its share and the home come from the configuration file, because the stored record was damaged: "+
			"start another host of the group, or repeat `headgate clusters shift` and `headgate clusters home`")
	}
	// The record may name a cluster that the configuration lacks. That is harmless after a finished migration, when at most one cluster
	// remains and there is no traffic to divide. For example, the administrator may have renamed the remaining cluster.
	if s.record.isMigrationFinished(len(s.clusters)) {
		return problems
	}
	for _, name := range s.record.missingFrom(s.clusters) {
		problems = append(problems, "the group uses cluster "+name+", which this host's configuration lacks: add it, and run `headgate reload`")
	}
	return problems
}
