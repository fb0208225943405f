package speaker

import "time"

// In the mode ByAll, to "join" means to start announcing the VIP, and to "withdraw" means to stop. The state Active means that this host
// announces the VIP, and Backup that it does not.
//
// A host also withdraws if "better" hosts announce the VIP. A host is better if it is healthier, or more willing to serve (see
// serviceTier).

const (
	// joinDelay is the notice that a host gives the other hosts before it announces a VIP. Routers then redistribute existing
	// connections, so all hosts must be ready to forward packets to each other.
	joinDelay = 300 * time.Millisecond
	// leaveDelay is how long better hosts must serve a VIP before this host withdraws it. Suppose that two hosts are drained at the same
	// moment. During the delay, each learns that the other is drained too, so they do not both withdraw.
	leaveDelay = 100 * time.Millisecond
)

// serviceTier ranks hosts by their willingness to serve. A host announces a VIP unless a host in a higher tier announces it. For example, a
// drained host withdraws the VIP if a host in service announces it, but keeps announcing it if all other hosts are drained too. Withdrawing
// does not change a host's tier, so two hosts cannot keep giving way to each other in turn.
type serviceTier int

const (
	tierNotReady serviceTier = iota // no host has this tier; it serves as a lower bound that every ready host exceeds
	tierStopping
	tierDrained
	tierInService // among these hosts, the less healthy ones withdraw
)

func tierOf(host *message) serviceTier {
	switch {
	case host.Leaving:
		return tierStopping
	case host.Draining:
		return tierDrained
	}
	return tierInService
}

func (m *machine) ownTier() serviceTier {
	return tierOf(&message{Leaving: m.isStopping(), Draining: m.drainedByAdmin})
}

func (m *machine) isAnnouncedByReadyMember(vip *vipState) bool {
	return m.isAnnouncedInHigherTier(vip, tierNotReady)
}

func (m *machine) isAnnouncedInHigherTier(vip *vipState, tier serviceTier) bool {
	for _, peer := range m.members {
		peerEntry := peer.lastMessage.entryFor(vip.id)
		announces := peer.alive && peerEntry != nil && peerEntry.Claim == claimActive
		if announces && peer.readyFor(peerEntry) && tierOf(peer.lastMessage) > tier {
			return true
		}
	}
	return false
}

func (m *machine) decideECMP(vip *vipState, now time.Time) {
	if vip.state == Active {
		// This host yields to a healthier host only if the difference lasts for a while. So compare this host with the best of the other
		// announcing hosts, and update the timers that measure how long the difference has lasted. checkWithdrawal reads those timers.
		comparisonWithBestHost := m.buildECMPView(vip).bestVerdict
		m.updateHandoverTimers(vip, comparisonWithBestHost, now)
	}
	withdrawal, shouldAnnounce := m.checkWithdrawal(vip, now)
	wantsToWithdraw := vip.state == Active && !shouldAnnounce
	wantsToJoin := vip.state == Backup && shouldAnnounce && !m.isStopping()
	leavesToBetterHosts := wantsToWithdraw && withdrawal.reason == HandedOver
	if !leavesToBetterHosts {
		vip.bgp.leavingSince = time.Time{}
	} else if vip.bgp.leavingSince.IsZero() {
		vip.bgp.leavingSince = now
	}
	waitsToLeave := leavesToBetterHosts && now.Sub(vip.bgp.leavingSince) < leaveDelay
	hasSomethingToServe := m.proxyHealthFor(vip).Ready || vip.hasAddressThatNeedsNoProxy()
	switch {
	case wantsToWithdraw && !waitsToLeave:
		// Remember if poor health is the cause, because the conditions for joining again are then stricter.
		vip.bgp.withdrawnForHealth = m.yieldsToHealthier(vip, now)
		m.giveUp(vip, now, withdrawal)
	case wantsToJoin && hasSomethingToServe:
		m.join(vip, now)
	default:
		vip.bgp.joiningSince = time.Time{} // cancel a join that is waiting for joinDelay
	}
}

func (vip *vipState) hasAddressThatNeedsNoProxy() bool { return vip.bgp.combinedPath.KernelOnly }

func (m *machine) checkWithdrawal(vip *vipState, now time.Time) (withdrawal stateChange, shouldAnnounce bool) {
	withdrawal.to = Backup
	switch obstacle := m.obstacle(vip, now); {
	case vip.releasedByAdmin:
		withdrawal.reason = Released
	case obstacle != "":
		withdrawal.reason = LinkDown
		withdrawal.detail = obstacle
	case !m.proxyHealthFor(vip).Ready && !m.servesWithoutReadyProxy(vip):
		withdrawal.reason = ProxyNotReady
		withdrawal.detail = m.proxyHealth.Reason
	case m.isAnnouncedInHigherTier(vip, m.ownTier()):
		withdrawal.reason = HandedOver
		withdrawal.detail = "other hosts announce it"
	case m.yieldsToHealthier(vip, now):
		withdrawal.reason = HandedOver
		withdrawal.detail = "healthier hosts announce it"
	default:
		return withdrawal, true
	}
	return withdrawal, false
}

// servesWithoutReadyProxy reports whether announcing is useful although the proxy is not ready. Either the kernel serves some
// addresses by itself, or the proxy is merely unresponsive and no ready host announces the VIP.
func (m *machine) servesWithoutReadyProxy(vip *vipState) bool {
	hostMayServe := m.proxyHealth.Cause != MustNotServe
	if hostMayServe && vip.hasAddressThatNeedsNoProxy() {
		return true
	}
	return m.proxyHealth.Cause == ProxyUnresponsive && !m.isAnnouncedByReadyMember(vip)
}

// join announces the VIP after joinDelay, or at once if no other host serves it. It does not block: the first call starts the delay, and
// a later call completes the join.
func (m *machine) join(vip *vipState, now time.Time) {
	if vip.bgp.joiningSince.IsZero() {
		vip.bgp.joiningSince = now
	}
	// Give notice only if some other ready host announces the VIP. Otherwise clients are waiting for this host.
	if m.isAnnouncedByReadyMember(vip) && now.Sub(vip.bgp.joiningSince) < joinDelay {
		return
	}
	vip.bgp.joiningSince = time.Time{}
	vip.bgp.withdrawnForHealth = false
	vip.takenAlone = m.isAlone() // If this host has heard from no other host yet, it may later withdraw without the usual delay.
	vip.takeovers++
	m.changeState(vip, now, stateChange{to: Active, reason: Joined})
}

func (m *machine) describeECMPIntent(vip *vipState, now time.Time) string {
	withdrawal, _ := m.checkWithdrawal(vip, now)
	switch {
	case vip.state == Active && vip.bgp.scope == announceKernelOnly:
		return "announces only the addresses that need no proxy"
	case vip.state == Active && !m.proxyHealthFor(vip).Ready:
		return "announces it although its proxy is not ready, because no other host can serve it"
	case vip.state == Active:
		return "announces it"
	case !vip.bgp.joiningSince.IsZero():
		return "is about to announce it"
	case !m.proxyHealthFor(vip).Ready:
		return "waits for the proxy: " + m.proxyHealth.Reason
	case withdrawal.reason == Released, withdrawal.reason == LinkDown:
		return "cannot announce it: " + m.obstacle(vip, now)
	}
	return "leaves it to other hosts"
}
