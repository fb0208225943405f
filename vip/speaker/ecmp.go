package speaker

import "time"

const (
	// joinDelay is how long a host says that it joins before it announces. Routers then send it packets of the others' connections, for which all
	// hosts must be prepared.
	joinDelay = 300 * time.Millisecond
	// leaveDelay is how long better hosts must serve a VIP before this one withdraws it. Of two hosts that are drained at the same moment, each
	// hears of the other in time.
	leaveDelay = 100 * time.Millisecond
)

// standing orders the hosts of a VIP of the mode ByAll. A host announces it unless one of a higher standing does. The order is strict and does not
// depend on who announces, so two hosts never keep yielding to each other.
type standing int

const (
	unfit standing = iota // below every host whose proxy is ready
	stopping
	drained
	inService // among these hosts the grade decides: see givesWay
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

// servedAbove reports whether a ready host of a higher standing announces the VIP.
func (m *machine) servedAbove(u *vipState, s standing) bool {
	for _, p := range m.members {
		e := p.state.find(u.id)
		if p.alive && e != nil && e.Claim == claimActive && p.readyFor(e) && standingOf(p.state) > s {
			return true
		}
	}
	return false
}

// decideShared decides whether this host is one of those that announce a VIP of the mode ByAll.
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

// withdrawal says why this host should not announce the VIP, or that it should.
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

// servesUnready reports whether extentOf leaves something to announce although the proxy is not ready.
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

// wantsShared is wants for the mode ByAll.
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
