package served

import (
	"fmt"
	"time"
)

// establishedAfter is how long a host must serve routes without a partner before it no longer counts as new.
const establishedAfter = time.Minute

// GroupCluster is the cluster that the group has confirmed. Every host stores it, and the one with the highest Number wins.
type GroupCluster struct {
	Identity string `json:"identity,omitempty"`
	Number   uint64 `json:"number,omitempty"`
	// Home is the State.Home of the host that confirmed it. It keeps a second host from confirming the same change of home again.
	Home string `json:"home,omitempty"`
}

// Fault is a way in which a host serves worse than its group.
type Fault string

// The faults. All but MissedChanges make the host Unfit.
const (
	OtherCluster   Fault = "other cluster"
	OutdatedShares Fault = "outdated shares"
	MissingRoutes  Fault = "missing routes"
	MissedChanges  Fault = "missed changes"
)

// Finding is a Fault, and the partner that does not have it. OtherCluster names no partner.
type Finding struct {
	Fault   Fault
	Partner string
}

func differ(a, b string) bool { return a != "" && b != "" && a != b }

func (t *Tracker) confirmCluster() {
	if own := &t.memory.State; own.Cluster != "" {
		t.memory.Group = GroupCluster{Identity: own.Cluster, Number: t.memory.Group.Number + 1, Home: own.Home}
	}
}

// allReadOurCluster counts the members that are down as reading the previous cluster, if there is one.
func (t *Tracker) allReadOurCluster() bool {
	agreeing := 0
	for _, p := range t.partners {
		if t.isAlive(p) && differ(p.State.Cluster, t.memory.State.Cluster) {
			return false
		}
		if t.isAlive(p) && p.State.Cluster == t.memory.State.Cluster {
			agreeing++
		}
	}
	if t.memory.Group.Identity == "" {
		return agreeing > 0 // a member of an older release must not leave the others without a confirmed cluster
	}
	return agreeing >= max(t.expected, len(t.members)) && t.checked
}

func (t *Tracker) judgeFitness(now time.Time) {
	m := &t.memory
	if t.live() && m.State.Cluster != m.Group.Identity && !t.observed.ChangingHome && t.allReadOurCluster() {
		t.confirmCluster()
	}
	found := t.findFault()
	if found.Fault != t.unfit.Fault {
		t.unfitSince = t.Clock(now)
	}
	t.unfit = found
	m.Lacking = m.Lacking || found.Fault == MissingRoutes
	if found.Fault == "" && (m.Lacking || !m.Established) && t.hasRoutesOfGroup(now) {
		m.Established = true
		m.Lacking = false
	}
}

func (t *Tracker) findFault() Finding {
	own := &t.memory.State
	if differ(own.Cluster, t.memory.Group.Identity) && !t.observed.ChangingHome {
		return Finding{Fault: OtherCluster}
	}
	for _, p := range t.partners {
		switch {
		case own.Sums == nil || !t.isReference(p):
		case p.State.Shift > own.Shift && p.State.Shares != own.Shares && !t.observed.ChangingHome:
			return Finding{Fault: OutdatedShares, Partner: p.name}
		case t.lacksRoutesOf(p):
			return Finding{Fault: MissingRoutes, Partner: p.name}
		}
	}
	return Finding{}
}

// isReference reports whether this host should serve what a partner serves.
func (t *Tracker) isReference(p *partner) bool {
	return p.State.Sums != nil && !p.Unfit && !differ(p.State.Cluster, t.memory.Group.Identity) && t.isAlive(p)
}

// lacksRoutesOf is false for a host that once had as many routes. Its own loss guard has let their deletion pass, so the partner has
// merely missed a deliberate change.
func (t *Tracker) lacksRoutesOf(p *partner) bool {
	m := &t.memory
	isCurrent := p.Live && p.Unread&HomeBit == 0
	sameCluster := m.State.Cluster != "" && m.State.Cluster == p.State.Cluster
	return lacksMost(m.MostRoutes, p.State.Routes) && (p.Holding || m.Lacking || !m.Established && (isCurrent || !sameCluster))
}

func (t *Tracker) hasRoutesOfGroup(now time.Time) bool {
	if !t.live() {
		return false
	}
	compared := false
	for _, p := range t.partners {
		if t.isReference(p) && lacksMost(t.memory.MostRoutes, p.State.Routes) {
			return false
		}
		compared = compared || t.isReference(p) && (p.State.Routes > 0 || len(t.partners) >= len(t.members))
	}
	return compared || !t.memory.Lacking && t.memory.State.Routes > 0 && now.Sub(t.liveSince) >= establishedAfter
}

// Accept carries out `headgate accept`: it makes this host's cluster the group's, or ends the wait for missing routes. It returns the
// fault that has ended, or "".
//
// Operators also run that command on every host to confirm a deletion. So it refuses a cluster that looks like a mistake.
func (t *Tracker) Accept(now time.Time) (Fault, error) {
	m := &t.memory
	fault := t.unfit.Fault
	mostRoutes := m.MostRoutes
	for _, p := range t.partners {
		if !t.isReference(p) {
			continue
		}
		mostRoutes = max(mostRoutes, p.State.Routes)
		if !differ(m.State.Cluster, p.State.Cluster) {
			continue
		}
		if lacksMost(m.State.Routes, p.State.Routes) {
			return "", fmt.Errorf("this host reads another cluster than %s, and has only %d routes instead of %d: "+
				"correct its kubeconfig, or give all hosts the new kubeconfig and reload them", p.name, m.State.Routes, p.State.Routes)
		}
		if p.State.Home != "" && p.State.Home != m.State.Home {
			return "", fmt.Errorf("the group has made %s its home, and accepting this host's cluster would undo that move: "+
				"copy the key clusters and its kubeconfigs from %s, and run `headgate reload`; "+
				"to move back on purpose, use `headgate clusters home`", p.State.Home, p.name)
		}
		fault = OtherCluster
	}
	switch {
	case fault == OtherCluster && m.State.Routes == 0:
		return "", fmt.Errorf("this host reads the cluster %s, which is not its group's and has no routes: "+
			"correct its kubeconfig, or create the routes first", m.State.Cluster)
	case fault == OtherCluster:
		t.confirmCluster()
	case fault == MissingRoutes:
		m.MostRoutes = mostRoutes
	default:
		return "", nil
	}
	t.judge(now)
	return fault, nil
}
