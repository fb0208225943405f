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
)

// void is the outcome of an attempt that says nothing about the network: it was canceled, or this host lacks resources.
const void reach.Outcome = ""

// connect is connectFrom with the source address that the kernel chooses.
func connect(ctx context.Context, target netip.AddrPort, timeout time.Duration) reach.Outcome {
	return connectFrom(ctx, netip.Addr{}, target, timeout)
}

// Accepts reports whether something listens at the target. conclusive is false if this host could not even try.
func Accepts(ctx context.Context, target netip.AddrPort, timeout time.Duration) (accepted, conclusive bool) {
	outcome := connect(ctx, target, timeout)
	return outcome == reach.ProbeConnected, outcome != void
}

// connectFrom opens a TCP connection and closes it. The kernel measures the time-out (TCP_USER_TIMEOUT), so a process that gets no CPU
// for a while still finds the answer that came in time.
func connectFrom(ctx context.Context, source netip.Addr, target netip.AddrPort, timeout time.Duration) reach.Outcome {
	const backstop = 10 * time.Second
	socket := -1 // a duplicate: the dialer closes its own when it fails
	dialer := net.Dialer{Timeout: timeout + backstop, KeepAlive: -1, Control: func(_, _ string, raw syscall.RawConn) error {
		var err error
		closed := raw.Control(func(fd uintptr) {
			if socket >= 0 { // the dialer tries again after some errors
				_ = unix.Close(socket)
			}
			if socket, err = unix.FcntlInt(fd, unix.F_DUPFD_CLOEXEC, 0); err == nil {
				err = unix.SetsockoptInt(socket, unix.IPPROTO_TCP, unix.TCP_USER_TIMEOUT, int(timeout.Milliseconds()))
			}
		})
		return errors.Join(closed, err)
	}}
	conn, err := dialer.DialTCP(ctx, "tcp", netip.AddrPortFrom(source, 0), target)
	if socket >= 0 {
		defer func() { _ = unix.Close(socket) }()
	}
	var failure net.Error
	switch {
	case err == nil:
		_ = conn.Close() // nothing was written
		return reach.ProbeConnected
	case ctx.Err() != nil, errors.Is(err, unix.EMFILE), errors.Is(err, unix.ENFILE), errors.Is(err, unix.ENOMEM), errors.Is(err, unix.ENOBUFS):
		return void
	case source.IsValid() && (errors.Is(err, unix.EADDRNOTAVAIL) || errors.Is(err, unix.EADDRINUSE)):
		return void // the address has moved to another host, or has no free port
	case errors.Is(err, unix.ECONNRESET), errors.Is(err, unix.EPIPE): // accepted, and reset before we looked
		return reach.ProbeConnected
	case errors.Is(err, unix.ECONNREFUSED) && gotSegment(socket):
		return reach.ProbeRefused
	case errors.Is(err, unix.ECONNREFUSED):
		return reach.ProbeRejected
	case errors.As(err, &failure) && failure.Timeout(), errors.Is(err, unix.ECONNABORTED): // the VIP process aborts unanswered SYNs
		return reach.ProbeTimedOut
	}
	return reach.ProbeUnreachable
}

// gotSegment distinguishes a reset from the ICMP "port unreachable" of a firewall. Both end in ECONNREFUSED.
func gotSegment(socket int) bool {
	info, err := unix.GetsockoptTCPInfo(socket, unix.IPPROTO_TCP, unix.TCP_INFO)
	return err != nil || info.Segs_in > 0
}
