package speaker

// This file decides on voluntary moves of a virtual IP (VIP), which are not forced by a dead host or by a command. A VIP moves
// voluntarily when another host of the group (a member) is healthier, has a newer configuration, or has a higher priority.
//
// The functions here decide how long a verdict of served.Compare must last before a VIP moves.

import (
	"time"

	"headgate/vip/election"
	"headgate/vip/grade"
	"headgate/vip/served"
)

// steadierHandoverDelay is the delay before a handover to a Steadier member. It is long, because this host has not missed an update yet.
const steadierHandoverDelay = 2 * time.Minute

func (m *machine) ownHost(vip *vipState) served.Host {
	if vip.Independent {
		return served.Host{Level: m.ownLevel(vip)}
	}
	return served.Host{Grade: m.grade, Level: m.ownLevel(vip), State: m.loadedConfig}
}

func (m *machine) memberHost(peer *member, peerEntry *entry) served.Host {
	if peerEntry.independent {
		return served.Host{Level: m.memberLevel(peer, peerEntry)}
	}
	return served.Host{Grade: peer.grade, Level: m.memberLevel(peer, peerEntry), State: peer.lastMessage.LoadedConfig}
}

func (m *machine) compareMember(vip *vipState, peer *member, peerEntry *entry) served.Verdict {
	own, other := m.ownHost(vip), m.memberHost(peer, peerEntry)
	verdict := served.Compare(&own, &other)
	// A member that does not probe the cluster's nodes may only seem better, because it would not notice if it could not reach them.
	// For example, this host A is slightly impaired, B sends no probes, and C reports that it cannot reach the nodes. B may have the same
	// fault as C. So the verdict about B is lowered to Preferred, and A keeps the VIP. Otherwise it could circle forever, from A to B to C.
	//
	// This caution is dropped if this host's configuration does not match its group, because almost any other host then serves better.
	mayOnlySeemBetter := verdict > served.Preferred && other.IsNotProbingNodes() && !own.IsNotProbingNodes()
	if mayOnlySeemBetter && !m.mismatchesGroup() && m.onlyOthersCannotReachNodes() {
		return served.Preferred
	}
	return verdict
}

func (m *machine) onlyOthersCannotReachNodes() bool {
	if m.grade.Has(grade.NodesUnreachable) {
		return false
	}
	for _, peer := range m.members {
		if peer.alive && peer.grade.Has(grade.NodesUnreachable) {
			return true
		}
	}
	return false
}

// mismatchesGroup reports whether this host's configuration does not match its group, for example because it reads another cluster.
func (m *machine) mismatchesGroup() bool {
	own := served.Host{State: m.loadedConfig}
	for _, peer := range m.members {
		if peer.alive && peer.lastMessage != nil && own.UnfitComparedTo(&served.Host{State: peer.lastMessage.LoadedConfig}) {
			return true
		}
	}
	return m.loadedConfig.Is(served.Unfit)
}

// hasUncheckedConfig reports whether host has just started, and has yet to compare its configuration with that of another host, partner. It
// returns false if partner has published no configuration, because there is then nothing to wait for.
func hasUncheckedConfig(host, partner served.Summary) bool {
	return host.Is(served.Unchecked) && partner.Known()
}

// best is the highest verdict among the members.
func (m *machine) updateHandoverTimers(vip *vipState, best served.Verdict, now time.Time) {
	// With IgnoreGrade, this host keeps its VIPs regardless of health, except those that it cannot fully serve (impeded VIPs).
	if m.IgnoreGrade && !vip.impeded {
		best = served.Equal
	}
	vip.handoverDelays.update(best, now)
}

