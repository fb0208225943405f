package served

import (
	"cmp"
	"slices"
)

// A cluster is identified by the UID of its Service default/kubernetes, which Kubernetes creates again if somebody deletes it. A host
// that reads a new UID with an unchanged kubeconfig keeps reporting the old one until a partner has read the new one too. The group then
// adopts it, because that is the only UID that a new host can know.

func (s *State) lastReadUID() string { return cmp.Or(s.ReadUID, s.Cluster) }

// reportAs keeps the result of lastReadUID.
func (s *State) reportAs(identity string) {
	s.Cluster, s.ReadUID = identity, s.lastReadUID()
	if s.ReadUID == identity {
		s.ReadUID = ""
	}
}

// identify gives an observed state the identity of the group's cluster if the host still reads that cluster.
func (t *Tracker) identify(next State, access string) State {
	previous := &t.memory.State
	sameAccess := access != "" && access == t.memory.Access
	if sameAccess && next.Cluster == "" {
		next.Cluster = previous.lastReadUID()
	}
	wasInGroupCluster := previous.Cluster != "" && previous.Cluster == t.memory.GroupCluster.Identity
	if wasInGroupCluster && (sameAccess || next.Cluster == previous.lastReadUID()) {
		next.reportAs(previous.Cluster)
	}
	return next
}

// followNewUID moves the group to a UID that two hosts have read, and this host to the UID that the group has moved to.
func (t *Tracker) followNewUID() {
	state, group := &t.memory.State, &t.memory.GroupCluster
	if state.Cluster == "" || group.Identity == "" {
		return
	}
	// Outdated hosts must not take the group back to an earlier UID.
	isCurrent := t.hasAppliedState() && t.failingSources&MainSourceBit == 0 && state.ReadUID != group.Former
	agrees := func(p *partner) bool { return t.isAlive(p) && p.State.lastReadUID() == state.ReadUID }
	if state.ReadUID != "" && state.Cluster == group.Identity && isCurrent && slices.ContainsFunc(t.partners, agrees) {
		*group = GroupCluster{Identity: state.ReadUID, Former: group.Identity, Number: group.Number + 1, Home: group.Home}
	}
	if state.Cluster == group.Former || state.ReadUID == group.Identity {
		state.reportAs(group.Identity)
	}
}
