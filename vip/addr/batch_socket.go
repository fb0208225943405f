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

	"headgate/internal/realtime"
)

// batchSize is the number of requests per system call. It is kept small because the kernel handles the requests at the calling thread's
// real-time priority. 32 new addresses take about 0.5 ms.
const batchSize = 32

// batchSocket is a netlink socket that sends many requests in one system call.
//
// netlink.Handle would need a system call and a 64 KiB allocation for each request, and so would cause garbage collections. This process
// runs at real-time priority, so a collection would keep other processes off all cores.
type batchSocket struct {
	mu     sync.Mutex // guards the fields below
	fd     int        // -1 after close
	buffer []byte
}

// responseBufferBytes is large enough for either kind of response: a route, or an error that echoes the request.
const responseBufferBytes = 8 << 10

// responseTimeoutSeconds is only a safeguard. The kernel queues its response before the call that sends the request returns.
const responseTimeoutSeconds = 5

// openBatchSocket opens the socket in the network namespace of the calling thread.
func openBatchSocket() (*batchSocket, error) {
	fd, err := unix.Socket(unix.AF_NETLINK, unix.SOCK_RAW|unix.SOCK_CLOEXEC, unix.NETLINK_ROUTE)
	if err != nil {
		return nil, fmt.Errorf("open a netlink socket: %w", err)
	}
	err = errors.Join(
		unix.Bind(fd, &unix.SockaddrNetlink{Family: unix.AF_NETLINK}),
		unix.SetsockoptTimeval(fd, unix.SOL_SOCKET, unix.SO_RCVTIMEO, &unix.Timeval{Sec: responseTimeoutSeconds}))
	if err != nil {
		return nil, errors.Join(fmt.Errorf("open a netlink socket: %w", err), unix.Close(fd))
	}
	return &batchSocket{fd: fd, buffer: make([]byte, responseBufferBytes)}, nil
}

func (b *batchSocket) close() {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.fd >= 0 {
		_ = unix.Close(b.fd) // the socket has no unsent data that could be lost
		b.fd = -1
	}
}

type response struct {
	err  error
	data []byte // the payload if the request was a query, otherwise nil
}

// sendAll sends the requests in batches, and returns one response per request, in the same order. If the socket fails, the current batch
// and all later requests get that error.
func (b *batchSocket) sendAll(requests []*nl.NetlinkRequest) []response {
	b.mu.Lock()
	defer b.mu.Unlock()
	responses := make([]response, len(requests))
	for start := 0; start < len(requests); start += batchSize {
		end := min(start+batchSize, len(requests))
		if err := b.sendBatch(requests[start:end], responses[start:end]); err != nil {
			for i := start; i < len(responses); i++ {
				responses[i].err = err
			}
			return responses
		}
		realtime.Yield()
	}
	return responses
}

// sendBatch sends the requests in one system call and fills in responses. It returns an error only if the socket fails.
//
// Only the last request asks for an acknowledgement. The kernel handles the requests in order, and always reports a failure. So once the
// last request is acknowledged, every earlier request without an error has succeeded.
func (b *batchSocket) sendBatch(requests []*nl.NetlinkRequest, responses []response) error {
	var payload []byte
	indexBySeq := make(map[uint32]int, len(requests))
	for i, r := range requests {
		r.Flags &^= unix.NLM_F_ACK
		if i == len(requests)-1 {
			r.Flags |= unix.NLM_F_ACK
		}
		indexBySeq[r.Seq] = i
		payload = append(payload, r.Serialize()...)
	}
	if err := unix.Sendto(b.fd, payload, 0, &unix.SockaddrNetlink{Family: unix.AF_NETLINK}); err != nil {
		return fmt.Errorf("send a netlink request: %w", err)
	}
	for {
		n, _, err := unix.Recvfrom(b.fd, b.buffer, 0)
		if errors.Is(err, unix.EINTR) {
			continue
		}
		if err != nil {
			return fmt.Errorf("read the kernel's response: %w", err)
		}
		messages, err := syscall.ParseNetlinkMessage(b.buffer[:n])
		if err != nil {
			return fmt.Errorf("read the kernel's response: %w", err)
		}
		for _, m := range messages {
			i, known := indexBySeq[m.Header.Seq]
			if !known { // a late response to an earlier batch that failed
				continue
			}
			if m.Header.Type != unix.NLMSG_ERROR { // the result of a query; copy it, because the buffer is reused
				responses[i].data = append([]byte{}, m.Data...)
				continue
			}
			responses[i].err = parseNetlinkError(m.Data) // NLMSG_ERROR carries either an error or the acknowledgement.
			if i == len(requests)-1 {
				return nil
			}
		}
	}
}

