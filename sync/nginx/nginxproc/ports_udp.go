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
// It asks the kernel instead of trying to bind, because a bound socket would steal packets.
// Only one goroutine may call it, at most once a second.
func (p *Proxy) UDPInUse(wanted []netip.AddrPort) map[netip.AddrPort]UDPSocket {
	// If the sockets cannot be listed, report no conflicts.
	all, _ := socketsOf(diagRequest{family: unix.AF_INET, udp: true}, diagRequest{family: unix.AF_INET6, udp: true})
	slices.SortFunc(all, func(a, b listener) int { return cmp.Or(a.address.Compare(b.address), cmp.Compare(a.inode, b.inode)) })
	byPort := map[uint16][]listener{}
	for _, s := range all {
		if s.address = netip.AddrPortFrom(s.address.Addr().Unmap(), s.address.Port()); !s.address.Addr().IsLoopback() {
			byPort[s.address.Port()] = append(byPort[s.address.Port()], s)
		}
	}
	found := map[netip.AddrPort]UDPSocket{}
	holders := map[uint32]*Holder{} // by socket inode; becomes the cache for the next call
	for _, a := range wanted {
		for _, s := range byPort[a.Port()] {
			if !s.excludes(endpoint{AddrPort: a, udp: true}) {
				continue
			}
			// Replace an earlier match only if that gets us from a specific address to a wildcard.
			if earlier, ok := found[a]; ok && (earlier.Address.Addr().IsUnspecified() || !s.address.Addr().IsUnspecified()) {
				continue
			}
			h, known := p.udpHolders[s.inode]
			if !known {
				h = p.otherProgram(s)
			}
			if holders[s.inode] = h; h != nil {
				found[a] = UDPSocket{s.address, *h}
			}
		}
	}
	p.udpHolders = holders
	return found
}

// otherProgram returns the process that owns the socket, or nil if that is headgate's nginx or its stream process (the TCP proxy).
func (p *Proxy) otherProgram(s listener) *Holder {
	if h := s.holder(); !p.isOurs(h) && !h.isHeadgate() {
		return &h
	}
	return nil
}
