package clusters

import (
	"context"
	"fmt"
	"maps"
	"slices"

	"headgate/api/admin"
	"headgate/gateway/snapshot"
)

func (m *Manager) Overview(ctx context.Context) Overview {
	var o Overview
	if len(m.state.Load().clusters) > 0 {
		o.Hosts = m.partners(ctx)
	}
	o.Clusters = m.Details()
	o.Shifted = m.Record().LastShiftAt
	return o
}

func (m *Manager) partners(ctx context.Context) []Partner {
	partners := m.exchangeRecord(ctx)
	for _, name := range slices.Sorted(maps.Keys(m.silentHosts(ctx))) {
		if !slices.ContainsFunc(partners, func(p Partner) bool { return p.Name == name }) {
			partners = append(partners, Partner{Name: name, Error: "it is down or cut off; it applies the shares when it returns, " +
				"if its configuration lists the clusters"})
		}
	}
	return partners
}

// Details describes the clusters without asking other hosts. For each cluster, it checks which of the routes' Services the cluster can
// serve. That takes time, so the status uses the method summaries, which leaves this check out.
func (m *Manager) Details() []Details {
	all := m.summaries()
	lastSync := m.lastSync.Load()
	if lastSync == nil {
		return all
	}
	serviceCoverage := newCoverage(lastSync)
	for _, cluster := range lastSync.Objects.Clusters {
		if at := slices.IndexFunc(all, func(d Details) bool { return d.Name == cluster.Name }); at >= 0 {
			serviceCoverage.describe(cluster, &all[at])
		}
	}
	return all
}

func (m *Manager) clusterStatuses() []admin.Cluster {
	var statuses []admin.Cluster
	for _, d := range m.summaries() {
		statuses = append(statuses, d.Cluster)
	}
	return statuses
}

func (m *Manager) summaries() []Details {
	s := m.state.Load()
	clusters := s.record.effectiveClusters(s.clusters, m.Home())
	totalWeight := 0
	for _, c := range clusters {
		totalWeight += int(c.Share.Weight)
	}
	all := make([]Details, len(clusters))
	for i, c := range clusters {
		all[i] = Details{Cluster: m.statusOf(s, c), Namespaces: c.Namespaces, NamespaceShares: c.NamespaceShares}
		all[i].Percent = allTraffic * float64(c.Share.Weight) / float64(max(1, totalWeight))
	}
	return all
}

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
	if endpoints := watcher.endpoints.Load(); !endpoints.live {
		out.StoredAt = endpoints.Read
	}
	if c.Home { // the home is the daemon's main cluster, whose problems appear elsewhere in the status
		return out
	}
	out.Problems = append(out.Problems, watcher.problems()...)
	lastSync := m.lastSync.Load()
	if lastSync == nil {
		return out
	}
	lastHome := s.homeOf(lastSync.Objects)
	if lastHome == c.Name { // c has only just stopped being the home, and would be compared with itself
		return out
	}
	if duplicate := s.duplicateOf(watcher, lastHome, lastSync.Objects); duplicate != "" {
		out.Problems = append(out.Problems, fmt.Sprintf("%s leads to cluster %s, so it adds no endpoints: replace it with a kubeconfig of %s",
			watcher.kubeconfig, duplicate, c.Name))
	}
	return out
}

func (s *state) problemsOfRecord(saveError error) []string {
	var problems []string
	if saveError != nil {
		problems = append(problems, fmt.Sprintf("its share cannot be stored for the next restart: %v", saveError))
	}
	if s.recordWasDamaged && s.record.Version == 0 { // no command or other host has supplied a record since
		problems = append(problems, "its share and the choice of the primary cluster come from the configuration file, "+
			"because the stored record was damaged: "+
			"start another host of the group, or repeat `headgate clusters shift` and `headgate clusters home`")
	}
	// The record may name a cluster that the configuration lacks. That is harmless after a finished migration, when at most one cluster
	// remains and there is no traffic to divide.
	if s.record.isMigrationFinished(len(s.clusters)) {
		return problems
	}
	for _, name := range s.record.missingFrom(s.clusters) {
		problems = append(problems, "the group uses cluster "+name+", which this host's configuration lacks: add it, and run `headgate reload`")
	}
	return problems
}
