// Package pathprobe tests the path that client packets take with direct server return.
//
// A probe takes the same path: it goes to the node's hardware address, with the service address as its IP destination. It never completes a
// TCP handshake, so the application does not see it. docs/design/load-balancers.md explains the method.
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
	"headgate/internal/tcpprobe"
)

const (
	// A probe sends its packet up to maxAttempts times, and waits attemptTimeout for each response. That is enough, because the node is on the
	// same link.
	maxAttempts, attemptTimeout = 3, 250 * time.Millisecond
	// settleTime lets the node process an ICMP error before the next SYN, which may arrive on another of its CPUs.
	settleTime     = 20 * time.Millisecond
	connectTimeout = maxAttempts * attemptTimeout
)

// ErrNoHandshake means that Delivers has no result, because the port does not respond to a SYN with a SYN-ACK.
var ErrNoHandshake = errors.New("the port does not respond to a TCP handshake")

// Path describes how to reach a TCP port through one node. All its addresses must have the same family.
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

// Answers reports whether a SYN gets a response from path.To. A reset also counts, because it proves the path just as well.
func (Prober) Answers(ctx context.Context, path Path) (bool, error) {
	h, err := openHandshake(ctx, path)
	if err != nil {
		return false, err
	}
	defer h.close()
	_, answered, err := h.sendSYNWithRetries(ctx)
	return answered, err
}

// Delivers reports whether a packet with the given source address gets to path.To. The source is usually a foreign address, such as
// a client's, which an anti-spoofing filter on the path would drop.
//
// A response to such a packet would go to the foreign address, and not to this host. So Delivers uses a packet whose effect it can observe:
//  1. It starts a handshake from the host's own address, and gets a SYN-ACK.
//  2. From the foreign address, it sends an ICMP error about that SYN-ACK, as any router may do.
//  3. It repeats its SYN. If the error has arrived, the server's kernel has discarded the handshake, and responds with a new sequence
//     number. If the error was lost, the server repeats its old SYN-ACK.
//
// A server that uses SYN cookies always repeats its SYN-ACK, so Delivers always returns false for it. To rule that out, call Delivers again
// with the host's own address (path.Source) as the source. Trust a negative result only if that call returns true.
func (Prober) Delivers(ctx context.Context, path Path, source netip.Addr) (bool, error) {
	h, err := openHandshake(ctx, path)
	if err != nil {
		return false, err
	}
	defer h.close()
	firstSynAck, answered, err := h.sendSYNWithRetries(ctx)
	if err != nil {
		return false, err
	}
	if !answered || !firstSynAck.isSynAck() {
		return false, ErrNoHandshake
	}
	gotSynAckAgain := false
	isNewSynAck := func(s segment) bool {
		gotSynAckAgain = gotSynAckAgain || s.isSynAck()
		return s.isSynAck() && s.sequence != firstSynAck.sequence
	}
	for range maxAttempts {
		sendErr := h.send(unreachablePacket(source, firstSynAck))
		retry.Sleep(ctx, settleTime) // If ctx ends, the next line returns its error.
		if err := errors.Join(sendErr, ctx.Err()); err != nil {
			return false, err
		}
		if _, gotNewSequence, err := h.sendSYN(ctx, isNewSynAck); err != nil || gotNewSequence {
			return gotNewSequence, err
		}
	}
	// Silence proves nothing. Only a repeated old SYN-ACK shows that the ICMP error was lost.
	if !gotSynAckAgain {
		return false, ErrNoHandshake
	}
	return false, nil
}

// Connects reports whether a pod or NodePort accepts an ordinary TCP connection over the host's normal routes. The connection uses the
// probes' hop limit, so that it also fails if the pod is too many hops away for a probe.
func (Prober) Connects(ctx context.Context, source netip.Addr, peer netip.AddrPort) bool {
	level, option := unix.IPPROTO_IPV6, unix.IPV6_UNICAST_HOPS
	if source.Is4() {
		level, option = unix.IPPROTO_IP, unix.IP_TTL
	}
	limitHops := func(network, address string, raw syscall.RawConn) error {
		var err error
		controlErr := raw.Control(func(fd uintptr) { err = unix.SetsockoptInt(int(fd), level, option, hopLimit) })
		return errors.Join(controlErr, err, tcpprobe.Hide(network, address, raw))
	}
	dialer := net.Dialer{Timeout: connectTimeout, KeepAlive: -1, Control: limitHops}
	conn, err := dialer.DialTCP(ctx, "tcp", netip.AddrPortFrom(source, 0), peer)
	if err != nil {
		return false
	}
	_ = conn.Close() // nothing was written
	return true
}