func parseNetlinkError(data []byte) error {
	if len(data) < 4 {
		return unix.EBADMSG
	}
	if negativeErrno := int32(binary.NativeEndian.Uint32(data)); negativeErrno != 0 {
		return unix.Errno(-negativeErrno)
	}
	return nil
}

// addressRequest builds the same request as the methods AddrAdd, AddrReplace and AddrDel of netlink.Handle.
func addressRequest(messageType, flags int, a *netlink.Addr) *nl.NetlinkRequest {
	r := nl.NewNetlinkRequest(messageType, flags)
	ip := a.IP.To4()
	family := nl.FAMILY_V4
	if ip == nil {
		ip = a.IP.To16()
		family = nl.FAMILY_V6
	}
	bits, _ := a.Mask.Size()
	header := nl.NewIfAddrmsg(family)
	header.Index = uint32(a.LinkIndex)
	header.Prefixlen = uint8(bits)
	header.Scope = uint8(a.Scope)
	r.AddData(header)
	r.AddData(nl.NewRtAttr(unix.IFA_LOCAL, ip))
	r.AddData(nl.NewRtAttr(unix.IFA_ADDRESS, ip))
	if family == nl.FAMILY_V4 && bits < 31 { // /31 (RFC 3021) and /32 have no broadcast address
		hostBits := ^binary.BigEndian.Uint32(a.Mask)
		broadcast := binary.BigEndian.AppendUint32(nil, binary.BigEndian.Uint32(ip)|hostBits)
		r.AddData(nl.NewRtAttr(unix.IFA_BROADCAST, broadcast))
	}
	if a.Flags != 0 {
		r.AddData(nl.NewRtAttr(unix.IFA_FLAGS, binary.NativeEndian.AppendUint32(nil, uint32(a.Flags)))) // the flags fit in 32 bits
	}
	if a.ValidLft > 0 {
		//nolint:misspell // maxLifetime keeps the values within 32 bits, and the field names come from the kernel
		lifetimes := nl.IfaCacheInfo{IfaCacheinfo: unix.IfaCacheinfo{Valid: uint32(a.ValidLft), Prefered: uint32(a.PreferedLft)}}
		r.AddData(nl.NewRtAttr(unix.IFA_CACHEINFO, lifetimes.Serialize()))
	}
	return r
}

// The lookup is limited to the interface with the given index, because the loopback interface may have the same address.
func routeQuery(ip netip.Addr, linkIndex int) *nl.NetlinkRequest {
	r := nl.NewNetlinkRequest(unix.RTM_GETROUTE, 0)
	family := unix.AF_INET
	if ip.Is6() {
		family = unix.AF_INET6
	}
	r.AddData(&nl.RtMsg{RtMsg: unix.RtMsg{Family: uint8(family), Dst_len: uint8(ip.BitLen())}}) // both fit in a byte
	r.AddData(nl.NewRtAttr(unix.RTA_DST, ip.AsSlice()))
	r.AddData(nl.NewRtAttr(unix.RTA_OIF, binary.NativeEndian.AppendUint32(nil, uint32(linkIndex)))) // an index fits in 32 bits
	return r
}

// isLocal reports whether the response to a routeQuery is a local route, which means that the kernel accepts packets for the IP.
func (r response) isLocal() bool {
	return r.err == nil && len(r.data) >= unix.SizeofRtMsg && nl.DeserializeRtMsg(r.data).Type == unix.RTN_LOCAL
}
