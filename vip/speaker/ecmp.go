package speaker

import "time"

// This file handles virtual IPs (VIPs) in the mode ByAll. Such a VIP has no single owner. All healthy hosts announce it by BGP, and
// routers spread the connections over them (ECMP). The state Active means that this host announces the VIP.
const (
	// joinDelay is the notice that a host gives the other hosts before it announces a VIP. Routers then redistribute existing
	// connections, so all hosts must be ready to forward packets to each other.
	joinDelay = 300 * time.Millisecond
	// leaveDelay is how long better hosts must serve a VIP before this host withdraws it. If two hosts are drained at the same moment,
	// the delay lets each learn of the other, so that they do not both withdraw.
	leaveDelay = 100 * time.Millisecond
)

// serviceTier ranks hosts by their willingness to serve. A host announces a VIP unless a host in a higher tier announces it. The tier
// does not depend on who announces, so two hosts never keep yielding to each other.
type standing int

const (
	unfit standing = iota // below every host whose proxy is ready
	stopping
	drained
	inService // among these hosts, their health decides; see yieldsToHealthier
)

func standingOf(host *message) standing {
	switch {
	case host.Leaving:
		return stopping
	case host.Draining:
		return drained
	}
	return inService
}

func (m *machine) standing() standing {
	return standingOf(&message{Leaving: !m.stopping.IsZero(), Draining: m.draining})
}

// isAnnouncedAbove reports whether another ready host in a higher tier announces the VIP. With tierNotReady, any ready host counts.
func (m *machine) servedAbove(u *vipState, s standing) bool {
	for _, p := range m.members {
		e := p.state.find(u.id)
		if p.alive && e != nil && e.Claim == claimActive && p.readyFor(e) && standingOf(p.state) > s {
			return true
		}
	}
	return false
}

// decideECMP starts or stops announcing the VIP. A withdrawal in favour of better hosts (HandedOver) waits for leaveDelay, and any
// other withdrawal is immediate.
func (m *machine) decideShared(u *vipState, now time.Time) {
	if u.state == Active {
		m.noteVerdict(u, m.sharedView(u).best, now)
	}
	c, stays := m.withdrawal(u, now)
	if stays || c.reason != HandedOver || u.state != Active {
		u.bgp.leaving = time.Time{}
	} else if u.bgp.leaving.IsZero() {
		u.bgp.leaving = now
	}
	switch {
	case u.state == Active && !stays && (c.reason != HandedOver || now.Sub(u.bgp.leaving) >= leaveDelay):
		u.bgp.gaveWay = m.givesWay(u, now)
		m.giveUp(u, now, c)
	case u.state == Backup && stays && m.stopping.IsZero() && (m.healthFor(u).Ready || u.bgp.path.KernelOnly):
		m.join(u, now)
	default:
		u.bgp.joining = time.Time{}
	}
}

// checkWithdrawal reports whether this host should announce the VIP. If not, it also returns the state change with the reason.
func (m *machine) withdrawal(u *vipState, now time.Time) (c change, stays bool) {
	c.to = Backup
	switch why := m.obstacle(u, now); {
	case u.released:
		c.reason = Released
	case why != "":
		c.reason = LinkDown
		c.detail = why
	case !m.healthFor(u).Ready && !m.servesUnready(u):
		c.reason = ProxyNotReady
		c.detail = m.health.Reason
	case m.servedAbove(u, m.standing()):
		c.reason = HandedOver
		c.detail = "other hosts announce it"
	case m.givesWay(u, now):
		c.reason = HandedOver
		c.detail = "healthier hosts announce it"
	default:
		return c, true
	}
	return c, false
}

// servesWithoutReadyProxy reports whether announcing is useful although the proxy is not ready. Either the kernel serves some
// addresses by itself, or the proxy is merely unresponsive and no ready host announces the VIP.
func (m *machine) servesUnready(u *vipState) bool {
	return m.health.Why != Forbidden && u.bgp.path.KernelOnly || m.health.Why == Silent && !m.servedAbove(u, unfit)
}

// join announces the VIP after joinDelay, or at once if no other host serves it.
func (m *machine) join(u *vipState, now time.Time) {
	if u.bgp.joining.IsZero() {
		u.bgp.joining = now
	}
	if m.servedAbove(u, unfit) && now.Sub(u.bgp.joining) < joinDelay {
		return
	}
	u.bgp.joining = time.Time{}
	u.bgp.gaveWay = false
	u.takenAlone = m.alone()
	u.moves++
	m.change(u, now, change{to: Active, reason: Joined})
}

// describeECMPIntent says what this host is doing about the VIP, for the status output.
func (m *machine) wantsShared(u *vipState, now time.Time) string {
	c, _ := m.withdrawal(u, now)
	switch {
	case u.state == Active && u.bgp.extent == kernelOnly:
		return "announces only the addresses that need no proxy"
	case u.state == Active && !m.healthFor(u).Ready:
		return "announces it although its proxy is not ready, for no other host can serve it"
	case u.state == Active:
		return "announces it"
	case !u.bgp.joining.IsZero():
		return "is about to announce it"
	case !m.healthFor(u).Ready:
		return "waits for the proxy: " + m.health.Reason
	case c.reason == Released, c.reason == LinkDown:
		return "cannot announce it: " + m.obstacle(u, now)
	}
	return "leaves it to other hosts"
}
