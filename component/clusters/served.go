package clusters

// This file describes the clusters for component/servedstate, which compares this host with its partners.

import (
	"slices"
	"strings"

	"headgate/component"
	"headgate/gateway/snapshot"
	"headgate/sync/source/kubewatch"
)

// Other is a cluster besides the home that has a share of the traffic, or is a standby.
type Other struct {
	Name  string
	Watch *kubewatch.Source
	// Failing is set while it cannot be read, and Holding while its loss guard holds endpoints back.
	Failing, Holding bool
}

// OthersInUse returns such clusters of the last sync run, sorted by name.
func (m *Manager) OthersInUse() (others []Other) {
	run := m.served.Load()
	if run == nil {
		return nil
	}
	for _, c := range run.Objects.Clusters {
		if one := m.state.Load().members[c.Name]; one != nil && !c.Home && c.InUse() {
			holding := !one.guard.Condition().Since.IsZero()
			others = append(others, Other{Name: c.Name, Watch: one.source, Failing: one.health().Failing(), Holding: holding})
		}
	}
	slices.SortFunc(others, func(a, b Other) int { return strings.Compare(a.Name, b.Name) })
	return others
}

// Division says how a sync run has divided the traffic.
type Division struct {
	// Shares is equal for hosts that divide the traffic alike. It is "" if the home gets all of it.
	Shares string
	// Shift is the number of the group's record, or 0 if the host does not serve what the record says.
	Shift uint64
	// ChosenHome is the name of the home, if a command has chosen it. ChangingHome is set while another one is still served.
	ChosenHome   string
	ChangingHome bool
}

// Division describes a sync run, which may be nil.
func (m *Manager) Division(run *component.Sync) (d Division) {
	if run == nil {
		return d
	}
	s := m.state.Load()
	serves := fingerprint(run.Objects.Clusters)
	if slices.ContainsFunc(run.Objects.Clusters, func(c *snapshot.Cluster) bool { return !c.Home && c.InUse() }) {
		d.Shares = serves
	}
	listsAll := s.record.isFinished(len(s.clusters)) || len(s.record.missingFrom(s.clusters)) == 0
	if listsAll && serves == m.wantedFingerprint() {
		d.Shift = s.record.Number
	}
	if isListed(s.clusters, s.record.Home) {
		if d.ChangingHome = s.homeOf(run.Objects) != s.record.Home; !d.ChangingHome {
			d.ChosenHome = s.record.Home
		}
	}
	return d
}
