// Package rawio reads and writes sockets that carry a few small messages many times a second, such as heartbeats.
//
// An ordinary system call in an otherwise idle Go process wakes the runtime's monitor thread, which then polls every 20 µs and costs more than
// the message. These calls never block in the kernel, so the runtime need not know of them. Reads still wait in Go's poller, and obey deadlines
// and Close.
package rawio

import (
	"errors"
	"fmt"
	"io"
	"net/netip"
	"os"
	"syscall"
	"unsafe"

	"golang.org/x/sys/unix"
)

// ErrFull means that the socket's buffer had no room for the whole message. A stream may have taken a part of it.
var ErrFull = errors.New("the send buffer is full")

// Conn is a view of a non-blocking file, which its owner closes. It is safe for concurrent use.
type Conn struct{ raw syscall.RawConn }

// New returns the view of an open socket or file that Go's poller watches.
func New(c syscall.Conn) (Conn, error) {
	raw, err := c.SyscallConn()
	if err != nil {
		return Conn{}, fmt.Errorf("get the file descriptor: %w", err)
	}
	return Conn{raw}, nil
}

// Read implements io.Reader. An empty datagram looks like the end of a stream.
func (c Conn) Read(b []byte) (int, error) {
	n, err := c.await("read", func(fd uintptr) (uintptr, syscall.Errno) {
		n, _, errno := unix.RawSyscall(unix.SYS_READ, fd, uintptr(unsafe.Pointer(unsafe.SliceData(b))), uintptr(len(b)))
		return n, errno
	})
	if n == 0 && err == nil && len(b) > 0 {
		return 0, io.EOF
	}
	return n, err
}

// ReadFrom waits for a UDP datagram. IPv4 senders have IPv4 addresses, and a zone is the index of its interface.
func (c Conn) ReadFrom(b []byte) (int, netip.AddrPort, error) {
	var from sockaddr
	n, err := c.await("recvfrom", func(fd uintptr) (uintptr, syscall.Errno) {
		size := uint32(len(from))
		n, _, errno := unix.RawSyscall6(unix.SYS_RECVFROM, fd, uintptr(unsafe.Pointer(unsafe.SliceData(b))), uintptr(len(b)), 0,
			uintptr(unsafe.Pointer(&from)), uintptr(unsafe.Pointer(&size)))
		return n, errno
	})
	return n, from.addrPort(), err
}

// await repeats the call whenever the file becomes readable, until it has a result.
func (c Conn) await(name string, call func(fd uintptr) (uintptr, syscall.Errno)) (int, error) {
	var n uintptr
	var errno syscall.Errno
	err := c.raw.Read(func(fd uintptr) bool {
		n, errno = call(fd)
		return errno != unix.EAGAIN
	})
	switch {
	case err != nil:
		return 0, err
	case errno != 0:
		return 0, os.NewSyscallError(name, errno)
	}
	return int(n), nil
}

// Send sends on a connected or bound socket. It never waits: see ErrFull.
func (c Conn) Send(b []byte) error { return c.send(b, nil) }

// SendTo is Send for a UDP datagram to an address.
func (c Conn) SendTo(b []byte, to netip.AddrPort) error {
	address, err := sockaddrOf(to)
	if err != nil {
		return err
	}
	return c.send(b, address[:])
}

func (c Conn) send(b, to []byte) error {
	var n uintptr
	var errno syscall.Errno
	err := c.raw.Control(func(fd uintptr) {
		n, _, errno = unix.RawSyscall6(unix.SYS_SENDTO, fd, uintptr(unsafe.Pointer(unsafe.SliceData(b))), uintptr(len(b)),
			unix.MSG_DONTWAIT|unix.MSG_NOSIGNAL, uintptr(unsafe.Pointer(unsafe.SliceData(to))), uintptr(len(to)))
	})
	switch {
	case err != nil:
		return err
	case errno == unix.EAGAIN || errno == 0 && int(n) < len(b):
		return ErrFull
	case errno != 0:
		return os.NewSyscallError("sendto", errno)
	}
	return nil
}
