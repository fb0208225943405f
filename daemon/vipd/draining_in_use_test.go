package vipd

import (
	"io"
	"net"
	"net/netip"
	"slices"
	"testing"
)

func TestOnlyOpenConnectionsOfClientsKeepAVIPInUse(t *testing.T) {
	vip := netip.MustParseAddr("127.0.77.10")
	wantInUse := func(when string, want ...string) {
		t.Helper()
		got, err := readVIPsInUse(map[netip.Addr]string{vip: "web", vip.Next(): "mail"})
		if err != nil || !slices.Equal(got, want) {
			t.Errorf("%s: got %q, %v, want %q", when, got, err, want)
		}
	}
	listener, err := new(net.ListenConfig).Listen(t.Context(), "tcp", netip.AddrPortFrom(vip, 0).String())
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = listener.Close() }()
	connectFrom := func(source netip.Addr) (client, server net.Conn) {
		dialer := net.Dialer{LocalAddr: &net.TCPAddr{IP: source.AsSlice()}}
		if client, err = dialer.DialContext(t.Context(), "tcp", listener.Addr().String()); err != nil {
			t.Fatal(err)
		}
		if server, err = listener.Accept(); err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _, _ = client.Close(), server.Close() })
		return client, server
	}
	wantInUse("with a listener")
	connectFrom(vip)
	wantInUse("with a connection from the host itself")
	client, server := connectFrom(netip.MustParseAddr("127.0.77.200"))
	wantInUse("with a client", "web")
	_ = server.Close()
	_, _ = io.ReadAll(client)
	_ = client.Close()
	wantInUse("with a connection in TIME_WAIT")
}
