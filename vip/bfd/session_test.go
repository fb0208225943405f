package bfd

import (
	"testing"
	"time"

	packet "github.com/osrg/gobgp/v4/pkg/packet/bfd"

	"headgate/gateway/bgpconfig"
)

var start = time.Unix(1000, 0)

// establishedPair returns two BFD sessions with different timers, which have exchanged packets until both are up. In these tests, the
// methods receive and expire return true if they detect a failure of the path.
func pair(t *testing.T) (a, b *session) {
	t.Helper()
	a = newSession(bgpconfig.BFD{Transmit: 50 * time.Millisecond, Receive: 50 * time.Millisecond, Multiplier: 3})
	b = newSession(bgpconfig.BFD{Transmit: 20 * time.Millisecond, Receive: 100 * time.Millisecond, Multiplier: 5})
	if a.interval() != time.Second {
		t.Errorf("a session that is down sends every %s", a.interval())
	}
	for range 3 {
		for _, direction := range []struct{ from, to *session }{{a, b}, {b, a}} {
			if h := direction.from.periodic(start); !direction.to.accepts(h) || direction.to.receive(h, start) {
				t.Fatalf("refused or failed: %+v", h)
			}
		}
	}
	if a.state != packet.StateUp || b.state != packet.StateUp {
		t.Fatalf("states: %s, %s", a.state, b.state)
	}
	return a, b
}

func TestTimersAreNegotiated(t *testing.T) {
	a, b := pair(t)
	// The router receives at most every 100 ms, and jitter shortens that interval to between 75% and 90%.
	if pause := a.nextPacket().Sub(start); pause < 75*time.Millisecond || pause > 90*time.Millisecond {
		t.Errorf("the next packet is due after %s", pause)
	}
	final := b.header()
	final.Final = true
	if !a.periodic(start).Poll || a.receive(final, start) || a.periodic(start).Poll {
		t.Error("the poll sequence does not last until the final packet")
	}
	// The detection time is the router's multiplier of 5 times the local receive interval of 50 ms.
	if a.expire(start.Add(249*time.Millisecond)) || !a.expire(start.Add(250*time.Millisecond)) {
		t.Error("the detection time is not 5 x 50 ms")
	}
	if h := a.periodic(start); h.YourDiscriminator != 0 || !b.accepts(h) || !b.receive(h, start) {
		t.Errorf("the other side does not learn of the failure from %+v", h)
	}
}

func TestTurningOffIsNoFailure(t *testing.T) {
	a, b := pair(t)
	b.enter(packet.StateAdminDown, packet.DiagnosticAdministrativelyDown)
	if a.receive(b.header(), start) || a.state != packet.StateDown || a.expire(start.Add(time.Hour)) {
		t.Errorf("failed, or state %s", a.state)
	}
}

func TestPacketsOfOtherSessionsAreRefused(t *testing.T) {
	a, b := pair(t)
	for name, change := range map[string]func(*packet.BFDHeader){
		"another discriminator": func(h *packet.BFDHeader) { h.YourDiscriminator++ },
		"up, no discriminator":  func(h *packet.BFDHeader) { h.YourDiscriminator = 0 },
		"no multiplier":         func(h *packet.BFDHeader) { h.DetectTimeMultiplier = 0 },
		"authentication":        func(h *packet.BFDHeader) { h.AuthPresent = true },
	} {
		h := b.header()
		if change(&h); a.accepts(h) {
			t.Errorf("%s: accepted", name)
		}
	}
}

func TestPathIsBrokenFromAFailureUntilItIsUpOrTurnedOff(t *testing.T) {
	if fresh := newSession(bgpconfig.BFD{Multiplier: 3}); fresh.expire(start) || fresh.broken() {
		t.Error("a session that was never up is broken")
	}
	a, b := pair(t)
	a.expire(start.Add(time.Second))
	if !a.broken() {
		t.Error("the path is not broken after the detection time")
	}
	for _, step := range []struct {
		router packet.StateType
		broken bool
	}{{packet.StateAdminDown, false}, {packet.StateDown, true}, {packet.StateUp, false}, {packet.StateDown, true}} {
		b.enter(step.router, packet.DiagnosticNoDiagnostic)
		a.receive(b.header(), start)
		if a.broken() != step.broken {
			t.Errorf("after the router said %s, broken is %t", step.router, a.broken())
		}
	}
}
