package connections

import (
	"net"
	"net/netip"
	"testing"
)

func TestConnectionsOfAVIPThatHasLeftAreCut(t *testing.T) {
	listener, err := new(net.ListenConfig).Listen(t.Context(), "tcp", "127.0.77.10:0")
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = listener.Close() }()
	address := netip.MustParseAddrPort(listener.Addr().String())
	expect := func(isHere map[netip.Addr]bool, want Counts) {
		t.Helper()
		if got, err := countSockets(isHere, []netip.AddrPort{address}); err != nil || got != want {
			t.Errorf("with the VIPs %v: got %+v (%v), want %+v", isHere, got, err, want)
		}
	}
	expect(map[netip.Addr]bool{address.Addr(): true}, Counts{})
	conn, err := new(net.Dialer).DialContext(t.Context(), "tcp", address.String())
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = conn.Close() }()
	expect(map[netip.Addr]bool{address.Addr(): true}, Counts{Open: 1})
	expect(map[netip.Addr]bool{address.Addr(): false}, Counts{Cut: 1})
	expect(map[netip.Addr]bool{address.Addr().Next(): true}, Counts{})
}
