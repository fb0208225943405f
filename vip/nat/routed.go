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

const sortChain, spreadChain = "sort", "spread"

// run is a range of addresses. Rules compare the original destination with ranges, because they cannot look it up in a set.
type run struct{ first, last netip.Addr }

func (r run) holds(address part) part {
	return append(compare(address, expr.CmpOpGte, r.first.AsSlice()...), compare(address, expr.CmpOpLte, r.last.AsSlice()...)...)
}

// runs returns the fewest ranges that hold these shared addresses, and no other shared one.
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

// returned lists the addresses of this family that a Return names.
func (t *table) returned(r Return) []run {
	switch {
	case r.Routed:
		return t.routed
	case t.has(r.Network.Addr()):
		return []run{{r.Network.Addr(), last(r.Network)}}
	}
	return nil
}

// SetPorts sets the source ports that this host hands out on spread addresses. No other host may use them. Without any, as at first,
// peers see the host's address: their replies would not find this host. After an error, the next Apply writes them.
func (r *Rules) SetPorts(lowest, highest uint16) error {
	var errs []error
	for _, t := range r.tables {
		if t.ports = [2]uint16{lowest, highest}; t.conn == nil {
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

// writeMovable writes the chains that make the service's address the source.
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

func (t *table) fromService(lowest, highest uint16) part {
	return append(ct(expr.CtKeyDST),
		&expr.Immediate{Register: spare, Data: bigEndian(lowest)}, &expr.Immediate{Register: spare + 1, Data: bigEndian(highest)},
		&expr.NAT{Type: expr.NATTypeSourceNAT, Family: uint32(t.table.Family), RegAddrMin: first, RegProtoMin: spare, RegProtoMax: spare + 1})
}

// sorted matches packets that are marked as one of the kinds of vip/drain.
func sorted(kind uint32) part {
	return compare(masked(meta(expr.MetaKeyMARK, first), native(markBits), native(0)), expr.CmpOpEq, native(kind)...)
}

// writeSort tells vip/drain what connection tracking knows of a packet to a routed address. One that is accepted here skips the screens, which would
// drop it. vip/drain never delivers it on this host, unless it comes back from all others and passes the screens then.
func (t *table) writeSort() {
	const confirmed = 1 << 3 // IPS_CONFIRMED
	rule := t.chain(&nftables.Chain{Name: sortChain})
	back := part{&expr.Verdict{Kind: expr.VerdictReturn}}
	tracked := anyBit(ct(expr.CtKeySTATUS), confirmed)
	rule(ours(), mark(0), back)
	rule(tracked, protocol(unix.IPPROTO_TCP), back) // its socket knows better
	rule(tracked, mark(0), back)
	rule(protocol(t.icmp), back)
	rule(state(expr.CtStateBitUNTRACKED), back)
	onAll := slices.Concat(notIn(t.ip(destination, first), pooledSet), in(portKey(destination, first), kernelSet+anyAddress))
	for _, service := range []part{in(t.key(destination), serviceSet), onAll} {
		rule(service, mark(drain.Stranger), back) // source ranges apply, and direct return may take it
	}
	rule(notIn(t.ip(destination, first), pooledSet), hasSocket(), back)
	rule(compare(port(destination, first), expr.CmpOpGte, bigEndian(lowestPort)...), mark(drain.Stray), accept())
}
