package gossip

import (
	"context"
	"fmt"
	"net"
	"net/netip"
	"slices"
)

// source is the local address from which this host reaches a member.
type source struct {
	ip      netip.Addr
	quality sourceQuality
}

type sourceQuality int

const (
	noSource       sourceQuality = iota
	loopbackSource               // Debian maps a host's own name to 127.0.1.1, which says nothing about the other members.
	routedSource                 // The route may be a default route that only stands in for an interface without its address.
	directSource
)

func (g *Gossip) chooseAddress(ctx context.Context, port uint16) error {
	switch ip := g.cfg.Bind.Addr(); {
	case g.cfg.Advertise.IsValid():
		g.address, g.addressQuality = g.cfg.Advertise, directSource
	case !ip.IsUnspecified():
		g.address, g.addressQuality = netip.AddrPortFrom(ip, port), directSource
	default:
		found := g.findSource(ctx)
		if found.quality == noSource {
			return fmt.Errorf("bind %s: cannot determine the address at which the other members reach this host: bind to that address instead",
				g.cfg.Bind)
		}
		g.address, g.addressQuality = netip.AddrPortFrom(found.ip, port), found.quality
	}
	return nil
}

// BetterAddress returns the address that a new Gossip would advertise, if the members are more likely to reach it than Address. That
// happens if an interface got its address, or a name began to resolve, only after New. A worse or merely different address never counts,
// so a flapping link does not cause one replacement after another.
func (g *Gossip) BetterAddress(ctx context.Context) (netip.Addr, bool) {
	if g.addressQuality == directSource {
		return netip.Addr{}, false
	}
	found := g.findSource(ctx)
	return found.ip, found.quality > g.addressQuality && found.ip != g.address.Addr()
}

// findSource uses the first member that has a route. It settles for loopback only if no other member has one.
func (g *Gossip) findSource(ctx context.Context) source {
	var best source
	for _, p := range g.cfg.Peers {
		host, _, _ := splitPeer(p, 0) // The configuration was validated.
		ips, _ := g.lookUp(ctx, host) // keepJoining reports a name that does not resolve.
		for _, ip := range ips {
			switch found := sourceFor(ip.Unmap()); {
			case found.quality > loopbackSource:
				return found
			case found.quality > best.quality:
				best = found
			}
		}
	}
	return best
}

// Connecting a UDP socket sends no packet, but reveals the source address of the route to the member.
func sourceFor(member netip.Addr) source {
	const anyPort = 9
	conn, err := net.DialUDP("udp", nil, net.UDPAddrFromAddrPort(netip.AddrPortFrom(member, anyPort)))
	if err != nil {
		return source{}
	}
	ip := conn.LocalAddr().(*net.UDPAddr).AddrPort().Addr().Unmap()
	_ = conn.Close() // nothing was sent
	if ip.IsLoopback() {
		return source{ip, loopbackSource}
	}
	addresses, _ := net.InterfaceAddrs() // Without them, the member counts as routed.
	sharesNetwork := func(a net.Addr) bool {
		network, ok := a.(*net.IPNet)
		return ok && network.IP.Equal(ip.AsSlice()) && network.Contains(member.AsSlice())
	}
	if slices.ContainsFunc(addresses, sharesNetwork) {
		return source{ip, directSource}
	}
	return source{ip, routedSource}
}
