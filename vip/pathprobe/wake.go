package pathprobe

import (
	"fmt"
	"net/netip"

	"golang.org/x/sys/unix"
)

// WakeClient makes the client of a TCP connection send a segment, so that an idle client learns that the connection is gone.
//
// A reset needs the exact sequence number, which only the two ends know. But a client responds to a segment with a wrong number by an
// acknowledgment (RFC 9293 section 3.10.7.4). This host has no socket for that, so its kernel sends a valid reset.
func WakeClient(service, client netip.AddrPort) error {
	// A router forwards the packet, unlike a probe.
	const usualHopLimit, hopLimitOffset4, hopLimitOffset6 = 64, 8, 7
	packet := segment{from: service, to: client, sequence: 1, acknowledged: 1, flags: ackFlag}.packet()
	family := unix.AF_INET6
	var to unix.Sockaddr = &unix.SockaddrInet6{Addr: client.Addr().As16()}
	if client.Addr().Is4() {
		family = unix.AF_INET
		to = &unix.SockaddrInet4{Addr: client.Addr().As4()}
		packet[hopLimitOffset4] = usualHopLimit // the kernel computes the header's checksum again
	} else {
		packet[hopLimitOffset6] = usualHopLimit
	}
	socket, err := unix.Socket(family, unix.SOCK_RAW|unix.SOCK_NONBLOCK|unix.SOCK_CLOEXEC, unix.IPPROTO_RAW)
	if err != nil {
		return fmt.Errorf("open a raw socket: %w", err)
	}
	defer func() { _ = unix.Close(socket) }() // the packet has been queued
	if err := unix.Sendto(socket, packet, 0, to); err != nil {
		return fmt.Errorf("send a segment to %s: %w", client, err)
	}
	return nil
}
