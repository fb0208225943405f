package nginxproc

import (
	"cmp"
	"net/netip"
	"slices"

	"golang.org/x/sys/unix"
)

// UDPSocket is an unconnected UDP socket of another program.
type UDPSocket struct {
	Address netip.AddrPort
	Holder  Holder
}

// UDPInUse finds port conflicts for the UDP addresses that headgate wants to forward to Services. It maps each conflicting address to
// the other program's socket. If several sockets conflict, it prefers a socket that is bound to the wildcard address.
//
// It asks the kernel for a list of sockets instead of trying to bind, because a bound socket would steal packets.
//
// Only one goroutine may call it, because it keeps a cache in p.udpHolders without a lock. Call it at most once a second.
func (p *Proxy) UDPInUse(wanted []netip.AddrPort) map[netip.AddrPort]UDPSocket {
	// If the sockets cannot be listed, report no conflicts.
	sockets, _ := querySockets(diagRequest{family: unix.AF_INET, udp: true}, diagRequest{family: unix.AF_INET6, udp: true})
	// Sort the sockets, so that the same socket is reported each time if several conflict.
	slices.SortFunc(sockets, func(a, b listeningSocket) int {
		return cmp.Or(a.address.Compare(b.address), cmp.Compare(a.inode, b.inode))
	})
	// Loopback sockets do not conflict, because loopback traffic is not forwarded.
	byPort := map[uint16][]listeningSocket{}
	for _, s := range sockets {
		if !s.address.Addr().IsLoopback() {
			byPort[s.address.Port()] = append(byPort[s.address.Port()], s)
		}
	}
	found := map[netip.AddrPort]UDPSocket{}
	holders := map[uint32]*Holder{} // by socket inode, with nil for headgate's own sockets
	for _, a := range wanted {
		for _, s := range byPort[a.Port()] {
			if !s.conflictsWith(listenAddress{AddrPort: a, udp: true}) {
				continue
			}
			earlier, hasEarlier := found[a]
			isBetter := s.address.Addr().IsUnspecified() && !earlier.Address.Addr().IsUnspecified()
			if hasEarlier && !isBetter {
				continue
			}
			// Finding a socket's process is expensive, so reuse the result of the previous call.
			holder, cached := p.udpHolders[s.inode]
			if !cached {
				holder = p.otherProgram(s)
			}
			holders[s.inode] = holder
			if holder != nil {
				found[a] = UDPSocket{Address: s.address, Holder: *holder}
			}
		}
	}
	p.udpHolders = holders
	return found
}
