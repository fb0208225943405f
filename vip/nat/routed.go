package nat

import (
	"errors"
	"math"
	"net/netip"
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"

	"headgate/vip/drain"
)

// These chains handle virtual IP addresses (VIPs) that are announced over BGP, called "routed". If all hosts announce such an address
// at once it is "spread", and routers may send its packets to any host.
const sortChain, spreadChain = "sort", "spread"

// addrRange is an inclusive range of IP addresses. The rules compare a connection's original destination with ranges, because they
// cannot look it up in a set.
type run struct{ first, last netip.Addr }

// matches returns the expressions that test whether a loaded address is in the range.
func (r run) holds(address part) part {
	return append(compare(address, expr.CmpOpGte, r.first.AsSlice()...), compare(address, expr.CmpOpLte, r.last.AsSlice()...)...)
}

// coveringRanges returns the fewest ranges that contain the selected VIPs of this family, and no other VIP.
func (f family) runs(n *Network, some []netip.Addr) (list []run) {
	wanted := make(map[netip.Addr]bool, len(some))
	for _, a := range some {
		wanted[a] = f.has(a)
	}
	open := false
	for _, a := range slices.SortedFunc(slices.Values(slices.Concat(n.Pooled, n.VIPs)), netip.Addr.Compare) {
		if wanted[a] && open {
			list[len(list)-1].last = a
		} else if wanted[a] {
			list = append(list, run{a, a})
		}
		open = wanted[a]
	}
	return list
}

// returnRanges returns the VIPs of this family to which, according to r, backends can send replies.
func (t *table) returned(r Return) []run {
	switch {
	case r.Routed:
		return t.routed
	case t.has(r.Network.Addr()):
		return []run{{r.Network.Addr(), last(r.Network)}}
	}
	return nil
}

// SetPorts sets the range of NAT source ports that this host uses on spread addresses. No other host may use the same ports. Until a
// range is set, the host uses its own address as the NAT source, because replies to the VIP would not find this host. If SetPorts
// fails, the next Apply writes the range.
func (r *Rules) SetPorts(lowest, highest uint16) error {
	var errs []error
	for _, t := range r.tables {
		t.ports = [2]uint16{lowest, highest}
		if t.conn == nil {
			continue
		}
		t.writeSpread()
		if err := t.commit(); err != nil {
			t.close()
			errs = append(errs, err)
		}
	}
	return errors.Join(errs...)
}

// writeMovable writes the chains that use the service's VIP as the NAT source. Replies then follow the VIP, so another host can take
// over the connection.
func (t *table) writeMovable() {
	t.writeSpread()
	rule := t.chain(&nftables.Chain{Name: "movable"})
	for _, addresses := range t.spread {
		rule(addresses.holds(ct(expr.CtKeyDST)), goTo(spreadChain))
	}
	rule(protocol(unix.IPPROTO_TCP), t.fromService(lowestPort, math.MaxUint16))
	rule(ct(expr.CtKeyDST), part{&expr.NAT{Type: expr.NATTypeSourceNAT, Family: uint32(t.table.Family), RegAddrMin: first}})
}

func (t *table) writeSpread() {
	rule := t.chain(&nftables.Chain{Name: spreadChain})
	if t.ports[0] == 0 {
		rule(count(unprotectedCounter), part{&expr.Masq{}})
		return
	}
	rule(protocol(unix.IPPROTO_TCP), t.fromService(t.ports[0], t.ports[1]))
	rule(protocol(unix.IPPROTO_UDP), t.fromService(t.ports[0], t.ports[1]))
}

// snatToVIP translates the source to the connection's original destination address, with a port from the given range.
func (t *table) fromService(lowest, highest uint16) part {
	return append(ct(expr.CtKeyDST),
		&expr.Immediate{Register: spare, Data: bigEndian(lowest)}, &expr.Immediate{Register: spare + 1, Data: bigEndian(highest)},
		&expr.NAT{Type: expr.NATTypeSourceNAT, Family: uint32(t.table.Family), RegAddrMin: first, RegProtoMin: spare, RegProtoMax: spare + 1})
}

// hasDrainMark matches packets that have one of the packet marks of vip/drain, such as drain.Unsorted.
func sorted(kind uint32) part {
	return compare(masked(meta(expr.MetaKeyMARK, first), native(markBits), native(0)), expr.CmpOpEq, native(kind)...)
}

// writeSort writes the chain that classifies a packet to a routed address by its conntrack state. vip/drain reads the resulting mark,
// and passes unknown packets to the other hosts. The mark is 0 for a local flow, Stranger for an unknown packet to a service port, and
// Stray for a possible reply from a backend.
//
// Stray packets are accepted here, so that the filter rules do not drop them. That is safe, because vip/drain delivers such a packet
// locally only after it has returned from all other hosts, and it then passes the filter rules.
func (t *table) writeSort() {
	const confirmed = 1 << 3 // IPS_CONFIRMED
	rule := t.chain(&nftables.Chain{Name: sortChain})
	back := part{&expr.Verdict{Kind: expr.VerdictReturn}}
	tracked := anyBit(ct(expr.CtKeySTATUS), confirmed)
	rule(ours(), mark(0), back)
	rule(tracked, protocol(unix.IPPROTO_TCP), back) // leave the decision to the socket lookup
	rule(tracked, mark(0), back)
	rule(protocol(t.icmp), back)
	rule(state(expr.CtStateBitUNTRACKED), back)
	onAll := slices.Concat(notIn(t.ip(destination, first), pooledSet), in(portKey(destination, first), kernelSet+anyAddress))
	for _, service := range []part{in(t.key(destination), serviceSet), onAll} {
		rule(service, mark(drain.Stranger), back) // continue with the source ranges and direct server return
	}
	rule(notIn(t.ip(destination, first), pooledSet), hasSocket(), back)
	rule(compare(port(destination, first), expr.CmpOpGte, bigEndian(lowestPort)...), mark(drain.Stray), accept())
}
