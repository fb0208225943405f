package nodeprobe

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"headgate/gateway/reach"
	"headgate/internal/tcpprobe"
)

// inconclusive is the outcome of a connection attempt that was cancelled, or for which this host lacked resources. It says nothing
// about the network.
const inconclusive reach.Outcome = ""

func connect(ctx context.Context, target netip.AddrPort, timeout time.Duration) (outcome reach.Outcome, roundTrip time.Duration) {
	return measureFrom(ctx, netip.Addr{}, target, timeout)
}

func connectFrom(ctx context.Context, source netip.Addr, target netip.AddrPort, timeout time.Duration) reach.Outcome {
	outcome, _ := measureFrom(ctx, source, target, timeout)
	return outcome
}

// Probe tests one port. conclusive is false if the attempt was cancelled or lacked local resources.
func Probe(ctx context.Context, target netip.AddrPort, timeout time.Duration) (outcome reach.Outcome, conclusive bool) {
	outcome, _ = connect(ctx, target, timeout)
	return outcome, outcome != inconclusive
}

// measureFrom begins a TCP handshake, resets it, and classifies the result. The kernel enforces the timeout (TCP_USER_TIMEOUT),
// so a reply that arrived in time still counts if this process got no CPU time for a while. It also measures the round trip, which is 0
// unless the target has accepted the connection.
func measureFrom(ctx context.Context, source netip.Addr, target netip.AddrPort, timeout time.Duration) (reach.Outcome, time.Duration) {
	const backstop = 10 * time.Second // extra time after which Go's own timeout applies
	// After a failed dial, the dialer closes its socket. This variable holds a duplicate, which receivedTCPSegment can still inspect.
	socket := -1
	duplicateAndSetTimeout := func(network, address string, raw syscall.RawConn) error {
		var err error
		controlErr := raw.Control(func(fd uintptr) {
			if socket >= 0 { // The dialer tries again after some errors, so close the duplicate from the earlier attempt.
				_ = unix.Close(socket)
			}
			socket, err = unix.FcntlInt(fd, unix.F_DUPFD_CLOEXEC, 0)
			if err == nil {
				err = unix.SetsockoptInt(socket, unix.IPPROTO_TCP, unix.TCP_USER_TIMEOUT, int(timeout.Milliseconds()))
			}
		})
		return errors.Join(controlErr, err, tcpprobe.Hide(network, address, raw))
	}
	dialer := net.Dialer{Timeout: timeout + backstop, KeepAlive: -1, Control: duplicateAndSetTimeout}
	conn, err := dialer.DialTCP(ctx, "tcp", netip.AddrPortFrom(source, 0), target)
	if socket >= 0 {
		defer func() { _ = unix.Close(socket) }()
	}
	if err != nil {
		return classifyFailure(ctx, err, source, socket), 0
	}
	_ = conn.Close() // nothing was written
	info, err := unix.GetsockoptTCPInfo(socket, unix.IPPROTO_TCP, unix.TCP_INFO)
	if err != nil {
		return reach.ProbeConnected, 0
	}
	return reach.ProbeConnected, time.Duration(info.Rtt) * time.Microsecond
}

func classifyFailure(ctx context.Context, err error, source netip.Addr, socket int) reach.Outcome {
	var failure net.Error
	cannotBind := errors.Is(err, unix.EADDRNOTAVAIL) || errors.Is(err, unix.EADDRINUSE)
	switch {
	case ctx.Err() != nil, errors.Is(err, unix.EMFILE), errors.Is(err, unix.ENFILE), errors.Is(err, unix.ENOMEM), errors.Is(err, unix.ENOBUFS):
		return inconclusive
	case source.IsValid() && cannotBind:
		return inconclusive // the source is a virtual IP that has moved to another host, or has no free port
	case errors.Is(err, unix.ECONNRESET), errors.Is(err, unix.EPIPE): // the target accepted the connection, and reset it at once
		return reach.ProbeConnected
	case errors.Is(err, unix.ECONNREFUSED) && receivedTCPSegment(socket):
		return reach.ProbeReset // a TCP reset: the target is reachable, but the port is closed
	case errors.Is(err, unix.ECONNREFUSED):
		return reach.ProbeICMPRejected // an ICMP error, as from a firewall
	case errors.As(err, &failure) && failure.Timeout(), errors.Is(err, unix.ECONNABORTED):
		// ECONNABORTED means that headgate's VIP process has destroyed the socket, because its node is dead.
		return reach.ProbeTimedOut
	}
	return reach.ProbeUnreachable
}

// receivedTCPSegment distinguishes a TCP reset from a firewall's ICMP "port unreachable". Both cause ECONNREFUSED.
// If the socket's counters cannot be read, it assumes a reset.
func receivedTCPSegment(socket int) bool {
	info, err := unix.GetsockoptTCPInfo(socket, unix.IPPROTO_TCP, unix.TCP_INFO)
	return err != nil || info.Segs_in > 0
}
