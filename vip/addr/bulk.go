package addr

import (
	"encoding/binary"
	"errors"
	"fmt"
	"net/netip"
	"sync"
	"syscall"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netlink/nl"
	"golang.org/x/sys/unix"
)

// bulkSize is how many requests go to the kernel in one call. The kernel handles them at the calling thread's priority, and needs about 0.5 ms
// for 32 new addresses.
const bulkSize = 32

// bulk is a netlink socket for many requests in a row. netlink.Handle costs a system call and 64 KiB of garbage for each, and the garbage
// collector of a real-time process takes every core.
type bulk struct {
	mu     sync.Mutex // guards the rest
	fd     int        // -1: closed
	buffer []byte     // of one answer
}

// answerBytes holds an answer: an error with the request in it, or a route.
const answerBytes = 8 << 10

// answerTimeout bounds the wait for an answer, which the kernel has written before the call of the request returns.
const answerTimeout = 5 // seconds

// openBulk opens it in the network namespace of the calling thread.
func openBulk() (*bulk, error) {
	fd, err := unix.Socket(unix.AF_NETLINK, unix.SOCK_RAW|unix.SOCK_CLOEXEC, unix.NETLINK_ROUTE)
	if err != nil {
		return nil, fmt.Errorf("open a netlink socket: %w", err)
	}
	err = errors.Join(
		unix.Bind(fd, &unix.SockaddrNetlink{Family: unix.AF_NETLINK}),
		unix.SetsockoptTimeval(fd, unix.SOL_SOCKET, unix.SO_RCVTIMEO, &unix.Timeval{Sec: answerTimeout}))
	if err != nil {
		return nil, errors.Join(fmt.Errorf("open a netlink socket: %w", err), unix.Close(fd))
	}
	return &bulk{fd: fd, buffer: make([]byte, answerBytes)}, nil
}

func (b *bulk) close() {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.fd >= 0 {
		_ = unix.Close(b.fd) // nothing was written
		b.fd = -1
	}
}

// answer is the kernel's answer to one request.
type answer struct {
	err  error
	data []byte // the payload of a query's answer, or nil
}

// do sends the requests, bulkSize in one call, and gives the answers in their order. Between two calls it rests.
func (b *bulk) do(requests []*nl.NetlinkRequest, rest func()) []answer {
	b.mu.Lock()
	defer b.mu.Unlock()
	answers := make([]answer, len(requests))
	for from := 0; from < len(requests); from += bulkSize {
		to := min(from+bulkSize, len(requests))
		if err := b.once(requests[from:to], answers[from:to]); err != nil {
			for i := range answers[from:] {
				answers[from+i].err = err
			}
			return answers
		}
		rest()
	}
	return answers
}

// once makes one call. Only the last request asks for an acknowledgement, because failures are reported anyway. The error is about the socket.
func (b *bulk) once(requests []*nl.NetlinkRequest, answers []answer) error {
	var text []byte
	index := make(map[uint32]int, len(requests))
	for i, r := range requests {
		r.Flags &^= unix.NLM_F_ACK
		if i == len(requests)-1 {
			r.Flags |= unix.NLM_F_ACK
		}
		index[r.Seq] = i
		text = append(text, r.Serialize()...)
	}
	if err := unix.Sendto(b.fd, text, 0, &unix.SockaddrNetlink{Family: unix.AF_NETLINK}); err != nil {
		return fmt.Errorf("ask the kernel: %w", err)
	}
	for {
		n, _, err := unix.Recvfrom(b.fd, b.buffer, 0)
		if errors.Is(err, unix.EINTR) {
			continue
		}
		if err != nil {
			return fmt.Errorf("hear from the kernel: %w", err)
		}
		messages, err := syscall.ParseNetlinkMessage(b.buffer[:n])
		if err != nil {
			return fmt.Errorf("hear from the kernel: %w", err)
		}
		for _, m := range messages {
			i, known := index[m.Header.Seq]
			switch {
			case !known: // an answer to an earlier, abandoned call
			case m.Header.Type != unix.NLMSG_ERROR:
				answers[i].data = append([]byte{}, m.Data...)
			default:
				answers[i].err = errorOf(m.Data)
				if i == len(requests)-1 {
					return nil
				}
			}
		}
	}
}

// errorOf reads a struct nlmsgerr (netlink(7)).
func errorOf(data []byte) error {
	if len(data) < 4 {
		return unix.EBADMSG
	}
	if number := int32(binary.NativeEndian.Uint32(data)); number != 0 { //nolint:gosec // it is signed there
		return unix.Errno(-number)
	}
	return nil
}

// addressRequest is what netlink.Handle's AddrAdd, AddrReplace and AddrDel send.
func addressRequest(kind, flags int, a *netlink.Addr) *nl.NetlinkRequest {
	r := nl.NewNetlinkRequest(kind, flags)
	ip := a.IP.To4()
	family := nl.FAMILY_V4
	if ip == nil {
		ip = a.IP.To16()
		family = nl.FAMILY_V6
	}
	bits, _ := a.Mask.Size()
	head := nl.NewIfAddrmsg(family)
	head.Index, head.Prefixlen, head.Scope = uint32(a.LinkIndex), uint8(bits), uint8(a.Scope) //nolint:gosec // as the kernel gave them
	r.AddData(head)
	r.AddData(nl.NewRtAttr(unix.IFA_LOCAL, ip))
	r.AddData(nl.NewRtAttr(unix.IFA_ADDRESS, ip))
	if family == nl.FAMILY_V4 && bits < 31 { // RFC 3021
		broadcast := binary.BigEndian.AppendUint32(nil, binary.BigEndian.Uint32(ip)|^binary.BigEndian.Uint32(a.Mask))
		r.AddData(nl.NewRtAttr(unix.IFA_BROADCAST, broadcast))
	}
	if a.Flags != 0 {
		r.AddData(nl.NewRtAttr(unix.IFA_FLAGS, binary.NativeEndian.AppendUint32(nil, uint32(a.Flags)))) //nolint:gosec // bits
	}
	if a.ValidLft > 0 {
		life := nl.IfaCacheInfo{IfaCacheinfo: unix.IfaCacheinfo{Valid: uint32(a.ValidLft), Prefered: uint32(a.PreferedLft)}} //nolint:gosec,misspell // 32 bits, see maxLifetime; the name is netlink's
		r.AddData(nl.NewRtAttr(unix.IFA_CACHEINFO, life.Serialize()))
	}
	return r
}

// routeQuestion asks for the route to an address on one interface, because the loopback may have the address, too.
func routeQuestion(ip netip.Addr, index int) *nl.NetlinkRequest {
	r := nl.NewNetlinkRequest(unix.RTM_GETROUTE, 0)
	family := unix.AF_INET
	if ip.Is6() {
		family = unix.AF_INET6
	}
	r.AddData(&nl.RtMsg{RtMsg: unix.RtMsg{Family: uint8(family), Dst_len: uint8(ip.BitLen())}}) //nolint:gosec // small
	r.AddData(nl.NewRtAttr(unix.RTA_DST, ip.AsSlice()))
	r.AddData(nl.NewRtAttr(unix.RTA_OIF, binary.NativeEndian.AppendUint32(nil, uint32(index)))) //nolint:gosec // the kernel's
	return r
}

// isLocal reads the answer to routeQuestion.
func (a answer) isLocal() bool {
	return a.err == nil && len(a.data) >= unix.SizeofRtMsg && nl.DeserializeRtMsg(a.data).Type == unix.RTN_LOCAL
}
