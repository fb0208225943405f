package vipd

import (
	"math/rand/v2"
	"slices"
	"time"

	"headgate/internal/wakeup"
	"headgate/vip/drain"
	"headgate/vip/election"
	"headgate/vip/speaker"
)

// This file decides where a VIP's packets are forwarded. All of it runs in the speaker's goroutine, because the kernel must be ready before
// the addresses are announced or removed.

// nextHop is the host to which this host forwards the packets that belong to none of its own connections.
type nextHop struct {
	host      election.Host
	endsAt    time.Time // as in speaker.Holder
	ring      drain.Ring
	updatedAt time.Time
}

// expiryMargin lets the kernel forward a little longer than a host stays in the ring, so that the host's late return causes no gap. The
// kernel's deadline matters only if this process does not end the forwarding.
const expiryMargin = time.Second

func (d *drainer) onTransition(transition speaker.Transition) {
	vip := transition.VIP
	d.mu.Lock()
	d.owned[vip] = transition.To == speaker.Active
	if transition.Drains || transition.To == speaker.Active {
		delete(d.extensible, vip)
	}
	if transition.ExtendsDrain {
		d.extensible[vip] = true
		defer wakeup.Send(d.extensibleChanged)
	}
	d.mu.Unlock()
	delete(d.takeoverIDs, vip)
	if d.kernel == nil || len(d.addresses(vip)) == 0 {
		return
	}
	switch {
	case transition.Drains:
		d.keep(vip, d.keepDuration)
	case transition.To == speaker.Active:
		d.attract(vip)
		if transition.Reason == speaker.HandedOver && !d.hasRing(vip) {
			chain := drain.Ring{TakeoverID: d.takeoverIDs[vip]} // A Ring without hosts describes a chain.
			d.forward(vip, nextHop{host: transition.Member, ring: chain}, d.applyNow)
		}
	}
}

func (d *drainer) keep(vip string, duration time.Duration) {
	if err := d.kernel.Keep(d.addresses(vip), time.Now().Add(duration)); err != nil {
		d.log.Warn("open connections may not survive the move", "vip", vip, "err", err)
	}
	d.forwardToNextInRing(vip, d.applyAsync)
}

// attract prepares the kernel for the packets of other hosts' connections, which the next announcement brings here.
func (d *drainer) attract(vip string) {
	d.takeoverIDs[vip] = rand.Uint32() | 1 // only needs to be new and nonzero
	d.forwardToNextInRing(vip, d.applyNow)
}

func (d *drainer) setRingMembers(vip string, otherHosts []speaker.Holder) {
	d.ringMembers[vip] = otherHosts
	if d.kernel == nil || !d.ownsOrDrains(vip) {
		return
	}
	// The kernel records new connections only while it forwards. With the ID, it would send the handshakes that it has not recorded to a
	// second owner, which may reset them.
	if _, isForwarding := d.nextHops[vip]; !isForwarding && countOwners(otherHosts) > 0 {
		delete(d.takeoverIDs, vip)
	}
	d.forwardToNextInRing(vip, d.applyAsync)
}

func (d *drainer) hasRing(vip string) bool {
	otherHosts := d.ringMembers[vip]
	ringSize := len(otherHosts) + 1 // includes this host
	return otherHosts != nil && ringSize <= drain.MaxHosts
}

// forwardToNextInRing does nothing without a ring. If this host is alone in it, packets of unknown connections get a reset from now on.
func (d *drainer) forwardToNextInRing(vip string, apply func(forwardUpdate)) {
	if d.kernel == nil || !d.hasRing(vip) {
		return
	}
	otherHosts := d.ringMembers[vip]
	self := speaker.Holder{Host: d.host, Owner: d.owns(vip)}
	next, found := speaker.NextInRing(self, otherHosts)
	if !found {
		if _, isForwarding := d.nextHops[vip]; isForwarding {
			delete(d.nextHops, vip)
			d.applyAsync(forwardUpdate{vip: vip, stop: true})
		}
		return
	}
	// A second owner does not recognize the mark of a copy, and would respond to it with a reset.
	hasOneOwner := countOwners(append(slices.Clip(otherHosts), self)) <= 1
	ring := drain.Ring{Hosts: len(otherHosts) + 1, Copies: hasOneOwner, TakeoverID: d.takeoverIDs[vip]}
	d.forward(vip, nextHop{host: next.Host, endsAt: next.EndsAt, ring: ring}, apply)
}

func countOwners(hosts []speaker.Holder) (n int) {
	for _, h := range hosts {
		if h.Owner {
			n++
		}
	}
	return n
}

// An update that has just been made is not repeated, because a VIP can consist of a thousand addresses.
func (d *drainer) forward(vip string, next nextHop, apply func(forwardUpdate)) {
	const recent = time.Second
	now := time.Now()
	before := d.nextHops[vip]
	next.updatedAt = before.updatedAt
	if next == before && now.Sub(before.updatedAt) < min(recent, d.keepDuration/4) {
		return
	}
	next.updatedAt = now
	d.nextHops[vip] = next
	duration := d.keepDuration
	if !next.endsAt.IsZero() {
		duration = min(duration, max(0, next.endsAt.Sub(now))+expiryMargin)
	}
	apply(forwardUpdate{vip: vip, targets: d.addressesOf(string(next.host)), ring: next.ring, until: now.Add(duration)})
}
