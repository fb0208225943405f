package flows

import (
	"context"
	"net/netip"
	"slices"
	"time"

	"headgate/vip/ether"
)

const (
	// Hosts are probed every probeInterval, or every hurriedInterval while they are new, or in the ring but not alive.
	probeInterval, hurriedInterval = time.Second, 50 * time.Millisecond
	// A host leaves the ring after so many probes without an answer. One that is alive also has aliveGrace.
	probeMisses, aliveGrace = 3, 3 * time.Second
	// namelessGrace is how long a host of the previous process stays without being a member.
	namelessGrace = 30 * time.Second
)

// peer is another host, as the probes know it.
type peer struct {
	Host
	inRing     bool      // its kernel answers
	includesUs bool      // its last probe said that this host is in its ring
	since      time.Time // when it became known, or alive
	stirred    time.Time // then, or when it last probed from outside the ring
	answered   time.Time
	probed     time.Time
	misses     int
}

func (p *peer) due() time.Time {
	if p.inRing && !p.Alive || !p.inRing && p.probed.Sub(p.stirred) < probeInterval {
		return p.probed.Add(hurriedInterval)
	}
	return p.probed.Truncate(probeInterval).Add(probeInterval) // all at once, so that an idle host sleeps
}

// lost reports that its last probes went unanswered.
func (p *peer) lost(now time.Time) bool {
	return p.misses >= probeMisses && (!p.Alive || now.Sub(p.answered) > aliveGrace)
}

// A probe is an ARP probe (RFC 5227) for tunnelAddress, sent to one host. Its kernel answers, whether or not the VIP process runs. The
// target hardware address, which ARP ignores, is that host's if it is in the sender's ring.
const (
	hardwareBytes = 6
	arpType       = 0x0806
	arpBytes      = 42
	arpOperation  = 21 // the offset of its low byte in the frame
	arpTarget     = 32
	arpRequest    = 1
)

func probeFrame(from, to hostID, p *peer) []byte {
	target := make([]byte, hardwareBytes)
	if p.inRing {
		target = to.hardware()
	}
	header := []byte{arpType >> 8, arpType & 0xff, 0, 1, 0x08, 0, hardwareBytes, 4, 0, arpRequest}
	return slices.Concat(to.hardware(), from.hardware(), header, from.hardware(), netip.IPv4Unspecified().AsSlice(), target, tunnelAddress().AsSlice())
}

// sign is a probe of another host, or its answer to ours.
type sign struct {
	from       hostID
	answer     bool
	includesUs bool
}

// listen passes the signs on until the socket is closed.
func listen(ctx context.Context, socket *ether.Socket, signs chan<- sign) {
	var frame [arpBytes]byte
	for {
		length, err := socket.Receive(frame[:])
		if err != nil {
			return
		}
		if length < arpBytes {
			continue
		}
		select {
		case signs <- sign{hostID(frame[hardwareBytes+2:]), frame[arpOperation] != arpRequest, frame[arpTarget] != 0}:
		case <-ctx.Done():
		}
	}
}

func (t *Tunnel) hear(s sign, now time.Time) {
	switch p := t.peers[s.from]; {
	case p == nil:
	case s.answer:
		if p.answered, p.misses = now, 0; !p.inRing {
			p.inRing, p.probed = true, time.Time{} // it waits to hear that
		}
	case !p.inRing:
		p.includesUs = s.includesUs
		p.stirred = now
	default:
		if p.includesUs = s.includesUs; !p.includesUs && p.misses == 0 { // it has started again
			p.probed = time.Time{}
		}
	}
}

// judge takes the hosts out of the ring that no longer answer.
func (t *Tunnel) judge(now time.Time) {
	for _, p := range t.peers {
		if p.inRing && !p.due().After(now) && p.lost(now) {
			p.inRing, p.includesUs = false, false
		}
	}
}

// probe sends the probes that are due, and returns when the next one is.
func (t *Tunnel) probe(now time.Time) time.Time {
	next := now.Truncate(probeInterval).Add(probeInterval)
	for id, p := range t.peers {
		if !p.due().After(now) {
			p.probed = now
			p.misses = p.misses + 1
			_ = t.socket.Send(probeFrame(t.self, id, p)) // it counts as a miss
		}
		if p.due().Before(next) {
			next = p.due()
		}
	}
	return next
}
