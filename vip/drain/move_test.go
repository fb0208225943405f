package drain_test

import (
	"net"
	"testing"
	"time"

	"headgate/test/kit/netns"
	"headgate/vip/drain"
)

const flowCount = 50

// After the virtual IP address (VIP) has moved, existing TCP connections (flows) must keep working, because the new owner forwards
// their packets to the old owner. New connections must stay on the new owner, whose server is named "fresh".
func TestFlowsSurviveAMove(t *testing.T) {
	bothFamilies(t, func(t *testing.T, n network) {
		l := newLab(t, n)
		l.old.serve()
		l.fresh.serve()
		l.old.take(n.vip)
		before := l.open(flowCount)
		l.move(l.old, l.fresh, n.old.Addr())
		if got := alive(before, waitTimeout); got != flowCount {
			t.Errorf("%d of %d flows survived", got, flowCount)
		}
		if l.fresh.sentOn() < flowCount {
			t.Errorf("the new owner forwarded %d packets: the flows did not go through it", l.fresh.sentOn())
		}
		if !l.clientKnows(l.fresh) {
			t.Error("the client went back to the old owner")
		}
		for _, f := range l.open(4 * flowCount) {
			if f.server != "fresh" {
				t.Fatalf("a new connection went to %s", f.server)
			}
		}
		sent := l.fresh.sentOn()
		after := l.open(flowCount)
		if got := alive(after, waitTimeout); got != flowCount {
			t.Errorf("%d of %d new flows live", got, flowCount)
		}
		if l.fresh.sentOn() != sent {
			t.Errorf("%d packets of new flows were forwarded", l.fresh.sentOn()-sent)
		}
		// Large transfers also work on an old flow.
		if err := bulk(before[0], 1<<20); err != nil {
			t.Error(err)
		}
	})
}

// This is the control experiment: without draining, no flow survives a move.
func TestFlowsDieWithoutIt(t *testing.T) {
	bothFamilies(t, func(t *testing.T, n network) {
		l := newLab(t, n)
		l.old.serve()
		l.fresh.serve()
		l.old.take(n.vip)
		before := l.open(5)
		l.fresh.take(n.vip)
		l.fresh.announce(n.vip)
		l.old.leave(n.vip)
		if got := alive(before, time.Second); got != 0 {
			t.Errorf("%d flows survived without draining", got)
		}
	})
}

// Old flows must survive even if no server listens on the new owner.
func TestFlowsSurviveWithoutAListenerThere(t *testing.T) {
	bothFamilies(t, func(t *testing.T, n network) {
		l := newLab(t, n)
		l.old.serve()
		l.old.take(n.vip)
		before := l.open(5)
		l.move(l.old, l.fresh, n.old.Addr())
		if got := alive(before, waitTimeout); got != 5 {
			t.Errorf("%d of 5 flows survived", got)
		}
	})
}

// After two moves in a row, the third host forwards to the second, and the second forwards to the first.
func TestFlowsSurviveAChainOfMoves(t *testing.T) {
	bothFamilies(t, func(t *testing.T, n network) {
		l := newLab(t, n)
		third := newEdge(t, l.lan, "third", n.third, n)
		for _, e := range []*edge{l.old, l.fresh, third} {
			e.serve()
		}
		l.old.take(n.vip)
		first := l.open(10)
		l.move(l.old, l.fresh, n.old.Addr())
		second := l.open(10)
		l.move(l.fresh, third, n.fresh.Addr())
		last := l.open(10)
		for name, all := range map[string][]*flow{"first": first, "second": second, "last": last} {
			if got := alive(all, waitTimeout); got != len(all) {
				t.Errorf("%d of %d flows of the %s owner survived", got, len(all), name)
			}
		}
	})
}

// If the VIP moves to another host and back, the two hosts forward to each other. A packet that belongs to no connection must not loop
// between them for more than MaxHops.
func TestARingEnds(t *testing.T) {
	bothFamilies(t, func(t *testing.T, n network) {
		l := newLab(t, n)
		l.old.serve()
		l.fresh.serve()
		l.old.take(n.vip)
		first := l.open(5)
		l.move(l.old, l.fresh, n.old.Addr())
		second := l.open(5)
		l.move(l.fresh, l.old, n.fresh.Addr())
		if got := alive(first, waitTimeout) + alive(second, waitTimeout); got != 10 {
			t.Errorf("%d of 10 flows survived the way there and back", got)
		}
		sent := l.old.sentOn() + l.fresh.sentOn()
		l.sendUnknown()
		netns.Eventually(t, limit, "the unknown packet was forwarded MaxHops times", func() bool {
			return l.old.sentOn()+l.fresh.sentOn() == sent+drain.MaxHops
		})
		// These round trips come after the unknown packet, so they give it time to loop further if it is going to.
		if got := alive(first, waitTimeout); got != 5 {
			t.Errorf("%d of 5 flows live", got)
		}
		if got := l.old.sentOn() + l.fresh.sentOn() - sent; got > drain.MaxHops+10 {
			t.Errorf("forwarded %d times, want %d", got, drain.MaxHops)
		}
	})
}

// sendUnknown sends an ACK to the VIP that belongs to no flow at all.
func (l *lab) sendUnknown() {
	l.t.Helper()
	kind := "ip4:tcp"
	if l.net.vip.Is6() {
		kind = "ip6:tcp"
	}
	err := l.client.Do(func() error {
		conn, err := net.Dial(kind, l.net.vip.String())
		if err != nil {
			return err
		}
		defer func() { _ = conn.Close() }()
		const ack = 0x10
		// This is a minimal TCP header: ports, sequence number, acknowledgement number, header length, flags and window.
		header := []byte{0xf0, 0, port >> 8, port & 0xff, 0, 0, 0, 1, 0, 0, 0, 1, 5 << 4, ack, 1, 0, 0, 0, 0, 0}
		_, err = conn.Write(header)
		return err
	})
	if err != nil {
		l.t.Fatal(err)
	}
}

// Draining must also work if the old owner is known only by its link-local address.
func TestALinkLocalOldOwner(t *testing.T) {
	n := networks()["IPv6"]
	l := newLab(t, n)
	l.old.serve()
	l.fresh.serve()
	l.old.take(n.vip)
	before := l.open(5)
	l.move(l.old, l.fresh, l.linkLocal(l.old).WithZone(iface))
	if got := alive(before, waitTimeout); got != 5 {
		t.Errorf("%d of 5 flows survived", got)
	}
}
