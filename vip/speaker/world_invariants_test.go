package speaker

import (
	"time"

	"headgate/vip/election"
)

// How long two hosts may own one VIP.
const (
	// togetherBound is for two that hear each other: a lost heartbeat or two, then the higher term wins.
	togetherBound = 400 * time.Millisecond
	// shadowBound is for two that share the L2 and nothing else, after both probes of one were lost.
	shadowBound = 10 * time.Second
)

// checkInvariants fails the test if the simulated hosts violate an invariant.
func (w *world) checkInvariants() {
	for _, v := range w.vips {
		w.lookAt(v)
	}
}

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
			w.bound(w.together, "together", c, both && session, togetherBound)
			w.bound(w.shadowed, "shadowed", c, both && l2 && a.knows(b), shadowBound)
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

// knows reports that one of the two has heard of the other. Hosts that never did take each other for strangers, to which
// neither gives way: then a probe alone keeps a VIP with one owner.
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
			w.fail("%s: %s and %s own it both (%s) for %s", c.vip, w.hosts[c.a].name, w.hosts[c.b].name, kind, w.now-begin)
		}
	}
}

// owners are the hosts that are Active and whose process runs.
func (w *world) owners(v VIP) []election.Host {
	var list []election.Host
	for _, h := range w.hosts {
		if h.speaksFor(v) {
			list = append(list, h.name)
		}
	}
	return list
}

// holders are the hosts whose kernel has the address.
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

// helps reports that it is of use when this host lets a VIP go for its proxy: another host said that it is ready, or the
// own proxy serves nobody for sure and there is a host that might be ready unheard.
func (h *simHost) helps(vip string) bool {
	u, _ := h.machine.findVIP(vip)
	for _, p := range h.machine.members {
		if p.alive && p.can(p.state.find(u.id)) || !p.alive && !p.proven && h.machine.health.Why == Dead {
			return true
		}
	}
	return false
}
