// Package pathprobe sends probes along the path of direct server return: to the hardware address of a node, with the service address
// as their destination. A probe never completes a TCP handshake, so the application does not see it. vip/dsr decides what is probed
// and what the results mean; docs/design/0043-direct-return.md explains the method.
package pathprobe

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"headgate/internal/retry"
)

const (
	// A packet is sent this many times, and each time the probe waits so long for the response. The node is on the same link.
	attempts, attemptTimeout = 3, 250 * time.Millisecond
	// settleTime lets the node process an ICMP error before the next SYN, which may arrive on another of its CPUs.
	settleTime     = 20 * time.Millisecond
	connectTimeout = attempts * attemptTimeout
)

// ErrNoHandshake reports that Delivers cannot tell, because the port does not respond to a SYN with a SYN-ACK.
var ErrNoHandshake = errors.New("the port does not begin a handshake")

// Path is the way to a TCP port through one node. All addresses have the same family.
type Path struct {
	// Interface leads to the node, and Source is this host's own address there.
	Interface string
	Source    netip.Addr
	Node      netip.Addr
	// To is a port of a service address, or of the node itself.
	To netip.AddrPort
}

// Prober sends probes in the network namespace of the calling thread. It needs CAP_NET_RAW and CAP_NET_ADMIN. An error means that
// nothing was learnt about the path. The methods are safe for concurrent use, and each takes at most a few seconds.
type Prober struct{}

// Answers reports whether a SYN gets a response from path.To. A reset counts, because it has travelled the same way.
func (Prober) Answers(ctx context.Context, path Path) (bool, error) {
	h, err := openHandshake(ctx, path)
	if err != nil {
		return false, err
	}
	defer h.close()
	_, answered, err := h.begin(ctx)
	return answered, err
}

// Delivers reports whether a packet with the given source address gets to path.To.
//
// The response to such a packet would go to that address, and not to this host. So Delivers sends a packet whose effect it can observe
// instead. It begins a handshake from its own address, and sends an ICMP error about the SYN-ACK from the given one, as any router may.
// If the error arrives, Linux forgets the handshake, and answers a repeated SYN with a new sequence number. Otherwise it repeats the
// old SYN-ACK. A server that sends SYN cookies always does the latter, so compare the result with that for path.Source.
func (Prober) Delivers(ctx context.Context, path Path, source netip.Addr) (bool, error) {
	h, err := openHandshake(ctx, path)
	if err != nil {
		return false, err
	}
	defer h.close()
	first, answered, err := h.begin(ctx)
	if err != nil {
		return false, err
	}
	if !answered || !first.isSynAck() {
		return false, ErrNoHandshake
	}
	repeated := false
	isNew := func(s segment) bool {
		repeated = repeated || s.isSynAck()
		return s.isSynAck() && s.sequence != first.sequence
	}
	for range attempts {
		sendErr := h.send(unreachablePacket(source, first))
		retry.Sleep(ctx, settleTime)
		if err := errors.Join(sendErr, ctx.Err()); err != nil {
			return false, err
		}
		if _, renewed, err := h.ask(ctx, isNew); err != nil || renewed {
			return renewed, err
		}
	}
	if !repeated {
		return false, ErrNoHandshake
	}
	return false, nil
}

// Connects reports whether a pod or NodePort accepts an ordinary connection, by the host's own routes. It has the hop limit of the
// probes, so that it also fails for a pod that is too far away for them.
func (Prober) Connects(ctx context.Context, source netip.Addr, peer netip.AddrPort) bool {
	level, option := unix.IPPROTO_IPV6, unix.IPV6_UNICAST_HOPS
	if source.Is4() {
		level, option = unix.IPPROTO_IP, unix.IP_TTL
	}
	limitHops := func(_, _ string, raw syscall.RawConn) error {
		var err error
		closed := raw.Control(func(fd uintptr) { err = unix.SetsockoptInt(int(fd), level, option, hopLimit) })
		return errors.Join(closed, err)
	}
	dialer := net.Dialer{Timeout: connectTimeout, KeepAlive: -1, Control: limitHops}
	conn, err := dialer.DialTCP(ctx, "tcp", netip.AddrPortFrom(source, 0), peer)
	if err != nil {
		return false
	}
	_ = conn.Close() // nothing was written
	return true
}
