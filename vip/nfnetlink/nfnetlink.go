// Package nfnetlink is a netlink socket to netfilter that hands messages out one by one, without allocating. The netlink libraries
// collect a whole listing in memory and wake up for each event, which is too costly for a table of all connections.
package nfnetlink

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"iter"
	"os"
	"slices"
	"time"

	"golang.org/x/sys/unix"
)

// HeaderBytes is the length of nlmsghdr and nfgenmsg, after which the attributes begin.
const HeaderBytes = unix.NLMSG_HDRLEN + 4

// Socket belongs to one goroutine at a time, and to the network namespace in which it was opened.
type Socket struct {
	fd       int
	sequence uint32
	buffer   []byte
}

// Message is a request, an answer or an event. The attributes of a received one are only valid until the callback returns.
type Message struct {
	Type, Flags uint16
	Family      uint8
	// Port is the socket whose request caused an event; 0 is the kernel.
	Port       uint32
	Attributes Attributes
}

// Open opens a socket, which the caller closes.
func Open() (*Socket, error) {
	fd, err := unix.Socket(unix.AF_NETLINK, unix.SOCK_RAW|unix.SOCK_CLOEXEC, unix.NETLINK_NETFILTER)
	if err != nil {
		return nil, fmt.Errorf("open a socket to netfilter: %w", err)
	}
	return &Socket{fd: fd, buffer: make([]byte, 1<<16)}, nil
}

// Close releases the socket.
func (s *Socket) Close() { _ = unix.Close(s.fd) } // nothing is buffered

// Subscribe asks for the events of a mask of groups that pass the filter.
func (s *Socket) Subscribe(groups uint32, filter []unix.SockFilter, bufferBytes int) error {
	if unix.SetsockoptInt(s.fd, unix.SOL_SOCKET, unix.SO_RCVBUFFORCE, bufferBytes) != nil {
		_ = unix.SetsockoptInt(s.fd, unix.SOL_SOCKET, unix.SO_RCVBUF, bufferBytes) // in a container, as much as is allowed
	}
	return errors.Join(
		unix.SetsockoptSockFprog(s.fd, unix.SOL_SOCKET, unix.SO_ATTACH_FILTER, &unix.SockFprog{Len: uint16(len(filter)), Filter: &filter[0]}),
		unix.Bind(s.fd, &unix.SockaddrNetlink{Family: unix.AF_NETLINK, Groups: groups}), unix.SetNonblock(s.fd, true))
}

// Drain hands out waiting events, up to a limit. The error is unix.ENOBUFS if some were lost.
func (s *Socket) Drain(limit int, each func(Message)) error {
	for range limit {
		n, err := unix.Read(s.fd, s.buffer)
		if errors.Is(err, unix.EAGAIN) {
			break
		}
		if err != nil {
			return err
		}
		for raw := range split(s.buffer[:n]) {
			each(parse(raw))
		}
	}
	return nil
}

// Wait returns once Drain has something to report, or with an error when ctx ends. It may run beside Drain, but not beside Close.
func (s *Socket) Wait(ctx context.Context) error {
	// Go's poller wakes up for each event on a descriptor that it knows, so it gets a copy for this call only.
	fd, err := unix.FcntlInt(uintptr(s.fd), unix.F_DUPFD_CLOEXEC, 0)
	if err != nil {
		return err
	}
	file := os.NewFile(uintptr(fd), "netfilter")
	defer func() { _ = file.Close() }() // nothing was written
	defer context.AfterFunc(ctx, func() { _ = file.SetReadDeadline(time.Now()) })()
	raw, err := file.SyscallConn()
	if err != nil {
		return err
	}
	return raw.Read(func(uintptr) bool {
		n, _ := unix.Poll([]unix.PollFd{{Fd: int32(fd), Events: unix.POLLIN}}, 0) // -1 after an error
		return n != 0
	})
}

