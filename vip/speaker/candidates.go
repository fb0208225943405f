package speaker

import (
	"slices"
	"time"

	"headgate/vip/election"
	"headgate/vip/grade"
	"headgate/vip/served"
)

// obstacle does not cover the health of the proxy.
func (m *machine) obstacle(vip *vipState, now time.Time) string {
	for _, name := range vip.interfaces {
		switch link := m.links[name]; {
		case !link.Up:
			return name + " is down or does not exist"
		case link.BareReason != "":
			return link.BareReason
		// A /32 address brings no route of its own, so the host may be unable to respond for it, for example if the interface has no route.
		case vip.onlyIPv4Slash32 && link.UnreachableReason != "":
			return link.UnreachableReason
		}
	}
	switch {
	case vip.isWithheld():
		return "the proxy does not know its Ingress class yet"
	case len(vip.Addresses) == 0: // all its addresses were added at run time, and no probe has shown yet that any of them is free
		return "its addresses are still being probed, or other machines use them: see 'headgate services'"
	case vip.releasedByAdmin:
		return "released by the administrator: 'headgate undrain' or 'headgate vip move' makes it a candidate again"
	case now.Before(vip.kernelBackoff.until):
		return "the kernel refused its addresses"
	case vip.Mode.BGP():
		return m.bgpObstacle(vip)
	}
	return ""
}

func (m *machine) candidates(vip *vipState, now time.Time) []election.Candidate {
	list := []election.Candidate{m.ownCandidate(vip, now)}
	// hosts runs parallel to list, and has each candidate's health and loaded configuration.
	hosts := make([]served.Host, 0, MaxHosts)
	hosts = append(hosts, m.ownHost(vip))
	for _, peer := range m.members {
		peerEntry := peer.lastMessage.entryFor(vip.id)
		if !peer.alive || peerEntry == nil {
			continue
		}
		hosts = append(hosts, m.memberHost(peer, peerEntry))
		canOwnSince, canOwn := peer.canOwnSince[vip.id] // the map has no entry while the member cannot own the VIP
		// If this host has offered the VIP to the member, and the member has not taken it, the member counts as not ready for a while.
		recentlyIgnoredOffer := vip.handover.skips(peer.host, now)
		list = append(list, election.Candidate{
			Host: peer.host, Priority: peerEntry.Priority, Draining: peer.lastMessage.Draining,
			Ready:   canOwn && !recentlyIgnoredOffer,
			Settled: canOwn && now.Sub(canOwnSince) >= vip.PreemptDelay,
		})
	}
	setLevels(list, hosts)
	return list
}

// setLevels ranks the candidates by how well they would serve. It sets each candidate's Level to the number of ready hosts that are
// healthier or have a newer configuration, so 0 is the best. hosts[i] describes candidates[i], and hosts[0] is this host.
func setLevels(candidates []election.Candidate, hosts []served.Host) {
	isUnhealthyOrDiffers := func(h served.Host) bool {
		return h.Level != grade.Current.Level() || h.State != hosts[0].State
	}
	if !slices.ContainsFunc(hosts, isUnhealthyOrDiffers) {
		return // usually all hosts are healthy and serve the same configuration, so all levels stay 0
	}
	for i := range hosts {
		for j := range hosts {
			if i == j || !candidates[j].Ready {
				continue
			}
			otherServesBetter := served.Compare(&hosts[i], &hosts[j]) > served.Equal
			if otherServesBetter {
				candidates[i].Level++
			}
		}
	}
}

// ownCandidate returns this host as a candidate. An obstacle makes it not ready only if it does not own the VIP yet. If it is the owner
// (the state Active), decideActive deals with an obstacle by giving the VIP up or handing it over.
func (m *machine) ownCandidate(vip *vipState, now time.Time) election.Candidate {
	ready := m.proxyHealthFor(vip).Ready
	if ready && vip.state != Active {
		ready = m.obstacle(vip, now) == ""
	}
	return election.Candidate{
		Host: m.Host, Priority: vip.priority(), Draining: m.drainedByAdmin, Settled: true, Ready: ready,
	}
}

func (m *machine) strongestLiveOwner(vip *vipState) (*member, *entry) {
	return m.strongestOwner(vip, func(peer *member) bool { return peer.alive })
}

// strongestOwner returns the member that reports owning the VIP, with its entry for the VIP, or nil if there is none. If several report
// ownership, the highest term wins, and then the election rank.
func (m *machine) strongestOwner(vip *vipState, include func(*member) bool) (*member, *entry) {
	var best *member
	var bestEntry *entry
	for _, peer := range m.members {
		peerEntry := peer.lastMessage.entryFor(vip.id)
		if peerEntry == nil || peerEntry.Claim != claimActive || !include(peer) {
			continue
		}
		isStronger := best == nil || peerEntry.Term > bestEntry.Term
		if !isStronger && peerEntry.Term == bestEntry.Term {
			isStronger = ranksBefore(vip, peer, peerEntry, best.host, bestEntry.Priority)
		}
		if isStronger {
			best = peer
			bestEntry = peerEntry
		}
	}
	return best, bestEntry
}

func ranksBefore(vip *vipState, peer *member, peerEntry *entry, other election.Host, otherPriority uint8) bool {
	return election.Better(vip.Name, election.Candidate{Host: peer.host, Priority: peerEntry.Priority},
		election.Candidate{Host: other, Priority: otherPriority})
}