// isHandoverDue reports whether a member has been better for long enough. The delay gives other hosts time to notice a fault that
// affects them too.
func (m *machine) isHandoverDue(vip *vipState, now time.Time) bool {
	if vip.handoverDelays.long.hasRunFor(steadierHandoverDelay, now) {
		return true
	}
	if !vip.handoverDelays.short.isRunning() {
		return false
	}
	// The short delay is skipped in two cases:
	//   - The VIP is impeded: this host cannot fully serve it because of its own settings.
	//   - This host is still starting, and took the VIP only because it had not heard from any member yet.
	takenPrematurely := vip.takenAlone && m.isBooting()
	if vip.impeded || takenPrematurely {
		return true
	}
	shortDelay := handoverDelayFor(m.ownLevel(vip))
	return vip.handoverDelays.short.hasRunFor(shortDelay, now)
}

func (m *machine) preferredOwner(vip *vipState, policy election.Policy, candidates []election.Candidate, now time.Time) election.Host {
	pinHolds := vip.pin.holdsAt(m.ownLevel(vip))
	currentOwner := m.Host
	if pinHolds || m.drainedByAdmin { // The administrator has decided, so health is not compared.
		vip.handoverDelays.stop()
		return election.Owner(policy, candidates, currentOwner)
	}
	rated := m.rateCandidates(vip, candidates)
	m.updateHandoverTimers(vip, rated.bestVerdict, now)
	if m.isHandoverDue(vip, now) {
		return election.Rank(vip.Name, rated.healthier)[0].Host
	}
	// While a handover to a healthier member is waiting for its delay, the VIP does not move because of priorities.
	handoverIsPending := vip.handoverDelays.long.isRunning()
	onlyThisHostCompetes := len(rated.byPriority) == 1
	if handoverIsPending || onlyThisHostCompetes {
		return currentOwner
	}
	return election.Owner(policy, rated.byPriority, currentOwner)
}

// ratedCandidates groups the candidates for a VIP by the reason for which they may get it from this host.
type ratedCandidates struct {
	bestVerdict served.Verdict       // the highest verdict about any member, and at least Equal
	healthier   []election.Candidate // the members that get the VIP once the handover delay is over
	byPriority  []election.Candidate // this host, and the members that may preempt it
}

func (m *machine) rateCandidates(vip *vipState, candidates []election.Candidate) ratedCandidates {
	rated := ratedCandidates{bestVerdict: served.Equal}
	competeByPriority := func(c election.Candidate) {
		c.Level = 0 // With equal levels, the election goes by priority.
		rated.byPriority = append(rated.byPriority, c)
	}
	for _, c := range candidates {
		peer := m.members[c.Host]
		if isThisHost := peer == nil; isThisHost {
			competeByPriority(c)
			continue
		}
		if !c.Ready || c.Draining {
			continue
		}
		if !vip.Independent && hasUncheckedConfig(peer.lastMessage.LoadedConfig, m.loadedConfig) {
			continue
		}
		peerEntry := peer.lastMessage.entryFor(vip.id)
		verdict := m.compareMember(vip, peer, peerEntry)
		rated.bestVerdict = max(rated.bestVerdict, verdict)
		if verdict >= served.Steadier {
			rated.healthier = append(rated.healthier, c)
		}
		if verdict >= served.Equal && m.mayPreempt(vip, peer, m.memberLevel(peer, peerEntry)) {
			competeByPriority(c)
		}
	}
	return rated
}

// mayPreempt reports whether a member that serves no worse than this host may take the VIP because of its priority. The member must not
// have set HoldsBack, as it does while it is preparing or recovering from a fault. Its grade must be current, so that priorities
// never move a VIP between faulty hosts. The only exception is a pair of hosts that both run without a daemon.
func (m *machine) mayPreempt(vip *vipState, peer *member, memberLevel int) bool {
	if vip.impeded || peer.lastMessage.HoldsBack {
		return false
	}
	if memberLevel == 0 {
		return true
	}
	return !vip.Independent && m.bothWithoutDaemon(peer)
}

// bothWithoutDaemon reports whether both hosts run only the VIP process, without the headgate daemon. Such hosts are never current,
// so they are treated as if they were.
func (m *machine) bothWithoutDaemon(peer *member) bool {
	return m.grade.HasOnly(grade.NoDaemon) && peer.grade.HasOnly(grade.NoDaemon)
}

// The rest of this file is about the mode ByAll, in which a VIP has no single owner.

