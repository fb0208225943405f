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
func establishedPair(t *testing.T) (local, router *session) {
	t.Helper()
	local = newSession(bgpconfig.BFD{Transmit: 50 * time.Millisecond, Receive: 50 * time.Millisecond, Multiplier: 3})
	router = newSession(bgpconfig.BFD{Transmit: 20 * time.Millisecond, Receive: 100 * time.Millisecond, Multiplier: 5})
	if local.transmitInterval() != time.Second {
		t.Errorf("a session that is down sends every %s", local.transmitInterval())
	}
	for range 3 {
		for _, direction := range []struct{ from, to *session }{{local, router}, {router, local}} {
			if h := direction.from.periodicPacket(start); !direction.to.accepts(h) || direction.to.receive(h, start) {
				t.Fatalf("refused or failed: %+v", h)
			}
		}
	}
	if local.state != packet.StateUp || router.state != packet.StateUp {
		t.Fatalf("states: %s, %s", local.state, router.state)
	}
	return local, router
}

func TestTimersAreNegotiated(t *testing.T) {
	local, router := establishedPair(t)
	// The router receives at most every 100 ms, and jitter shortens that interval to between 75% and 90%.
	if pause := local.nextPacketTime().Sub(start); pause < 75*time.Millisecond || pause > 90*time.Millisecond {
		t.Errorf("the next packet is due after %s", pause)
	}
	final := router.header()
	final.Final = true
	if !local.periodicPacket(start).Poll || local.receive(final, start) || local.periodicPacket(start).Poll {
		t.Error("the poll sequence does not last until the final packet")
	}
	// The detection time is the router's multiplier of 5 times the local receive interval of 50 ms.
	if local.expire(start.Add(249*time.Millisecond)) || !local.expire(start.Add(250*time.Millisecond)) {
		t.Error("the detection time is not 5 x 50 ms")
	}
	if h := local.periodicPacket(start); h.YourDiscriminator != 0 || !router.accepts(h) || !router.receive(h, start) {
		t.Errorf("the other side does not learn of the failure from %+v", h)
	}
}

func TestAdminDownIsNotAFailure(t *testing.T) {
	local, router := establishedPair(t)
	router.setState(packet.StateAdminDown, packet.DiagnosticAdministrativelyDown)
	if local.receive(router.header(), start) || local.state != packet.StateDown || local.expire(start.Add(time.Hour)) {
		t.Errorf("failed, or state %s", local.state)
	}
}

func TestPacketsOfOtherSessionsAreRefused(t *testing.T) {
	local, router := establishedPair(t)
	for name, change := range map[string]func(*packet.BFDHeader){
		"another discriminator": func(h *packet.BFDHeader) { h.YourDiscriminator++ },
		"up, no discriminator":  func(h *packet.BFDHeader) { h.YourDiscriminator = 0 },
		"no multiplier":         func(h *packet.BFDHeader) { h.DetectTimeMultiplier = 0 },
		"authentication":        func(h *packet.BFDHeader) { h.AuthPresent = true },
	} {
		h := router.header()
		if change(&h); local.accepts(h) {
			t.Errorf("%s: accepted", name)
		}
	}
}

func TestPathStaysBrokenUntilUpOrAdminDown(t *testing.T) {
	if fresh := newSession(bgpconfig.BFD{Multiplier: 3}); fresh.expire(start) || fresh.broken() {
		t.Error("a session that was never up is broken")
	}
	local, router := establishedPair(t)
	local.expire(start.Add(time.Second))
	if !local.broken() {
		t.Error("the path is not broken after the detection time")
	}
	for _, step := range []struct {
		routerState packet.StateType
		wantBroken  bool
	}{{packet.StateAdminDown, false}, {packet.StateDown, true}, {packet.StateUp, false}, {packet.StateDown, true}} {
		router.setState(step.routerState, packet.DiagnosticNoDiagnostic)
		local.receive(router.header(), start)
		if local.broken() != step.wantBroken {
			t.Errorf("after the router said %s, broken is %t", step.routerState, local.broken())
		}
	}
}
