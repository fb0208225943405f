package nginxproc

import (
	"cmp"
	"net/netip"
	"slices"

	"golang.org/x/sys/unix"
)

// UDPSocket is a socket of another program that takes the packets of any sender.
type UDPSocket struct {
	Address netip.AddrPort
	Holder  Holder
}

// UDPInUse finds the sockets of other programs on UDP addresses that are to be forwarded. If there are several, a wildcard socket wins. It
// binds nothing, because that would take packets away. Only one goroutine may call it, at most once a second.
func (p *Proxy) UDPInUse(wanted []netip.AddrPort) map[netip.AddrPort]UDPSocket {
	all, _ := socketsOf(diagRequest{unix.AF_INET, true}, diagRequest{unix.AF_INET6, true}) // after an error no program is blamed
	slices.SortFunc(all, func(a, b listener) int { return cmp.Or(a.address.Compare(b.address), cmp.Compare(a.inode, b.inode)) })
	byPort := map[uint16][]listener{}
	for _, s := range all {
		if s.address = netip.AddrPortFrom(s.address.Addr().Unmap(), s.address.Port()); !s.address.Addr().IsLoopback() {
			byPort[s.address.Port()] = append(byPort[s.address.Port()], s)
		}
	}
	found := map[netip.AddrPort]UDPSocket{}
	holders := map[uint32]*Holder{}
	for _, a := range wanted {
		for _, s := range byPort[a.Port()] {
			if first, ok := found[a]; !s.excludes(endpoint{a, true}) || ok && (first.Address.Addr().IsUnspecified() || !s.address.Addr().IsUnspecified()) {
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

// otherProgram returns nil for a socket of nginx or the stream process.
func (p *Proxy) otherProgram(s listener) *Holder {
	if h := s.holder(); !p.isOurs(h) && !h.isHeadgate() {
		return &h
	}
	return nil
}
