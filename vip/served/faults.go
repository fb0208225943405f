package served

import (
	"fmt"
	"time"
)

// establishedAfter is how long a new host must serve routes, if it has no other host to compare with, before it no longer counts as new.
const establishedAfter = time.Minute

// GroupCluster identifies the Kubernetes cluster that all edge hosts of the group should read. It protects the group from a host with the
// wrong kubeconfig. To "confirm" a cluster is to make it the GroupCluster. That happens when all hosts read it, or when the operator
// chooses it. Every host stores the GroupCluster, and when hosts disagree, the value with the highest Number wins.
type GroupCluster struct {
	Identity string `json:"identity,omitempty"`
	Number   uint64 `json:"number,omitempty"` // increases with each confirmation
	// Home is the cluster's name, if the operator has chosen the cluster with `headgate clusters home`. Every host applies that command, but
	// only the first host confirms the cluster. The other hosts see from this name that the confirmation has already happened.
	Home string `json:"home,omitempty"`
	// Former is the previous Identity of the same cluster, for hosts that cannot read the new one.
	Former string `json:"former,omitempty"`
}

// Fault is a way in which a host serves worse than the other hosts of its group, its partners.
type Fault string

// The faults. Each of them except MissedChanges makes the host unfit, which moves its virtual IP addresses to other hosts.
const (
	OtherCluster   Fault = "other cluster"   // it does not read the group's cluster
	OutdatedShares Fault = "outdated shares" // it has missed a change of how traffic is divided among clusters
	MissingRoutes  Fault = "missing routes"  // it has less than half of a partner's routes
	MissedChanges  Fault = "missed changes"  // a partner has had a change for a while that it lacks
)

// Finding is a Fault, with the partner whose state has revealed it. For OtherCluster, Partner is empty.
type Finding struct {
	Fault   Fault
	Partner string
}

func knownToDiffer(a, b string) bool { return a != "" && b != "" && a != b }

func (t *Tracker) confirmCluster() {
	if localState := &t.memory.State; localState.Cluster != "" {
		t.memory.GroupCluster = GroupCluster{Identity: localState.Cluster, Number: t.memory.GroupCluster.Number + 1, Home: localState.Home}
	}
}

// allReadOurCluster reports whether enough partners read the same cluster as this host to confirm it. No live partner may read another
// cluster. For the group's first cluster, one agreeing partner is then enough. Replacing a confirmed cluster needs the agreement of all
// hosts, because a host that is down may still read the old one.
func (t *Tracker) allReadOurCluster() bool {
	agreeing := 0
	for _, p := range t.partners {
		if !t.isAlive(p) {
			continue
		}
		if knownToDiffer(p.State.Cluster, t.memory.State.Cluster) {
			return false
		}
		if p.State.Cluster == t.memory.State.Cluster {
			agreeing++
		}
	}
	if t.memory.GroupCluster.Identity == "" {
		return agreeing > 0 // Do not wait for all partners, because one without a daemon never reports a cluster.
	}
	// Every other host must agree. That includes configured hosts that are down (expectedMembers), and live hosts that are not configured
	// (aliveMembers). Right after its start, this host may not know all of them yet. So it also waits for the first report of a partner.
	otherHosts := max(t.expectedMembers, len(t.aliveMembers))
	return agreeing >= otherHosts && t.firstReportWaitIsOver
}

func (t *Tracker) updateFaults(now time.Time) {
	memory := &t.memory
	// Right after a restart, memory.State comes from the disk and may be outdated.
	readsUnconfirmedCluster := t.hasAppliedState() && memory.State.Cluster != memory.GroupCluster.Identity
	operatorIsChangingHome := t.observed.ChangingHome
	if readsUnconfirmedCluster && !operatorIsChangingHome && t.allReadOurCluster() {
		t.confirmCluster()
	}
	finding := t.findFault()
	if finding.Fault != t.unfitReason.Fault {
		t.unfitSince = t.Clock(now)
	}
	t.unfitReason = finding
	// Remember the lack of routes until they have arrived, even if the partner that revealed it disappears. A host that lacks routes, or that
	// is new, waits until it has the routes of its group.
	memory.LacksGroupRoutes = memory.LacksGroupRoutes || finding.Fault == MissingRoutes
	awaitsRoutes := memory.LacksGroupRoutes || !memory.HasServedGroupRoutes
	if finding.Fault == "" && awaitsRoutes && t.hasRoutesOfGroup(now) {
		memory.HasServedGroupRoutes = true
		memory.LacksGroupRoutes = false
	}
}

func (t *Tracker) findFault() Finding {
	localState := &t.memory.State
	differencesAreExpected := t.observed.ChangingHome
	if knownToDiffer(localState.Cluster, t.memory.GroupCluster.Identity) && !differencesAreExpected {
		return Finding{Fault: OtherCluster}
	}
	if !localState.isKnown() {
		return Finding{}
	}
	for _, p := range t.partners {
		if !t.isTrustworthy(p) {
			continue
		}
		hasOutdatedShares := p.State.SharesRevision > localState.SharesRevision && p.State.Shares != localState.Shares
		if hasOutdatedShares && !differencesAreExpected {
			return Finding{Fault: OutdatedShares, Partner: p.name}
		}
		if t.lacksRoutesOf(p) {
			return Finding{Fault: MissingRoutes, Partner: p.name}
		}
	}
	return Finding{}
}

