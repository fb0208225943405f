package rawio

import (
	"errors"
	"io"
	"net"
	"net/netip"
	"os"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"headgate/test/kit/needs"
)

func mustWrap(t *testing.T, c syscall.Conn) Conn {
	t.Helper()
	v, err := New(c)
	if err != nil {
		t.Fatal(err)
	}
	return v
}

func listen(t *testing.T, address string) (Conn, uint16) {
	t.Helper()
	c, err := net.ListenUDP("udp", net.UDPAddrFromAddrPort(netip.MustParseAddrPort(address)))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = c.Close() })
	return mustWrap(t, c), c.LocalAddr().(*net.UDPAddr).AddrPort().Port()
}

func TestDatagramsCarryTheirAddresses(t *testing.T) {
	// A socket on [::] serves both IP families.
	for _, c := range []struct{ bound, loopback string }{
		{bound: "127.0.0.1:0", loopback: "127.0.0.1"},
		{bound: "[::1]:0", loopback: "::1"},
		{bound: "[::]:0", loopback: "127.0.0.1"},
		{bound: "[::]:0", loopback: "::1"},
	} {
		ip := netip.MustParseAddr(c.loopback)
		if ip.Is6() {
			needs.OrSkip(t, needs.IPv6())
		}
		sender, senderPort := listen(t, c.bound)
		receiver, receiverPort := listen(t, c.bound)
		if err := sender.SendTo([]byte("beat"), netip.AddrPortFrom(ip, receiverPort)); err != nil {
			t.Fatal(err)
		}
		b := make([]byte, 16)
		n, got, err := receiver.ReadFrom(b)
		if want := netip.AddrPortFrom(ip, senderPort); err != nil || string(b[:n]) != "beat" || got != want {
			t.Errorf("%+v: read %q from %s, %v; want it from %s", c, b[:n], got, err, want)
		}
	}
}

// An IPv6 zone may be the name or the index of an interface. Both yield the index, which is 1 for lo.
func TestZones(t *testing.T) {
	for _, zone := range []string{"lo", "1"} {
		s, err := sockaddrOf(netip.MustParseAddrPort("[fe80::1%" + zone + "]:7"))
		if got := s.addrPort().String(); err != nil || got != "[fe80::1%1]:7" {
			t.Errorf("zone %s: %s, %v", zone, got, err)
		}
	}
	if _, err := sockaddrOf(netip.MustParseAddrPort("[fe80::1%missing]:7")); err == nil {
		t.Error("the zone of a missing interface is accepted")
	}
}

func TestStreamSocket(t *testing.T) {
	fds, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_NONBLOCK, 0)
	if err != nil {
		t.Fatal(err)
	}
	left, right := os.NewFile(uintptr(fds[0]), "left"), os.NewFile(uintptr(fds[1]), "right")
	defer right.Close()
	sender, receiver := mustWrap(t, left), mustWrap(t, right)

	_ = right.SetReadDeadline(time.Now().Add(time.Millisecond))
	if _, err := receiver.Read(make([]byte, 1)); !errors.Is(err, os.ErrDeadlineExceeded) {
		t.Errorf("a read without data ends with %v, want the deadline", err)
	}
	_ = right.SetReadDeadline(time.Time{})

	sent := 0
	message := make([]byte, 1000)
	for err == nil {
		err = sender.Send(message)
		sent += len(message)
	}
	if !errors.Is(err, ErrFull) {
		t.Errorf("sending to a peer that does not read ends with %v, want ErrFull", err)
	}
	_ = left.Close()
	// All messages must arrive, except for the last one, which got ErrFull and so may have been sent only in part.
	wantBytes := sent - len(message)
	if all, err := io.ReadAll(receiver); err != nil || len(all) < wantBytes {
		t.Errorf("read %d of %d bytes: %v", len(all), wantBytes, err)
	}
	if err := receiver.Send([]byte{1}); !errors.Is(err, unix.EPIPE) {
		t.Errorf("sending to a closed peer gives %v, want EPIPE", err)
	}
}
