package addrconflict_test

import (
	"net"
	"net/netip"
	"testing"
	"testing/synctest"
	"time"

	"headgate/vip/addrconflict"
)

// In these tests, Claim(ip, mac) simulates an ARP or NDP packet in which the machine with that MAC address says that it has the IP.
var (
	one   = netip.MustParseAddr("192.0.2.1")
	two   = netip.MustParseAddr("2001:db8::2")
	ann   = net.HardwareAddr{2, 0, 0, 0, 0, 1}
	berta = net.HardwareAddr{2, 0, 0, 0, 0, 2}
)

// nextConflict waits until all goroutines are idle, and then returns the next conflict, or false if there is none.
func next(b *addrconflict.Book) (addrconflict.Conflict, bool) {
	synctest.Wait()
	select {
	case c := <-b.Conflicts():
		return c, true
	default:
		return addrconflict.Conflict{}, false
	}
}

func TestTheNewestClaimOfEachAddressWaits(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := addrconflict.Open()
		defer b.Close()
		b.Watch([]netip.Addr{one, two})
		// Claim must not block although nobody reads the conflicts.
		for range 1000 {
			b.Claim(one, ann)
			b.Claim(two, ann)
		}
		time.Sleep(time.Second) // advances the fake clock of synctest
		b.Claim(one, berta)
		for _, want := range []struct {
			mac net.HardwareAddr
			ip  netip.Addr
		}{{berta, one}, {ann, two}} {
			c, ok := next(b)
			if !ok || c.IP != want.ip || c.HardwareAddr.String() != want.mac.String() {
				t.Errorf("got %+v, %t; want %s by %s", c, ok, want.ip, want.mac)
			}
		}
		if c, ok := next(b); ok {
			t.Errorf("unexpected conflict: %+v", c)
		}
		b.Claim(one, ann)
		if c, ok := next(b); !ok || c.IP != one || !c.At.Equal(time.Now()) {
			t.Errorf("got %+v, %t; want a conflict with the current time", c, ok)
		}
	})
}

func TestOnlyWatchedAddressesAreConflicts(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := addrconflict.Open()
		defer b.Close()
		b.Claim(one, ann)
		b.Watch([]netip.Addr{netip.AddrFrom16(one.As16()), two}) // an IPv4-mapped address counts as IPv4
		if b.Cares(netip.MustParseAddr("192.0.2.9")) || !b.Cares(one) {
			t.Error("IsWatched does not match the watched addresses")
		}
		b.Claim(one, ann)
		b.Claim(two, ann)
		synctest.Wait()
		b.Watch([]netip.Addr{two})
		if c, ok := next(b); !ok || c.IP != two {
			t.Errorf("got %+v, %t; want only the conflict of %s", c, ok, two)
		}
		if c, ok := next(b); ok {
			t.Errorf("unexpected conflict: %+v", c)
		}
	})
}

func TestAProbeGetsTheFirstAnswer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := addrconflict.Open()
		defer b.Close()
		first, stopFirst := b.Probe(one)
		second, stopSecond := b.Probe(one)
		b.Claim(two, berta)
		b.Claim(one, ann)
		b.Claim(one, berta)
		for _, answer := range []<-chan net.HardwareAddr{first, second} {
			if got := <-answer; got.String() != ann.String() {
				t.Errorf("answered by %s, want %s", got, ann)
			}
		}
		stopFirst()
		if !b.Cares(one) {
			t.Error("the address is not watched although the second probe still runs")
		}
		stopSecond()
		if b.Cares(one) {
			t.Error("the address is still watched after all probes have stopped")
		}
		if c, ok := next(b); ok {
			t.Errorf("an unwatched address gave %+v", c)
		}
	})
}
