package speaker

import (
	"time"

	"headgate/vip/election"
)

// This file has the invariants that the failover simulation in world_test.go checks after every event. The main invariant is that two
// hosts own the same virtual IP (VIP) only briefly.
//
// Times such as s.now count from the start of the simulation.

// These are the limits for a split brain, in which two hosts own the same VIP.
const (
	// maxSplitWithHeartbeats applies to owners that exchange heartbeats. It allows for a few lost heartbeats.
	// The time to copy the flows is added.
	maxSplitWithHeartbeats = 400 * time.Millisecond
	// maxSplitOnSameLink applies to owners on the same layer 2 network, even if they can only notice each other through ARP.
	maxSplitOnSameLink = 10 * time.Second
)

func (s *simulation) checkInvariants() {
	for _, v := range s.vips {
		s.checkVIP(v)
	}
	if s.afterEachEvent != nil {
		s.afterEachEvent()
	}
}

// checkVIP checks each pair of hosts for a split brain, and records the longest time for which no host has served the VIP.
func (s *simulation) checkVIP(v VIP) {
	isServed := false
	for i, a := range s.hosts {
		if a.serves(v) {
			isServed = true
		}
		for _, b := range s.hosts[i+1:] {
			bothOwn := a.isOwner(v) && b.isOwner(v)
			pair := ownerPair{vip: v.Name, a: a.index, b: b.index}
			sameLink := a.reaches(b) && b.reaches(a)
			heartbeatsFlow := sameLink && a.heartbeatsTo[b.index] && b.heartbeatsTo[a.index]
			limit := maxSplitWithHeartbeats + min(flowCopyTimeout, max(a.flowCopyTime, b.flowCopyTime))
			s.limitSplitBrain(s.splitWithHeartbeats, "with heartbeats", pair, bothOwn && heartbeatsFlow, limit)
			isSplitOnSameLink := bothOwn && sameLink && a.eitherKnows(b)
			s.limitSplitBrain(s.splitOnSameLink, "on the same link", pair, isSplitOnSameLink, maxSplitOnSameLink)
		}
	}
	if isServed {
		delete(s.outageStart, v.Name)
		return
	}
	if _, outageHasBegun := s.outageStart[v.Name]; !outageHasBegun {
		s.outageStart[v.Name] = s.now
	}
	s.longestOutage[v.Name] = max(s.longestOutage[v.Name], s.now-s.outageStart[v.Name])
}

// eitherKnows reports whether one of the two hosts has received the other's state. If neither has, maxSplitOnSameLink does not apply,
// because a healthy owner never gives way to an unknown machine. Only the ARP probe before a takeover then prevents a second owner.
func (h *simHost) eitherKnows(other *simHost) bool {
	knows := func(a, b *simHost) bool {
		return a.running() && a.machine.members[b.name] != nil && a.machine.members[b.name].lastMessage != nil
	}
	return knows(h, other) || knows(other, h)
}

type ownerPair struct {
	vip  string
	a, b int
}

// limitSplitBrain fails the test if a pair's split brain lasts longer than limit. isSplit says whether the pair has one at the moment, and
// the map startTimes records when each split brain began. kind describes the split brain in messages.
func (s *simulation) limitSplitBrain(
	startTimes map[ownerPair]time.Duration, kind string, pair ownerPair, isSplit bool, limit time.Duration,
) {
	begin, wasSplit := startTimes[pair]
	switch {
	case !isSplit && wasSplit:
		delete(startTimes, pair)
	case isSplit && !wasSplit:
		startTimes[pair] = s.now
	case isSplit:
		s.longestSplit[kind] = max(s.longestSplit[kind], s.now-begin)
		if s.now-begin > limit {
			s.fail("%s: %s and %s have both owned it (%s) for %s", pair.vip, s.hosts[pair.a].name, s.hosts[pair.b].name, kind, s.now-begin)
		}
	}
}

// owners returns the hosts whose running process considers itself the owner, and whose kernel has the address.
func (s *simulation) owners(v VIP) []election.Host {
	var list []election.Host
	for _, h := range s.hosts {
		if h.isOwner(v) {
			list = append(list, h.name)
		}
	}
	return list
}

// kernelHolders returns the hosts whose kernel has the address, even if their process has ended.
func (s *simulation) kernelHolders(v VIP) []election.Host {
	var list []election.Host
	for _, h := range s.hosts {
		if h.hasAddress(v.Addresses[0].IP) {
			list = append(list, h.name)
		}
	}
	return list
}

func (h *simHost) isOwner(v VIP) bool {
	if len(h.kernelAddresses) == 0 || !h.running() {
		return false
	}
	return h.vipState(v).state == Active && h.hasAddress(v.Addresses[0].IP)
}

// serves reports whether a client that sends to this host is served.
func (h *simHost) serves(v VIP) bool {
	if !v.Independent && !h.proxyServes() {
		return false
	}
	if v.Mode.BGP() {
		return h.announces(v.Addresses[0].IP)
	}
	isOnline := h.linkUp && !h.poweredOff && !h.isFrozen && !h.isCutOff
	return isOnline && h.hasAddress(v.Addresses[0].IP)
}

// observe records a state change of a VIP. It fails the test if the host drops a VIP because of its failed proxy, although no other host
// could serve the VIP instead.
func (h *simHost) observe(t Transition) {
	h.sim.addTrace("%s %s: %s → %s: %s, term %d, peer %q %s", h.name, t.VIP, t.From, t.To, t.Reason, t.Term, t.Member, t.Detail)
	droppedWithoutSuccessor := t.From == Active && t.Reason == ProxyNotReady && t.Member == ""
	if droppedWithoutSuccessor {
		hasSingleOwner := h.vipState(VIP{Name: t.VIP}).Mode != ByAll
		mayServe := h.machine.proxyHealth.Cause != MustNotServe // a host that is forbidden to serve must always give the VIP up
		if hasSingleOwner && mayServe && !h.givingUpHelps(t.VIP) {
			h.sim.fail("%s gives %s away because of its proxy, and nobody can take it", h.name, t.VIP)
		}
	}
	if t.Drains {
		h.drainDeadlines[t.VIP] = h.clock().Add(h.sim.drainTime)
	}
	h.sim.transitions++
	h.sim.lastChange = h.sim.now
}

// givingUpHelps reports whether a host with a failed proxy has a reason to give up the VIP. Either another host has reported that it
// can serve, or this host's proxy is certainly dead and a host whose heartbeats are missing might be able to serve.
func (h *simHost) givingUpHelps(vip string) bool {
	state, _ := h.machine.findVIP(vip)
	for _, peer := range h.machine.members {
		if peer.alive && peer.canOwn(peer.lastMessage.entryFor(state.id)) {
			return true
		}
		isSilent := !peer.alive && !peer.crashed
		if isSilent && h.machine.proxyHealth.Cause == ProxyDead {
			return true
		}
	}
	return false
}