// ecmpView compares this host with the members that could announce a VIP in the mode ByAll.
type ecmpView struct {
	hosts                int // the hosts that could announce the VIP, including this host
	rankedAhead          int // the members that are healthier, or equally healthy with a name that sorts first
	announcingAndNoWorse int // the members that announce the VIP and serve at least as well as this host
	announcing           int // the members that announce the VIP
	// bestVerdict is the highest verdict about a host that announces the VIP.
	bestVerdict served.Verdict
	// mayServeWorse is set if this host might serve worse than one that announces the VIP.
	mayServeWorse bool
}

func (m *machine) buildECMPView(vip *vipState) ecmpView {
	view := ecmpView{hosts: 1}
	for _, peer := range m.members {
		peerEntry := peer.lastMessage.entryFor(vip.id)
		if !peer.alive || !peer.canOwn(peerEntry) || peer.lastMessage.Draining {
			continue
		}
		view.hosts++
		verdict := m.compareMember(vip, peer, peerEntry)
		winsTie := verdict == served.Equal && peer.host < m.Host
		if verdict > served.Equal || winsTie {
			view.rankedAhead++
		}
		if peerEntry.Claim != claimActive {
			continue
		}
		view.announcing++
		// yieldsToHealthier keeps a starting host out while this count is high enough. A host without a daemon never finishes starting. So a
		// member without a daemon is not counted by such a host, which would otherwise stay out forever.
		if verdict >= served.Equal && !m.bothWithoutDaemon(peer) {
			view.announcingAndNoWorse++
		}
		// This host may serve worse than the member if the member is better, if the two cannot be compared, or if this host has not compared its
		// configuration yet. A partial fault of this host (LessImpaired) does not count here, because it has its own rule after the loop.
		memberIsBetter := verdict > served.Equal && verdict != served.LessImpaired
		notComparedYet := hasUncheckedConfig(m.loadedConfig, peer.lastMessage.LoadedConfig)
		if verdict == served.Unrelated || memberIsBetter || notComparedYet {
			view.mayServeWorse = true
		}
		// Do not leave the VIP to a member whose own configuration is still unchecked.
		if vip.Independent || !hasUncheckedConfig(peer.lastMessage.LoadedConfig, m.loadedConfig) {
			view.bestVerdict = max(view.bestVerdict, verdict)
		}
	}
	// A host with a partial fault, such as a full disk, may withdraw only if at least half of the hosts go on announcing the VIP. If this host
	// is needed for that, bestVerdict is reset to Equal, which keeps it from withdrawing.
	//
	// For example, the disks of three of four hosts are full. All hosts agree on one ranking. The last two in that ranking withdraw, as long
	// as the first two announce the VIP. The second host has a full disk too, but stays.
	canBeSpared := view.rankedAhead >= view.halfOfHosts() && view.announcingAndNoWorse >= view.halfOfHosts()
	if view.bestVerdict == served.LessImpaired && !canBeSpared {
		view.bestVerdict = served.Equal
	}
	return view
}

func (v ecmpView) halfOfHosts() int { return (v.hosts + 1) / 2 }

func (m *machine) yieldsToHealthier(vip *vipState, now time.Time) bool {
	if vip.state == Active {
		return m.isHandoverDue(vip, now)
	}
	view := m.buildECMPView(vip)
	if vip.Independent {
		return view.bestVerdict > served.Equal
	}
	if view.mayServeWorse || view.bestVerdict > served.Equal {
		return true
	}
	if view.announcing > 0 && m.mismatchesGroup() {
		return true
	}
	// The comparison shows no better host. But if this host is recovering, starting or still faulty, its configuration may be outdated. So it
	// stays out as long as it is not needed, which is while at least half of the hosts announce the VIP and serve at least as well.
	stillFaulty := vip.bgp.withdrawnForHealth && m.ownLevel(vip) > 0
	mayBeOutdated := m.isReluctantToTakeVIPs(now) || m.isBooting() || stillFaulty
	return mayBeOutdated && view.announcingAndNoWorse >= view.halfOfHosts()
}
