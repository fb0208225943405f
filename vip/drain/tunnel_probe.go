package drain

import (
	"context"
	"net/netip"
	"slices"
	"time"

	"headgate/vip/ether"
)

// The hosts' views of the ring can differ for a while, so each probe also tells its receiver whether the sender includes it. A host is
// ready for traffic from the routers only when all live hosts have included it.
const (
	// A host is normally probed every probeInterval. It is probed every fastProbeInterval in two cases: for joinPeriod after a sign that it is
	// about to join the ring, and while it is in the ring but its heartbeats have stopped.
	probeInterval     = time.Second
	fastProbeInterval = 50 * time.Millisecond
	joinPeriod        = time.Second
	// A host leaves the ring after maxProbeMisses unanswered probes. If it is alive, its last reply must also be older than aliveGrace.
	maxProbeMisses = 3
	aliveGrace     = 3 * time.Second
	// maxFullSizeMisses is how many of a host's padded (full-size) probes must be lost in a row before that is reported.
	maxFullSizeMisses = 4
	// adoptedPeerGrace is for the hosts that a previous process has left on the tunnel interface. If such a host does not appear as a group
	// member within this time, it is dropped.
	adoptedPeerGrace = 30 * time.Second
)

type peer struct {
	Host
	inRing           bool      // this host has the peer in its ring, because the peer replies to probes
	includesUs       bool      // the reverse: the peer's last probe said that it has this host in its ring
	appearedAt       time.Time // when it became known, or became alive again
	lastJoinSignAt   time.Time // the latest sign that it is about to join: it became known or alive, or has sent us a probe
	lastReplyAt      time.Time
	lastProbeSentAt  time.Time // zero if a probe is due immediately
	unansweredProbes int

	// A full-size probe is padded to the size of a client's largest packets, to test whether those get through the tunnel.
	fullSizeBytes  int // the size of a full-size probe in bytes; 0 until the tunnel is configured
	fullSizeSentAt time.Time
	fullSizeMissed int // full-size probes that it has announced since the last one arrived
}

func (p *peer) nextProbeTime() time.Time {
	mayHaveFailed := p.inRing && !p.Alive
	isWithinJoinPeriod := p.lastProbeSentAt.Sub(p.lastJoinSignAt) < joinPeriod
	isJoining := !p.inRing && isWithinJoinPeriod
	if mayHaveFailed || isJoining {
		return p.lastProbeSentAt.Add(fastProbeInterval)
	}
	return p.lastProbeSentAt.Truncate(probeInterval).Add(probeInterval) // aligned for all peers, so that an idle host wakes up only once
}

func (p *peer) isLost(now time.Time) bool {
	if p.unansweredProbes < maxProbeMisses {
		return false
	}
	return !p.Alive || now.Sub(p.lastReplyAt) > aliveGrace
}

// A probe is an ARP probe (RFC 5227) for the tunnel's address, sent to one host. That host's kernel replies even if headgate is not running
// there. A probe also carries one flag, "you are in my ring". It is stored in the target hardware address, which ARP ignores in a request.
// Any value other than zero means yes.
//
// A network that drops IP fragments passes a small probe, but not a client's full-size packet. To detect that, a host sends a pair of
// probes once a second:
//  1. A small probe with one extra byte, which means "a full-size probe follows".
//  2. The same probe, padded to full size.
//
// The receiver counts how often the first arrives without the second. The sender could not count that, because the replies to both look
// the same.
const (
	ethernetHeaderBytes = 14
	macAddressBytes     = 6
	arpType             = 0x0806
	arpBytes            = 42 // a whole ARP frame
	arpOperationOffset  = 21 // the low byte of the operation
	arpTargetOffset     = 32 // the target hardware address
	arpRequest          = 1
	// senderIDOffset is where the sender's ID begins: in the last four bytes of the source MAC address, after the destination MAC address.
	senderIDOffset       = macAddressBytes + 2
	announcingProbeBytes = arpBytes + 1
)

func probeFrame(from, to hostID, p *peer) []byte {
	targetMAC := make([]byte, macAddressBytes)
	if p.inRing {
		targetMAC = to.macAddress()
	}
	header := []byte{
		arpType >> 8, arpType & 0xff,
		0, 1, // the hardware type: Ethernet
		0x08, 0, // the protocol type: IPv4
		macAddressBytes, 4, // the lengths of a MAC address and of an IPv4 address
		0, arpRequest,
	}
	return slices.Concat(
		to.macAddress(), from.macAddress(),
		header,
		from.macAddress(), netip.IPv4Unspecified().AsSlice(), // the ARP sender
		targetMAC, tunnelAddress().AsSlice(), // the ARP target
	)
}

