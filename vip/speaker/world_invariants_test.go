package speaker

import (
	"time"

	"headgate/vip/election"
)

// This file has the invariants that the failover simulation in world_test.go checks after every event. The main invariant is that two
// hosts own the same virtual IP (VIP) only briefly. These are the limits for such a split brain.
const (
	// maxSplitWithHeartbeats applies to owners that exchange heartbeats. It allows for a few lost heartbeats.
	togetherBound = 400 * time.Millisecond
	// maxSplitOnSameLink applies to owners on the same layer 2 network, even if they can only notice each other through ARP.
	shadowBound = 10 * time.Second
)

// checkInvariants fails the test if the simulated hosts violate an invariant.
func (w *world) checkInvariants() {
	for _, v := range w.vips {
		w.lookAt(v)
	}
}

// checkVIP checks each pair of hosts for a split brain, and records the longest time for which no host has served the VIP.
func (w *world) lookAt(v VIP) {
	reachable := false
	for i, a := range w.hosts {
		if a.serves(v) {
			reachable = true
		}
		for _, b := range w.hosts[i+1:] {
			both := a.speaksFor(v) && b.speaksFor(v)
			c := couple{v.Name, a.index, b.index}
			l2 := a.reaches(b) && b.reaches(a)
			session := l2 && a.sessionTo[b.index] && b.sessionTo[a.index]
			w.bound(w.together, "with heartbeats", c, both && session, togetherBound)
			w.bound(w.shadowed, "on the same link", c, both && l2 && a.knows(b), shadowBound)
		}
	}
	if reachable {
		delete(w.gapFrom, v.Name)
		return
	}
	if _, open := w.gapFrom[v.Name]; !open {
		w.gapFrom[v.Name] = w.now
	}
	w.gaps[v.Name] = max(w.gaps[v.Name], w.now-w.gapFrom[v.Name])
}

// eitherKnows reports whether one of the two hosts has received the other's state. Otherwise the limit does not apply, because a
// healthy owner never gives way to an unknown machine. Only the ARP probe before a takeover then prevents a second owner.
func (h *simHost) knows(other *simHost) bool {
	knows := func(a, b *simHost) bool {
		return a.running() && a.machine.members[b.name] != nil && a.machine.members[b.name].state != nil
	}
	return knows(h, other) || knows(other, h)
}

// couple is two hosts, by index, and a VIP.
type couple struct {
	vip  string
	a, b int
}

// limitSplitBrain tracks in since when a pair's split brain began, and fails the test if it lasts longer than limit.
func (w *world) bound(since map[couple]time.Duration, kind string, c couple, so bool, most time.Duration) {
	begin, open := since[c]
	switch {
	case !so && open:
		delete(since, c)
	case so && !open:
		since[c] = w.now
	case so:
		w.longest[kind] = max(w.longest[kind], w.now-begin)
		if w.now-begin > most {
			w.fail("%s: %s and %s have both owned it (%s) for %s", c.vip, w.hosts[c.a].name, w.hosts[c.b].name, kind, w.now-begin)
		}
	}
}

// owners returns the hosts whose running process considers itself the owner, and whose kernel has the address.
func (w *world) owners(v VIP) []election.Host {
	var list []election.Host
	for _, h := range w.hosts {
		if h.speaksFor(v) {
			list = append(list, h.name)
		}
	}
	return list
}

// holders returns the hosts whose kernel has the address, even if their process has ended.
func (w *world) holders(v VIP) []election.Host {
	var list []election.Host
	for _, h := range w.hosts {
		if h.holds(v.Addresses[0].IP) {
			list = append(list, h.name)
		}
	}
	return list
}

func (h *simHost) speaksFor(v VIP) bool {
	return len(h.kernel) > 0 && h.running() && h.vipState(v).state == Active && h.holds(v.Addresses[0].IP)
}

// serves reports that a client that sends to this host is served.
func (h *simHost) serves(v VIP) bool {
	if v.Mode.BGP() {
		return h.announces(v.Addresses[0].IP) && (v.Independent || h.fit())
	}
	return h.holds(v.Addresses[0].IP) && (v.Independent || h.fit()) && h.linkUp && !h.off && !h.vanished
}

// observe records a state change of a VIP. It fails the test if the host drops a VIP because of its proxy although that helps nobody.
func (h *simHost) observe(t Transition) {
	h.w.note("%s %s: %s → %s: %s, term %d, peer %q %s", h.name, t.VIP, t.From, t.To, t.Reason, t.Term, t.Member, t.Detail)
	if t.From == Active && t.Reason == ProxyNotReady && h.vipState(VIP{Name: t.VIP}).Mode != ByAll && t.Member == "" && h.machine.health.Why != Forbidden && !h.helps(t.VIP) {
		h.w.fail("%s gives %s away because of its proxy, and nobody can take it", h.name, t.VIP)
	}
	if t.From == Active && t.Reason == HandedOver {
		h.kept[t.VIP] = h.clock().Add(h.w.keepFlows)
	}
	h.w.transitions++
	h.w.lastChange = h.w.now
}

// givingUpHelps reports whether a host with a failed proxy has a reason to give up the VIP. Either another host has reported that it
// can serve, or this host's proxy is certainly dead and a host whose heartbeats are missing might be able to serve.
func (h *simHost) helps(vip string) bool {
	u, _ := h.machine.findVIP(vip)
	for _, p := range h.machine.members {
		if p.alive && p.can(p.state.find(u.id)) || !p.alive && !p.proven && h.machine.health.Why == Dead {
			return true
		}
	}
	return false
}
