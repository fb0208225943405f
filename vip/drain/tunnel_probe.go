package drain

import (
	"context"
	"net/netip"
	"slices"
	"time"

	"headgate/vip/ether"
)

// Gateway hosts probe each other through their VXLAN tunnel. Only the hosts that reply are part of the ring along which packets of
// unknown connections are forwarded. Independently of the probes, a host counts as alive while its heartbeats arrive.
const (
	// A host is probed every probeInterval. fastProbeInterval applies while it is joining, or while it is in the ring but not alive.
	probeInterval, hurriedInterval = time.Second, 50 * time.Millisecond
	// A host leaves the ring after probeMisses unanswered probes. If it is alive, its last reply must also be older than aliveGrace.
	probeMisses, aliveGrace = 3, 3 * time.Second
	// fullSizeMisses is how many full-size probes of a host must be lost in a row before that is reported.
	fullSizeMisses = 4
	// adoptedPeerGrace is how long a host that was taken over from a previous process is kept if it does not appear as a group member.
	namelessGrace = 30 * time.Second
)

// peer holds the probe state of another host.
type peer struct {
	Host
	inRing     bool      // its kernel replies to probes
	includesUs bool      // its last probe said that this host is in its ring
	since      time.Time // when it became known, or became alive again
	stirred    time.Time // like since, but also reset by each probe that it sends while outside the ring
	answered   time.Time
	probed     time.Time // zero if a probe is due immediately
	misses     int       // probes sent since the last reply

	fullSize       int       // the size of a full-size probe in bytes; 0 until the tunnel is configured
	fullSizeSent   time.Time // when the last full-size probe was sent to it
	fullSizeMissed int       // full-size probes that it has announced since the last one arrived
}

func (p *peer) due() time.Time {
	if p.inRing && !p.Alive || !p.inRing && p.probed.Sub(p.stirred) < probeInterval {
		return p.probed.Add(hurriedInterval)
	}
	return p.probed.Truncate(probeInterval).Add(probeInterval) // aligned for all peers, so that an idle host wakes up only once
}

// lost reports whether the peer has missed enough probes to leave the ring.
func (p *peer) lost(now time.Time) bool {
	return p.misses >= probeMisses && (!p.Alive || now.Sub(p.answered) > aliveGrace)
}

// A probe is an ARP probe (RFC 5227) for the tunnel's address, sent to one host. That host's kernel replies even if headgate is not
// running there. ARP ignores the target hardware address, so this field serves as a flag: it is non-zero if the receiver is in the
// sender's ring.
//
// A small probe also crosses a network that drops IP fragments, but a client's full-size packet does not. So once a second, a host
// sends a second probe that is padded to full size, and announces it with one extra byte in the small probe. The kernel's replies to
// both probes look the same, so it is the receiver that counts the missing full-size probes. Release 0.3 announces no such probes.
const (
	headerBytes   = 14 // the Ethernet header
	hardwareBytes = 6
	arpType       = 0x0806
	arpBytes      = 42 // a whole ARP frame
	arpOperation  = 21 // the low byte of the operation
	arpTarget     = 32 // the target hardware address
	arpRequest    = 1
)

func probeFrame(from, to hostID, p *peer) []byte {
	target := make([]byte, hardwareBytes)
	if p.inRing {
		target = to.hardware()
	}
	// The header has the EtherType, the hardware type (Ethernet), the protocol type (IPv4), both address lengths, and the operation.
	header := []byte{arpType >> 8, arpType & 0xff, 0, 1, 0x08, 0, hardwareBytes, 4, 0, arpRequest}
	return slices.Concat(to.hardware(), from.hardware(), header, from.hardware(), netip.IPv4Unspecified().AsSlice(), target, tunnelAddress().AsSlice())
}

// probeMessage is a received probe, or a received reply to a probe of this host.
type sign struct {
	from       hostID
	answer     bool
	includesUs bool
	// fullSize is set for a padded probe. announcesFullSize is set for a small probe that was sent together with a padded one.
	fullSize, announces bool
}

// receiveProbes decodes the frames from the socket and sends them to messages, until the socket is closed.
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
		p.answered, p.misses = now, 0
		if !p.inRing {
			p.inRing = true
			p.probed = time.Time{} // probe at once, because the peer waits to learn that it is in the ring
		}
	case !p.inRing:
		p.includesUs = s.includesUs
		p.stirred = now
	default:
		p.includesUs = s.includesUs
		if !p.includesUs && p.misses == 0 { // the peer's process has restarted, so probe it at once
			p.probed = time.Time{}
		}
	}
}

// dropLostPeers removes the hosts that no longer reply from the ring.
func (t *Tunnel) judge(now time.Time) {
	for _, p := range t.peers {
		if p.inRing && !p.due().After(now) && p.lost(now) {
			p.inRing, p.includesUs = false, false
		}
	}
}

// sendProbes sends a small probe to a host, and once a second also a full-size probe. It ignores errors, because a probe that was not
// sent simply counts as lost.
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

// sendDueProbes sends the probes that are due, and returns the time of the next probe.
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
