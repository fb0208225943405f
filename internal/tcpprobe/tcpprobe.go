// Package tcpprobe keeps TCP probes from reaching applications. A server may count an empty connection as a failed login: MariaDB blocks
// the client's address after 100 of them.
package tcpprobe

import (
	"errors"
	"syscall"

	"golang.org/x/sys/unix"
)

// Hide is a Control function for net.Dialer. It delays the last ACK of the handshake, and makes Close send a reset, so that the server
// never accepts the connection. The caller must close the connection within 200 ms, after which the kernel sends the ACK.
func Hide(_, _ string, raw syscall.RawConn) error {
	var ackErr, lingerErr error
	err := raw.Control(func(fd uintptr) {
		ackErr = unix.SetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_QUICKACK, 0)
		lingerErr = unix.SetsockoptLinger(int(fd), unix.SOL_SOCKET, unix.SO_LINGER, &unix.Linger{Onoff: 1})
	})
	return errors.Join(err, ackErr, lingerErr)
}