type probeMessage struct {
	from       hostID
	isReply    bool
	includesUs bool
	// fullSize is set for a padded probe. announcesFullSize is set for a small probe that was sent together with a padded one.
	fullSize, announcesFullSize bool
}

func receiveProbes(ctx context.Context, socket *ether.Socket, messages chan<- probeMessage) {
	// The buffer is one byte longer than any small probe. So only a full-size probe fills it, and the rest of its padding is cut off.
	var frame [announcingProbeBytes + 1]byte
	for {
		length, err := socket.Receive(frame[:])
		if err != nil {
			return
		}
		if length < arpBytes {
			continue
		}
		message := probeMessage{
			from:              hostID(frame[senderIDOffset:]),
			isReply:           frame[arpOperationOffset] != arpRequest,
			includesUs:        frame[arpTargetOffset] != 0,
			announcesFullSize: length == announcingProbeBytes,
			fullSize:          length > announcingProbeBytes,
		}
		select {
		case messages <- message:
		case <-ctx.Done():
		}
	}
}

func (t *Tunnel) handleProbeMessage(message probeMessage, now time.Time) {
	p := t.peers[message.from]
	if p == nil {
		return
	}
	// Count an announced full-size probe as lost until it arrives.
	if message.announcesFullSize {
		p.fullSizeMissed++
	}
	switch {
	case message.fullSize:
		p.fullSizeMissed = 0
	case message.isReply:
		p.lastReplyAt = now
		p.unansweredProbes = 0
		if !p.inRing {
			p.inRing = true
			p.lastProbeSentAt = time.Time{} // probe at once, to tell the peer that it is in our ring
		}
	default:
		p.handleSmallProbe(message, now)
	}
}

func (p *peer) handleSmallProbe(message probeMessage, now time.Time) {
	p.includesUs = message.includesUs
	if !p.inRing {
		p.lastJoinSignAt = now // Probe the peer more often, so that it joins quickly.
		return
	}
	// The peer is in our ring. If we are not in its ring, its process has probably restarted, and needs a probe to learn that we still include
	// it. Send one at once, unless our last probe still awaits its reply.
	awaitsReply := p.unansweredProbes != 0
	if !p.includesUs && !awaitsReply {
		p.lastProbeSentAt = time.Time{}
	}
}

func (t *Tunnel) dropLostPeers(now time.Time) {
	for _, p := range t.peers {
		// Decide only when the next probe is due, so that the peer has had time to reply to the last one.
		probeIsDue := !p.nextProbeTime().After(now)
		if p.inRing && probeIsDue && p.isLost(now) {
			p.inRing, p.includesUs = false, false
		}
	}
}

// sendProbes ignores errors, because a probe that was not sent simply counts as lost.
func (t *Tunnel) sendProbes(to hostID, p *peer, now time.Time) {
	frame := probeFrame(t.self, to, p)
	currentSecond := now.Truncate(probeInterval)
	canSendFullSize := p.inRing && p.fullSizeBytes != 0
	sentFullSizeThisSecond := p.fullSizeSentAt.Equal(currentSecond)
	if !canSendFullSize || sentFullSizeThisSecond {
		_ = t.probeSocket.Send(frame)
		return
	}
	p.fullSizeSentAt = currentSecond
	padded := make([]byte, ethernetHeaderBytes+p.fullSizeBytes)
	copy(padded, frame)
	_ = t.probeSocket.Send(padded[:announcingProbeBytes]) // the small probe, with the extra byte that announces the full-size one
	_ = t.probeSocket.Send(padded)
}

func (t *Tunnel) sendDueProbes(now time.Time) time.Time {
	next := now.Truncate(probeInterval).Add(probeInterval)
	for id, p := range t.peers {
		if !p.nextProbeTime().After(now) {
			p.lastProbeSentAt = now
			p.unansweredProbes++ // The probe counts as missed until a reply resets the counter.
			t.sendProbes(id, p, now)
		}
		if p.nextProbeTime().Before(next) {
			next = p.nextProbeTime()
		}
	}
	return next
}
