// Package bfd runs one session of Bidirectional Forwarding Detection in asynchronous mode (RFC 5880), over one hop (RFC 5881) or several
// (RFC 5883). It has no echo function, demand mode or authentication. vip/bgp runs one for each peer that asks for it.
package bfd

import (
	"math/rand/v2"
	"time"

	packet "github.com/osrg/gobgp/v4/pkg/packet/bfd"

	"headgate/gateway/bgpconfig"
)

// slowInterval is the shortest transmit interval of a session that is not up (section 6.8.3).
const slowInterval = time.Second

// session is the state machine. It is given the time, and touches no socket.
type session struct {
	timers        bgpconfig.BFD
	discriminator uint32

	state      packet.StateType
	diagnostic packet.DiagnosticType
	polling    bool
	failed     bool             // the session was up, has failed, and has not come up since
	disabled   bool             // the router's last packet said AdminDown
	remote     packet.BFDHeader // the last packet
	heard      time.Time        // zero once the detection time is over
	sent       time.Time        // zero: a packet is due at once
	jitter     time.Duration    // percent of the interval
}

func newSession(timers bgpconfig.BFD) *session {
	return &session{timers: timers, discriminator: rand.Uint32() | 1, state: packet.StateDown, remote: packet.BFDHeader{RequiredMinRxInterval: 1}}
}

func micros(n uint32) time.Duration { return time.Duration(n) * time.Microsecond }

func (s *session) desiredInterval() time.Duration {
	if s.state == packet.StateUp {
		return s.timers.Transmit
	}
	return max(s.timers.Transmit, slowInterval)
}

func (s *session) interval() time.Duration {
	return max(s.desiredInterval(), micros(s.remote.RequiredMinRxInterval))
}

// nextPacket is when a periodic packet is due. It is far away if the router wants none.
func (s *session) nextPacket() time.Time {
	if s.remote.RequiredMinRxInterval == 0 {
		return s.sent.Add(time.Hour)
	}
	return s.sent.Add(s.interval() * s.jitter / 100)
}

// expiry is the end of the detection time (section 6.8.4).
func (s *session) expiry() time.Time {
	return s.heard.Add(time.Duration(s.remote.DetectTimeMultiplier) * max(s.timers.Receive, micros(s.remote.DesiredMinTxInterval)))
}

// wake is when the session has something to do.
func (s *session) wake() time.Time {
	if next := s.nextPacket(); s.heard.IsZero() || next.Before(s.expiry()) {
		return next
	}
	return s.expiry()
}

func (s *session) header() packet.BFDHeader {
	return packet.BFDHeader{
		Version: 1, Diagnostic: s.diagnostic, State: s.state, DetectTimeMultiplier: s.timers.Multiplier,
		MyDiscriminator: s.discriminator, YourDiscriminator: s.remote.MyDiscriminator,
		DesiredMinTxInterval: uint32(s.desiredInterval().Microseconds()), RequiredMinRxInterval: uint32(s.timers.Receive.Microseconds()),
	}
}

// periodic returns the packet that is due, and draws the pause after it (section 6.8.7).
func (s *session) periodic(now time.Time) packet.BFDHeader {
	s.sent, s.jitter = now, 75+rand.N[time.Duration](16)
	h := s.header()
	h.Poll = s.polling
	return h
}

// accepts makes the checks of section 6.8.6.
func (s *session) accepts(h packet.BFDHeader) bool {
	if h.Version != 1 || h.DetectTimeMultiplier == 0 || h.Multipoint || h.AuthPresent || h.MyDiscriminator == 0 {
		return false
	}
	return h.YourDiscriminator == s.discriminator || h.YourDiscriminator == 0 && (h.State == packet.StateDown || h.State == packet.StateAdminDown)
}

// receive takes an accepted packet, and reports whether the path has failed. A router that turns BFD off is no failure (RFC 5882 section 3.2).
func (s *session) receive(h packet.BFDHeader, now time.Time) (failed bool) {
	s.remote = h
	s.heard = now
	s.polling = s.polling && !h.Final
	s.disabled = h.State == packet.StateAdminDown
	switch {
	case h.State == packet.StateAdminDown:
		s.enter(packet.StateDown, packet.DiagnosticNeighborSignaledSessionDown)
	case s.state == packet.StateUp && h.State == packet.StateDown:
		s.enter(packet.StateDown, packet.DiagnosticNeighborSignaledSessionDown)
		s.failed = true
		return true
	case s.state == packet.StateDown && h.State == packet.StateDown:
		s.enter(packet.StateInit, s.diagnostic)
	case h.State == packet.StateInit, s.state == packet.StateInit && h.State == packet.StateUp:
		s.enter(packet.StateUp, packet.DiagnosticNoDiagnostic)
		s.failed = false
	}
	return false
}

// expire ends a session whose router is silent, and reports whether the path has failed.
func (s *session) expire(now time.Time) (failed bool) {
	if s.heard.IsZero() || now.Before(s.expiry()) {
		return false
	}
	failed = s.state == packet.StateUp
	s.failed = s.failed || failed
	s.heard = time.Time{}
	s.remote = packet.BFDHeader{RequiredMinRxInterval: 1}
	s.enter(packet.StateDown, packet.DiagnosticControlDetectionTimeExpired)
	return failed
}

// broken reports that the path has failed and is not known to work again. A session that was never up proves nothing, because the router
// may not run BFD. Neither does one that the router has turned off (RFC 5882 section 4.1).
func (s *session) broken() bool { return s.failed && !s.disabled }

// enter changes the state. Coming up shortens the transmit interval, which takes a poll sequence.
func (s *session) enter(state packet.StateType, why packet.DiagnosticType) {
	if state != s.state {
		s.state, s.diagnostic, s.polling, s.sent = state, why, state == packet.StateUp, time.Time{}
	}
}
