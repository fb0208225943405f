package relay

import (
	"errors"
	"net/netip"
	"strconv"
	"unsafe"

	"golang.org/x/sys/unix"
)

const (
	noFD        = -1
	socketFlags = unix.SOCK_NONBLOCK | unix.SOCK_CLOEXEC
	backlog     = 4096
)

// receive, send, splice and closeFD never block, so they bypass Go's scheduler: see busyWait.

func receive(fd int, b []byte) (int, unix.Errno) {
	n, _, errno := unix.RawSyscall6(unix.SYS_RECVFROM, uintptr(fd), uintptr(unsafe.Pointer(unsafe.SliceData(b))), uintptr(len(b)), 0, 0, 0)
	return max(int(n), 0), errno
}

func send(fd int, b []byte) (int, unix.Errno) {
	n, _, errno := unix.RawSyscall6(unix.SYS_SENDTO, uintptr(fd), uintptr(unsafe.Pointer(unsafe.SliceData(b))), uintptr(len(b)), unix.MSG_NOSIGNAL, 0, 0)
	return max(int(n), 0), errno
}

// splice returns how many bytes were moved. The receive or send that follows finds out why there were no more.
func splice(from, to, length int) int {
	n, _, _ := unix.RawSyscall6(unix.SYS_SPLICE, uintptr(from), 0, uintptr(to), 0, uintptr(length), unix.SPLICE_F_NONBLOCK|unix.SPLICE_F_MOVE)
	return max(int(n), 0)
}

func closeFD(fd int) { _, _, _ = unix.RawSyscall(unix.SYS_CLOSE, uintptr(fd), 0, 0) }

// tune turns off Nagle's algorithm, and has the kernel end a connection whose other side is gone after a few minutes. There is
// no idle timeout. Accepted sockets inherit these options.
func tune(fd int) {
	for _, o := range [...][3]int{
		{unix.IPPROTO_TCP, unix.TCP_NODELAY, 1}, {unix.IPPROTO_TCP, unix.TCP_KEEPIDLE, 120},
		{unix.IPPROTO_TCP, unix.TCP_KEEPINTVL, 15}, {unix.SOL_SOCKET, unix.SO_KEEPALIVE, 1},
	} {
		_ = unix.SetsockoptInt(fd, o[0], o[1], o[2]) // the connection works without
	}
}

func enable(fd, level, option int) error { return unix.SetsockoptInt(fd, level, option, 1) }

func newSocket(a netip.AddrPort, kind int) (int, error) {
	if a.Addr().Is4() {
		return unix.Socket(unix.AF_INET, kind|socketFlags, 0)
	}
	return unix.Socket(unix.AF_INET6, kind|socketFlags, 0)
}

// dial starts to connect.
func dial(to netip.AddrPort, kind int) (int, error) {
	fd, err := newSocket(to, kind)
	if err != nil {
		return noFD, err
	}
	if kind == unix.SOCK_STREAM {
		tune(fd)
	}
	if err := unix.Connect(fd, sockaddr(to)); err != nil && !errors.Is(err, unix.EINPROGRESS) {
		closeFD(fd)
		return noFD, err
	}
	return fd, nil
}

func sockaddr(a netip.AddrPort) unix.Sockaddr {
	if a.Addr().Is4() {
		return &unix.SockaddrInet4{Addr: a.Addr().As4(), Port: int(a.Port())}
	}
	out := &unix.SockaddrInet6{Addr: a.Addr().As16(), Port: int(a.Port())}
	if zone := a.Addr().Zone(); zone != "" {
		index, _ := strconv.Atoi(zone) // written by addrPort
		out.ZoneId = uint32(index)
	}
	return out
}

func addrPort(sa unix.Sockaddr) netip.AddrPort {
	switch a := sa.(type) {
	case *unix.SockaddrInet4:
		return netip.AddrPortFrom(netip.AddrFrom4(a.Addr), uint16(a.Port))
	case *unix.SockaddrInet6:
		ip := netip.AddrFrom16(a.Addr).Unmap()
		if a.ZoneId != 0 {
			ip = ip.WithZone(strconv.Itoa(int(a.ZoneId)))
		}
		return netip.AddrPortFrom(ip, uint16(a.Port))
	}
	return netip.AddrPort{}
}

// localAddress is invalid if fd is not an IP socket.
func localAddress(fd int) netip.AddrPort {
	sa, _ := unix.Getsockname(fd)
	return addrPort(sa)
}

// wildcard is the same port on all addresses of the family.
func wildcard(a netip.AddrPort) netip.AddrPort {
	if a.Addr().Is4() {
		return netip.AddrPortFrom(netip.IPv4Unspecified(), a.Port())
	}
	return netip.AddrPortFrom(netip.IPv6Unspecified(), a.Port())
}
