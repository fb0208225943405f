package netns

import (
	"errors"
	"net"

	"golang.org/x/sys/unix"
)

// Vanish closes a TCP connection without sending a packet, as a loss of power does. It needs root.
func Vanish(conn net.Conn) error {
	raw, err := conn.(*net.TCPConn).SyscallConn()
	if err != nil {
		return err
	}
	var repairErr error
	err = raw.Control(func(fd uintptr) { repairErr = unix.SetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_REPAIR, 1) })
	return errors.Join(err, repairErr, conn.Close())
}