// Do sends a request and hands out its answers; each may be nil. The error is the kernel's unix.Errno.
func (s *Socket) Do(m Message, each func(Message)) error {
	order := binary.NativeEndian
	s.sequence++
	b := order.AppendUint32(s.buffer[:0], uint32(HeaderBytes+len(m.Attributes)))
	b = order.AppendUint16(order.AppendUint16(b, m.Type), m.Flags|unix.NLM_F_REQUEST|unix.NLM_F_ACK)
	b = append(order.AppendUint32(b, s.sequence), 0, 0, 0, 0, m.Family, unix.NFNETLINK_V0, 0, 0)
	if _, err := unix.Write(s.fd, append(b, m.Attributes...)); err != nil {
		return err
	}
	for {
		n, _, err := unix.Recvfrom(s.fd, s.buffer, unix.MSG_DONTWAIT) // the kernel answers within our calls
		if err != nil {
			return err
		}
		for raw := range split(s.buffer[:n]) {
			switch answer := parse(raw); {
			case order.Uint32(raw[8:]) != s.sequence:
			case answer.Type == unix.NLMSG_ERROR || answer.Type == unix.NLMSG_DONE:
				if code := int32(order.Uint32(raw[unix.NLMSG_HDRLEN:])); code < 0 {
					return unix.Errno(-code)
				}
				return nil
			case each != nil:
				each(answer)
			}
		}
	}
}

func split(b []byte) iter.Seq[[]byte] {
	return func(yield func([]byte) bool) {
		for len(b) >= HeaderBytes {
			n := int(binary.NativeEndian.Uint32(b))
			if n < HeaderBytes || n > len(b) || !yield(b[:n]) {
				return
			}
			b = b[min(aligned(n), len(b)):]
		}
	}
}

func parse(b []byte) Message {
	order := binary.NativeEndian
	return Message{Type: order.Uint16(b[4:]), Flags: order.Uint16(b[6:]), Port: order.Uint32(b[12:]), Family: b[16], Attributes: b[HeaderBytes:]}
}

func aligned(n int) int { return (n + 3) &^ 3 }

// Attributes is a list of netlink attributes, or the value of one.
type Attributes []byte

// Attribute encodes one attribute.
func Attribute(kind uint16, value ...byte) Attributes {
	b := make([]byte, aligned(unix.NLA_HDRLEN+len(value)))
	binary.NativeEndian.PutUint16(b, uint16(unix.NLA_HDRLEN+len(value)))
	binary.NativeEndian.PutUint16(b[2:], kind)
	copy(b[unix.NLA_HDRLEN:], value)
	return b
}

// Nested encodes an attribute that holds others.
func Nested(kind uint16, parts ...Attributes) Attributes {
	return Attribute(kind|unix.NLA_F_NESTED, slices.Concat(parts...)...)
}

// Text encodes a string.
func Text(kind uint16, text string) Attributes { return Attribute(kind, append([]byte(text), 0)...) }

// All lists kinds and values.
func (a Attributes) All(yield func(uint16, Attributes) bool) {
	for len(a) >= unix.NLA_HDRLEN {
		n := int(binary.NativeEndian.Uint16(a))
		kind := binary.NativeEndian.Uint16(a[2:]) &^ (unix.NLA_F_NESTED | unix.NLA_F_NET_BYTEORDER)
		if n < unix.NLA_HDRLEN || n > len(a) || !yield(kind, a[unix.NLA_HDRLEN:n]) {
			return
		}
		a = a[min(aligned(n), len(a)):]
	}
}

// At returns the value of an attribute, or nil.
func (a Attributes) At(kind uint16) Attributes {
	for k, value := range a.All {
		if k == kind {
			return value
		}
	}
	return nil
}

// Number reads a big-endian number of any length; a missing one is 0.
func (a Attributes) Number() (n uint64) {
	for _, b := range a {
		n = n<<8 | uint64(b)
	}
	return n
}

// Text reads a string.
func (a Attributes) Text() string { return string(bytes.TrimRight(a, "\x00")) }
