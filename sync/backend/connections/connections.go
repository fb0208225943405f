// Package connections lists the connections that other processes on this host have open to backends, using sock_diag(7). That includes
// nginx workers, even old ones from before a reload, and headgate's TCP and UDP proxy. It needs no privileges.
package connections

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"headgate/gateway/model"
	"headgate/internal/process"
)

// Connection is a socket with a remote address.
type Connection struct {
	LocalPort uint16
	Remote    netip.AddrPort
	inode     uint32
}

// OfOtherProcesses lists the connections to the wanted remote addresses. It omits the connections of this process, such as health checks.
func OfOtherProcesses(transport model.Transport, wanted func(netip.AddrPort) bool) ([]Connection, error) {
	before, err := listSockets(transport, wanted)
	if err != nil || len(before) == 0 {
		return nil, err
	}
	foreign := map[uint32]bool{}
	for _, c := range before {
		foreign[c.inode] = true
	}
	if err := deleteOwnSockets(foreign); err != nil {
		return nil, err
	}
	// One of our own connections may have closed between the first listing and deleteOwnSockets, and would then look foreign. So list the
	// sockets again, and keep only those that are still open.
	after, err := listSockets(transport, wanted)
	return slices.DeleteFunc(after, func(c Connection) bool { return !foreign[c.inode] }), err
}

func listSockets(transport model.Transport, wanted func(netip.AddrPort) bool) ([]Connection, error) {
	dump := netlink.SocketDiagTCP
	if transport == model.UDP {
		dump = netlink.SocketDiagUDP
	}
	var found []Connection
	for _, family := range []uint8{unix.AF_INET, unix.AF_INET6} {
		sockets, err := dump(family)
		if family == unix.AF_INET6 && errors.Is(err, unix.ENOENT) {
			continue // the kernel has no IPv6
		}
		if err != nil {
			return nil, fmt.Errorf("list the sockets, which needs the kernel module %s_diag: %w", transport, err)
		}
		for _, s := range sockets {
			ip, _ := netip.AddrFromSlice(s.ID.Destination)
			remote := netip.AddrPortFrom(ip.Unmap(), s.ID.DestinationPort)
			if s.INode != 0 && wanted(remote) { // a closed socket has no inode
				found = append(found, Connection{s.ID.SourcePort, remote, s.INode})
			}
		}
	}
	return found, nil
}

func deleteOwnSockets(inodes map[uint32]bool) error {
	own, err := process.Host.Self().SocketInodes()
	if err != nil {
		return fmt.Errorf("list the sockets of this process: %w", err)
	}
	for _, inode := range own {
		delete(inodes, uint32(inode))
	}
	return nil
}
