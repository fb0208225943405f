package nat

import (
	"errors"
	"math"
	"net/netip"
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"

	"headgate/vip/conntrack"
	"headgate/vip/drain"
	"headgate/vip/nft"
)

const (
	classificationChain = "sort"
	spreadChain         = "spread" // the source NAT for spread addresses
)

// addrRange is an inclusive range of IP addresses. The rules compare a connection's original destination with ranges, instead of looking it
// up in a set. The nftables library encodes such a lookup in a form that crashes "nft list".
type addrRange struct{ first, last netip.Addr }

func (r addrRange) matches(address part) part {
	atLeastFirst := first.Compare(address, expr.CmpOpGte, r.first.AsSlice()...)
	atMostLast := first.Compare(address, expr.CmpOpLte, r.last.AsSlice()...)
	return append(atLeastFirst, atMostLast...)
}

// coveringRanges returns the fewest ranges that contain the selected VIPs of this family, and no other VIP.
func (f family) coveringRanges(n *Network, selected []netip.Addr) (list []addrRange) {
	wanted := make(map[netip.Addr]bool, len(selected))
	for _, a := range selected {
		wanted[a] = f.hasFamilyOf(a)
	}
	previousWanted := false
	for _, a := range slices.SortedFunc(slices.Values(slices.Concat(n.Pooled, n.VIPs)), netip.Addr.Compare) {
		if wanted[a] && previousWanted {
			list[len(list)-1].last = a
		} else if wanted[a] {
			list = append(list, addrRange{a, a})
		}
		previousWanted = wanted[a]
	}
	return list
}

func (t *table) rangesOfReplyPath(path ReplyPath) []addrRange {
	switch {
	case path.Routed:
		return t.bgpAddresses
	case t.hasFamilyOf(path.Network.Addr()):
		return []addrRange{{path.Network.Addr(), lastAddress(path.Network)}}
	}
	return nil
}

// SetPorts sets the range of NAT source ports that this host uses on spread addresses. A backend's reply to such an address may arrive
// at any host, so each host needs its own ports, or two connections could look the same. Until a range is set, the host uses its own
// address as the NAT source. If SetPorts fails, the next Apply writes the range.
func (r *Rules) SetPorts(lowest, highest uint16) error {
	var errs []error
	for _, t := range r.tables {
		t.sourcePortRange = [2]uint16{lowest, highest}
		if t.conn == nil { // the table has not been written yet
			continue
		}
		t.writeSpreadSNAT()
		if err := t.commit(); err != nil {
			t.close()
			errs = append(errs, err)
		}
	}
	return errors.Join(errs...)
}

// writeSNATToVIP writes the chains that use the service's VIP as the NAT source. Replies then follow the VIP, so the connection is
// "movable": another host can take it over.
func (t *table) writeSNATToVIP() {
	t.writeSpreadSNAT()
	addRule := t.resetChain(&nftables.Chain{Name: "movable"}) // gets the connections whose backend can reply to the VIP
	for _, addresses := range t.ecmpAddresses {
		addRule(addresses.matches(ct(expr.CtKeyDST)), nft.GoTo(spreadChain))
	}
	// The remaining VIPs are not spread, so this host has their ports to itself.
	addRule(first.Protocol(unix.IPPROTO_TCP), t.snatToVIP(lowestPort, math.MaxUint16, keepFreePort))
	addRule(isUDPFromPrivilegedPort(), t.snatToVIP(1, math.MaxUint16, keepFreePort))
	// For other UDP flows, set only the source address, which is the original destination, and let the kernel choose the port.
	addRule(ct(expr.CtKeyDST), part{&expr.NAT{Type: expr.NATTypeSourceNAT, Family: uint32(t.TableFamily), RegAddrMin: regFirst}})
}

func (t *table) writeSpreadSNAT() {
	addRule := t.resetChain(&nftables.Chain{Name: spreadChain})
	lowest, highest := t.sourcePortRange[0], t.sourcePortRange[1]
	if lowest == 0 {
		// SetPorts has not been called yet. Use the host's own address instead, and count the connection as one that a failover would break.
		addRule(nft.Count(unprotectedCounter), nft.GoTo(masqueradeChain))
		return
	}
	// A client that reuses its port must not get the same source port again, because the host that sees the replies may still have the entry
	// of its previous connection.
	addRule(first.Protocol(unix.IPPROTO_TCP), t.snatToVIP(lowest, highest, randomPort))
	addRule(first.Protocol(unix.IPPROTO_UDP), t.snatToVIP(lowest, highest, keepFreePort))
}

func hasDrainMark(kind uint32) part { return first.MarkBitsAre(markBits, kind) }

// writeClassification writes the chain that tells whether a packet to a routed address belongs to a connection of this host.
//
// The package vip/drain passes the other packets on, according to the mark that this chain sets.
func (t *table) writeClassification() {
	const localFlow = 0 // the mark with none of vip/drain's bits
	addRule := t.resetChain(&nftables.Chain{Name: classificationChain})
	tracked := first.AnyBit(ct(expr.CtKeySTATUS), confirmed)
	isRetired := compareFlowMark(conntrack.AllBits, expr.CmpOpEq, conntrack.RetiredFlow)
	addRule(isRetired, setDrainMark(drain.RetiredFlow), nft.Return())
	addRule(isServiceFlow(), setDrainMark(localFlow), nft.Return())
	addRule(tracked, first.Protocol(unix.IPPROTO_TCP), nft.Return()) // Any other TCP connection stays Unclassified, for the socket lookup.
	addRule(tracked, setDrainMark(localFlow), nft.Return())
	// Conntrack says nothing about ICMP and untracked packets, so leave their mark alone.
	addRule(first.Protocol(t.ICMP), nft.Return())
	addRule(ctState(expr.CtStateBitUNTRACKED), nft.Return())
	isToServiceAddress := first.InSet(t.loadServiceKey(destination), serviceSet)
	for _, isToService := range []part{isToServiceAddress, t.toForwardedWildcardService()} {
		// The calling chain still applies the service's allow-list of client IPs, and direct server return.
		addRule(isToService, setDrainMark(drain.UnknownFlow), nft.Return())
	}
	// The packet is for no service. On a VIP from the configuration, it may be for a local program, so it stays Unclassified if it has a
	// socket.
	addRule(t.destinationNotIn(pooledSet), first.HasSocket(), nft.Return())
	// Otherwise it may be a backend's reply, if its destination port is one that NAT uses as a source port. Accept it here, because the
	// calling chain drops packets that are for no service. That opens no port: vip/drain only offers the packet to the other hosts. If none
	// takes it, the packet comes back without the mark, and is filtered like any other.
	isToNATSourcePort := first.Compare(first.Port(destination), expr.CmpOpGte, nft.BigEndian(lowestPort)...)
	addRule(isToNATSourcePort, setDrainMark(drain.PossibleReply), nft.Accept())
}
