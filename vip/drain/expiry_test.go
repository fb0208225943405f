package drain_test

import (
	"context"
	"net/netip"
	"testing"
	"time"

	"headgate/test/kit/netns"
	"headgate/vip/drain"
)

// After a virtual IP address (VIP) has moved, the new owner forwards old connections and the old owner keeps the VIP on its loopback.
// Both must end at their deadline, even if no process is left to clean up.
func TestAllExpiresByItself(t *testing.T) {
	bothFamilies(t, func(t *testing.T, n network) {
		l := newLab(t, n)
		l.old.serve()
		l.fresh.serve()
		l.old.take(n.vip)
		before := l.open(3)
		const short = time.Second
		l.move(l.old, l.fresh, n.old.Addr())
		if got := alive(before, waitTimeout); got != 3 {
			t.Errorf("%d of 3 flows live before the deadline", got)
		}
		l.old.keep(short)
		l.fresh.forward(n.old.Addr(), short)
		deadline := time.Now().Add(short)
		l.old.flows.Close() // both processes are gone
		l.fresh.flows.Close()
		// Only 127.0.0.1 and ::1 remain.
		netns.Eventually(t, limit, "the loopback loses the VIP", func() bool { return len(l.old.Addresses(t, "lo")) == 2 })
		time.Sleep(time.Until(deadline)) // on a busy machine, the forwarding expires well after the address
		sent := l.fresh.sentOn()
		if got := alive(before, 300*time.Millisecond); got != 0 {
			t.Errorf("%d flows live after the deadline", got)
		}
		if l.fresh.sentOn() != sent {
			t.Error("packets are forwarded after the deadline")
		}
		if f, err := l.dial(); err != nil || f.server != "fresh" {
			t.Errorf("a new connection after the deadline: %v", err)
		}
		for _, e := range []*edge{l.old, l.fresh} {
			e.flows = e.open()
			e.do(e.flows.Sweep)
			if e.tables() != 0 {
				t.Errorf("%d tables are left", e.tables())
			}
		}
	})
}

func TestRunTidiesUp(t *testing.T) {
	bothFamilies(t, func(t *testing.T, n network) {
		l := newLab(t, n)
		ctx, cancel := context.WithCancel(t.Context())
		ended := make(chan error, 1)
		go func() { ended <- l.fresh.Do(func() error { return l.fresh.flows.Run(ctx) }) }()
		l.fresh.forward(n.old.Addr(), keep)
		l.fresh.keep(keep)
		if len(l.fresh.flows.Status()) != 2 || l.fresh.tables() != 1 {
			t.Errorf("status %v, %d tables", l.fresh.flows.Status(), l.fresh.tables())
		}
		l.fresh.forward(n.old.Addr(), time.Second)
		l.fresh.keep(time.Second)
		netns.Eventually(t, limit, "the table is gone", func() bool { return l.fresh.tables() == 0 })
		if got := l.fresh.flows.Status(); len(got) != 0 {
			t.Errorf("status %v", got)
		}
		cancel()
		if err := <-ended; err != nil {
			t.Error(err)
		}
	})
}

// If the processes restart during the draining, they adopt the kernel state, and no connection is lost.
func TestANewProcessGoesOn(t *testing.T) {
	bothFamilies(t, func(t *testing.T, n network) {
		l := newLab(t, n)
		l.old.serve()
		l.fresh.serve()
		l.old.take(n.vip)
		before := l.open(5)
		l.move(l.old, l.fresh, n.old.Addr())
		for _, e := range []*edge{l.old, l.fresh} {
			e.flows.Close()
			e.flows = e.open()
			e.do(e.flows.Sweep)
			status := e.flows.Status()
			if len(status) != 1 || status[0].VIP != n.vip || time.Until(status[0].Until) < keep/2 {
				t.Errorf("%s: adopted %+v", e.name, status)
			}
		}
		if got := l.fresh.flows.Status()[0]; got.Role != drain.Forwarding || got.To != n.old.Addr() {
			t.Errorf("adopted %+v", got)
		}
		if got := alive(before, waitTimeout); got != 5 {
			t.Errorf("%d of 5 flows live after both processes started anew", got)
		}
		// Draining a second VIP must not affect the adopted one.
		other := n.vip.Next()
		l.fresh.do(func() error { return l.fresh.flows.Forward([]netip.Addr{other}, n.old.Addr(), time.Now().Add(keep)) })
		l.old.do(func() error { return l.old.flows.Keep([]netip.Addr{other}, time.Now().Add(keep)) })
		if got := alive(before, waitTimeout); got != 5 || len(l.fresh.flows.Status()) != 2 {
			t.Errorf("%d of 5 flows live, status %v", got, l.fresh.flows.Status())
		}
		for _, e := range []*edge{l.old, l.fresh} {
			e.do(func() error { return e.flows.Expire([]netip.Addr{n.vip}) })
			if status := e.flows.Status(); len(status) != 1 || status[0].VIP != other {
				t.Errorf("%s: status %v after Expire", e.name, status)
			}
		}
		if got := alive(before, 300*time.Millisecond); got != 0 {
			t.Errorf("%d flows live after Expire", got)
		}
		for _, e := range []*edge{l.old, l.fresh} {
			e.do(e.flows.Clear)
			if e.tables() != 0 || len(e.Addresses(t, "lo")) != 2 || len(e.flows.Status()) != 0 {
				t.Errorf("%s: left after Clear: %d tables, %v", e.name, e.tables(), e.Addresses(t, "lo"))
			}
		}
	})
}
