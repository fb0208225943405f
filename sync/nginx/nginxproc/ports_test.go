package nginxproc

import (
	"math"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"headgate/test/kit/needs"
)

func TestWhoHoldsASocketOfNoVisibleProcess(t *testing.T) {
	const inodeOfNoProcess, removedCgroup, otherUser = math.MaxUint32, math.MaxUint64, 64999
	proxyUser := uint32(os.Geteuid())
	controlSocket := filepath.Join(t.TempDir(), "control.sock")
	err := os.WriteFile(controlSocket, nil, 0o600)
	if err == nil && proxyUser == 0 {
		proxyUser = 995
		err = os.Chown(controlSocket, int(proxyUser), -1)
	}
	if err != nil {
		t.Fatal(err)
	}
	proxy := New(Config{Unit: "headgate-proxy.service", Sockets: []string{controlSocket}})
	for uid, want := range map[uint32]string{0: "the kernel", otherUser: "a process of the user 64999", proxyUser: ""} {
		got := ""
		if holder := proxy.otherProgram(listeningSocket{inode: inodeOfNoProcess, cgroup: removedCgroup, uid: uid}); holder != nil {
			got = holder.String()
		}
		if !strings.HasPrefix(got, want) || want == "" && got != "" {
			t.Errorf("a socket of the user %d is taken by %q, want %q", uid, got, want)
		}
	}
}

func TestAConflictNamesTheAddressOfTheProgram(t *testing.T) {
	needs.OrSkip(t, needs.IPv6())
	address := netip.MustParseAddr("192.0.2.77")
	for name, bound := range map[string]unix.Sockaddr{
		"IPv4": &unix.SockaddrInet4{Addr: address.As4()},
		// Java binds an IPv4 address in this way.
		"IPv4 on an IPv6 socket": &unix.SockaddrInet6{Addr: address.As16()},
	} {
		t.Run(name, func(t *testing.T) {
			port := listenOnForeignAddress(t, bound)
			proxy := New(Config{Conf: "/no/nginx.conf", Sockets: []string{"/no/control.sock"}})
			reason, _ := proxy.InUse(netip.AddrPortFrom(netip.IPv4Unspecified(), port))
			if want := netip.AddrPortFrom(address, port).String() + " is taken by "; !strings.HasPrefix(reason, want) {
				t.Errorf("got %q, want %q", reason, want)
			}
		})
	}
}

// listenOnForeignAddress needs no privileges. Loopback would not do, because its sockets are no conflicts.
func listenOnForeignAddress(t *testing.T, address unix.Sockaddr) (port uint16) {
	t.Helper()
	family := unix.AF_INET
	if _, isIPv6 := address.(*unix.SockaddrInet6); isIPv6 {
		family = unix.AF_INET6
	}
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	fd, err := unix.Socket(family, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	must(err)
	socket := os.NewFile(uintptr(fd), "listener")
	defer func() { _ = socket.Close() }()
	must(unix.SetsockoptInt(fd, unix.IPPROTO_IP, unix.IP_FREEBIND, 1))
	must(unix.Bind(fd, address))
	must(unix.Listen(fd, 1))
	listener, err := net.FileListener(socket)
	must(err)
	t.Cleanup(func() { _ = listener.Close() })
	return netip.MustParseAddrPort(listener.Addr().String()).Port()
}
