package drain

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
	// fullSizeMisses is how many full-size probes of a host must be lost in a row before that is reported.
	fullSizeMisses = 4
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

	fullSize       int       // bytes of the largest packet that the tunnel should carry to it; 0 until the tunnel is written
	fullSizeSent   time.Time // when it was last sent such a probe
	fullSizeMissed int       // how many of its own it has announced since the last one arrived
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
//
// A small probe also passes a network that drops IP fragments, whereas a client's full-size packet does not. So once a second, a host
// sends a second probe that is padded to full size, and announces it by one extra byte in the small probe. The receiver counts the
// announced probes that are missing, because the kernel's answers to both probes look the same. Hosts of 0.3 announce none.
const (
	headerBytes   = 14 // of Ethernet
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
	// fullSize marks a padded probe, and announces a small probe that was sent together with one.
	fullSize, announces bool
}

// listen passes the signs on until the socket is closed.
func listen(ctx context.Context, socket *ether.Socket, signs chan<- sign) {
	var frame [arpBytes + 2]byte // enough to tell the three sizes apart
	for {
		length, err := socket.Receive(frame[:])
		if err != nil {
			return
		}
		if length < arpBytes {
			continue
		}
		s := sign{
			from: hostID(frame[hardwareBytes+2:]), answer: frame[arpOperation] != arpRequest, includesUs: frame[arpTarget] != 0,
			announces: length == arpBytes+1, fullSize: length > arpBytes+1,
		}
		select {
		case signs <- s:
		case <-ctx.Done():
		}
	}
}

func (t *Tunnel) hear(s sign, now time.Time) {
	p := t.peers[s.from]
	if p == nil {
		return
	}
	if s.announces {
		p.fullSizeMissed++
	}
	switch {
	case s.fullSize:
		p.fullSizeMissed = 0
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

// sendProbes ignores errors, because a probe that was not sent counts as lost.
func (t *Tunnel) sendProbes(to hostID, p *peer, now time.Time) {
	frame := probeFrame(t.self, to, p)
	second := now.Truncate(probeInterval)
	if !p.inRing || p.fullSize == 0 || p.fullSizeSent.Equal(second) {
		_ = t.socket.Send(frame)
		return
	}
	p.fullSizeSent = second
	padded := make([]byte, headerBytes+p.fullSize)
	copy(padded, frame)
	_ = t.socket.Send(padded[:arpBytes+1])
	_ = t.socket.Send(padded)
}

// probe sends the probes that are due, and returns when the next one is.
func (t *Tunnel) probe(now time.Time) time.Time {
	next := now.Truncate(probeInterval).Add(probeInterval)
	for id, p := range t.peers {
		if !p.due().After(now) {
			p.probed = now
			p.misses = p.misses + 1
			t.sendProbes(id, p, now)
		}
		if p.due().Before(next) {
			next = p.due()
		}
	}
	return next
}