func (t *Tracker) isTrustworthy(p *partner) bool {
	if !p.State.isKnown() || p.Unfit {
		return false
	}
	readsOtherCluster := knownToDiffer(p.State.Cluster, t.memory.GroupCluster.Identity)
	return !readsOtherCluster && t.isAlive(p)
}

// lacksRoutesOf reports whether this host is unfit because it lacks most of a partner's routes.
//
// It compares this host's PeakRoutes instead of its current number of routes. That matters after a mass deletion. Suppose that 3 of 200
// routes are left. This host has accepted the deletion and serves 3, while the partner's loss guard still serves 200. This host's
// PeakRoutes of 200 then shows that it is not at fault.
func (t *Tracker) lacksRoutesOf(p *partner) bool {
	memory := &t.memory
	switch {
	case !isLessThanHalf(memory.PeakRoutes, p.State.Routes): // This host has had enough routes.
		return false
	case p.LossGuardActive: // The partner guards routes that may have vanished by mistake, and this host cannot serve them.
		return true
	case memory.LacksGroupRoutes: // The fault was found earlier, and lasts until the routes arrive.
		return true
	case memory.HasServedGroupRoutes: // This host once had the group's routes, so the partner's must have grown since. It stays fit.
		return false
	}
	// This host is new, and has less than half of the partner's routes. That is a fault, unless the partner has an outdated view of the same
	// cluster. The partner's extra routes may then have been deleted.
	partnerReadsSource := p.FailingSources&MainSourceBit == 0
	partnerIsCurrent := p.HasAppliedState && partnerReadsSource
	sameCluster := memory.State.Cluster != "" && memory.State.Cluster == p.State.Cluster
	extraRoutesMayBeDeleted := sameCluster && !partnerIsCurrent
	return !extraRoutesMayBeDeleted
}

func (t *Tracker) hasRoutesOfGroup(now time.Time) bool {
	if !t.hasAppliedState() {
		return false
	}
	hasComparedWithPartner := false
	for _, p := range t.partners {
		if !t.isTrustworthy(p) {
			continue
		}
		if isLessThanHalf(t.memory.PeakRoutes, p.State.Routes) {
			return false
		}
		// A partner without routes proves little, because the routes may be on a host that has not reported yet. So such a partner counts only
		// once every live host has reported.
		allLiveHostsReported := len(t.partners) >= len(t.aliveMembers)
		if p.State.Routes > 0 || allLiveHostsReported {
			hasComparedWithPartner = true
		}
	}
	if hasComparedWithPartner {
		return true
	}
	return !t.memory.LacksGroupRoutes && t.memory.State.Routes > 0 && now.Sub(t.firstAppliedAt) >= establishedAfter
}

// Accept implements `headgate accept`. It makes this host's cluster the group's cluster, or stops waiting for missing routes. It
// returns the fault that this has resolved, or "".
//
// Operators also run that command on every host just to confirm a mass deletion. Accept therefore refuses a cluster that looks like a
// configuration mistake.
func (t *Tracker) Accept(now time.Time) (Fault, error) {
	memory := &t.memory
	fault := t.unfitReason.Fault
	mostRoutes := memory.PeakRoutes
	for _, p := range t.partners {
		if !t.isTrustworthy(p) {
			continue
		}
		mostRoutes = max(mostRoutes, p.State.Routes)
		if knownToDiffer(memory.State.Cluster, p.State.Cluster) {
			if err := t.checkClusterIsIntended(p); err != nil {
				return "", err
			}
			fault = OtherCluster
		}
	}
	if fault != OtherCluster && fault != MissingRoutes {
		return "", nil
	}
	if fault == OtherCluster && memory.State.Routes == 0 {
		return "", fmt.Errorf("this host reads the cluster %s, which has no routes and is not the cluster of its group: "+
			"correct its kubeconfig, or create the routes first", memory.State.Cluster)
	}
	if fault == OtherCluster {
		t.confirmCluster()
	} else {
		memory.PeakRoutes = mostRoutes // act as if this host had once served the partners' routes
	}
	t.evaluate(now)
	return fault, nil
}

func (t *Tracker) checkClusterIsIntended(p *partner) error {
	localState := &t.memory.State
	if isLessThanHalf(localState.Routes, p.State.Routes) {
		return fmt.Errorf("this host reads another cluster than %s, and has only %d routes instead of %d: "+
			"correct its kubeconfig, or give all hosts the new kubeconfig and reload them", p.name, localState.Routes, p.State.Routes)
	}
	if p.State.Home != "" && p.State.Home != localState.Home {
		return fmt.Errorf("the group has made %s its primary cluster, and accepting this host's cluster would undo that move: copy the setting "+
			"clusters and its kubeconfigs from %s, and run `headgate reload`; to move back on purpose, use `headgate clusters home`",
			p.State.Home, p.name)
	}
	return nil
}
