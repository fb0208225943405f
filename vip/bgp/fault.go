package bgp

import (
	"context"
	"errors"
	"fmt"
	"net"
	"time"

	"golang.org/x/sys/unix"

	"headgate/gateway/bgpconfig"
)

// fault is an error that tells the operator why a BGP session is down, and how to fix it.
type fault struct {
	kind    bgpconfig.Fault
	message string
	// rejectionReason is set if the router has given a reason for which it will also refuse later connections, such as a prefix limit. It
	// is shown when those connections fail.
	rejectionReason string
}

func (f *fault) Error() string { return f.message }

func newFault(kind bgpconfig.Fault, format string, args ...any) error {
	return &fault{kind: kind, message: fmt.Sprintf(format, args...)}
}

const (
	dialTimeout  = 2500 * time.Millisecond // long enough for one retransmission of the SYN
	probeTimeout = 1500 * time.Millisecond // for the second connection in connect, which has no password
)

// connect opens the TCP connection to a peer, and translates a failure into advice for the operator.
// path is the kernel's route to the peer, and path.source is the local address of the session.
//
// With a password (TCP MD5 or TCP-AO), a wrong password and a closed port both look like a timeout, because the router silently drops
// the signed segments. To tell these cases apart, connect then tries a connection without a password, on which it sends no data.
func connect(ctx context.Context, p bgpconfig.Peer, path peerPath, password bgpconfig.Password) (*net.TCPConn, error) {
	conn, err := dial(ctx, p, path.source, password, dialTimeout)
	if isTimeout(err) && password != "" {
		var probe *net.TCPConn
		const noPassword = ""
		probe, err = dial(ctx, p, path.source, noPassword, probeTimeout) // the switch below then classifies this second error
		if err == nil {
			_ = probe.Close() // nothing was written
			return nil, newFault(bgpconfig.WrongPassword,
				"the router accepts connections from %s only without a password: set the password for this neighbor there", path.source)
		}
	}
	switch {
	case err == nil:
		return conn, nil
	case errors.Is(err, unix.ECONNREFUSED):
		return nil, newFault(bgpconfig.PortClosed,
			"the port is closed at %s: start BGP on the router with %s as a neighbor, and check its firewall", p.Address, path.source)
	// A timeout also means "unreachable" if the next hop does not even respond to ARP or NDP.
	case errors.Is(err, unix.EHOSTUNREACH), errors.Is(err, unix.ENETUNREACH), isTimeout(err) && path.nextHopIsSilent():
		return nil, newFault(bgpconfig.Unreachable, "%s cannot be reached from %s: check the address and the link", p.Address.Addr(), path.source)
	case isTimeout(err) && password != "":
		return nil, newFault(bgpconfig.WrongPassword,
			"%s does not respond, with or without the password; its password may differ: compare the passwords; "+
				"if they are equal, a firewall drops the packets", p.Address)
	case isTimeout(err):
		return nil, newFault(bgpconfig.NoAnswer,
			"%s does not answer: the router expects a password (write passwordFile), or a firewall drops the packets", p.Address)
	case errors.Is(err, unix.ECONNRESET):
		return nil, rejectedFault(path)
	}
	return nil, err
}

func isTimeout(err error) bool {
	var e net.Error
	return errors.As(err, &e) && e.Timeout()
}

func rejectedFault(path peerPath) error {
	return newFault(bgpconfig.Rejected,
		"the router closes the connection: add %s as a neighbor there; after an error some routers also wait for a minute", path.source)
}
