package nat

import (
	"cmp"
	"errors"
	"fmt"
	"net/netip"
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

// The kernel routes a reply while its source is still the pod, so a rule such as "from 203.0.113.0/24 lookup 100" misses it. Replies from
// such a network therefore carry a packet mark while they are routed, and each of these rules gets a twin that matches the mark.
// It routes a request while its source is still the client, so the rule would lead a request from that network away from the pod. Such
// requests carry another mark, with which they jump over the rule.
const (
	// twinProtocol is the number that headgate's routes have, too.
	twinProtocol = 171
	// A mark is markBits and the number of a network, above the bits that other programs commonly match.
	networkShift, maxNetworks = 20, 255
	networkBits               = maxNetworks << networkShift
	requestMark               = markBits | networkBits
)

func networkMark(number int) uint32 { return markBits | uint32(number)<<networkShift }

// sourceRouting is what the host's routing rules of one family call for.
type sourceRouting struct {
	// networks hold a shared address and are named by a rule; the smallest come first.
	networks       []netip.Prefix
	missing, stale []netlink.Rule // twins and jumps
}

func (f family) sourceRouting(n *Network) (sourceRouting, error) {
	var plan sourceRouting
	rules, err := netlink.RuleList(int(f.table.Family)) // NFPROTO_IPV4 and AF_INET are equal, as are those of IPv6
	if errors.Is(err, unix.EAFNOSUPPORT) || errors.Is(err, unix.EOPNOTSUPP) {
		return plan, nil // the kernel has no such rules
	} else if err != nil {
		return plan, err
	}
	shared := slices.Concat(n.Pooled, n.VIPs)
	for _, r := range rules {
		if from := sourceOf(r); r.Protocol == twinProtocol {
			plan.stale = append(plan.stale, r)
		} else if from.IsValid() && !slices.Contains(plan.networks, from) && slices.ContainsFunc(shared, from.Contains) {
			plan.networks = append(plan.networks, from)
		}
	}
	slices.SortFunc(plan.networks, func(a, b netip.Prefix) int { return cmp.Or(b.Bits()-a.Bits(), a.Addr().Compare(b.Addr())) })
	plan.networks = plan.networks[:min(len(plan.networks), maxNetworks)]
	for _, r := range rules {
		for number, network := range plan.networks {
			if from := sourceOf(r); from.Bits() <= network.Bits() && from.Contains(network.Addr()) {
				plan.want(r, networkMark(number))
			}
		}
	}
	plan.wantJumps(slices.DeleteFunc(rules, func(r netlink.Rule) bool { return r.Protocol == twinProtocol }))
	return plan, nil
}

// wantJumps puts a jump before each run of rules that match nothing but the networks. A jump leads to a priority, so one that other
// rules have, too, is not skipped. The rules are in their order.
func (s *sourceRouting) wantJumps(rules []netlink.Rule) {
	needed := map[int]bool{0: true} // no jump fits before 0
	for _, r := range rules {
		if r.Dst != nil || !slices.ContainsFunc(s.networks, sourceOf(r).Overlaps) {
			needed[r.Priority] = true
		}
	}
	var jump *netlink.Rule
	for _, r := range rules {
		switch {
		case jump == nil && !needed[r.Priority]:
			jump = netlink.NewRule()
			jump.Family = r.Family
			jump.Priority = r.Priority - 1
		case jump != nil && needed[r.Priority]:
			jump.Goto = r.Priority
			s.want(*jump, requestMark)
			jump = nil
		}
	}
}

// sourceOf returns the network of a rule that chooses a table by the source, and perhaps the destination. Others have the zero value.
func sourceOf(r netlink.Rule) netip.Prefix {
	conditional := r.Invert || r.Mask != nil || r.IifName != "" || r.OifName != "" || r.UIDRange != nil || r.Sport != nil || r.Dport != nil || r.IPProto != 0 || r.Tos != 0
	if r.Src == nil || r.Table == unix.RT_TABLE_UNSPEC || conditional {
		return netip.Prefix{}
	}
	ip, _ := netip.AddrFromSlice(r.Src.IP)
	bits, _ := r.Src.Mask.Size()
	return netip.PrefixFrom(ip, bits).Masked()
}

func (s *sourceRouting) want(twin netlink.Rule, mark uint32) {
	twin.Src = nil
	twin.Mark = mark
	twin.Protocol = twinProtocol
	at := slices.IndexFunc(s.stale, func(r netlink.Rule) bool {
		return r.Mark == mark && r.Priority == twin.Priority && r.Table == twin.Table && r.Goto == twin.Goto &&
			r.Dst.String() == twin.Dst.String() && r.SuppressPrefixlen == twin.SuppressPrefixlen
	})
	if at < 0 {
		s.missing = append(s.missing, twin)
	} else {
		s.stale = slices.Delete(s.stale, at, at+1)
	}
}

func (s *sourceRouting) apply() error {
	var errs []error
	for _, r := range s.stale {
		if err := netlink.RuleDel(&r); !errors.Is(err, unix.ENOENT) {
			errs = append(errs, err)
		}
	}
	for _, r := range s.missing {
		if err := netlink.RuleAdd(&r); !errors.Is(err, unix.EEXIST) {
			errs = append(errs, err)
		}
	}
	if err := errors.Join(errs...); err != nil {
		return fmt.Errorf("change the routing rules for services: %w", err)
	}
	return nil
}

func setMark(value uint32) part {
	return part{&expr.Immediate{Register: first, Data: native(value)}, &expr.Meta{Key: expr.MetaKeyMARK, Register: first, SourceRegister: true}}
}

// writeRoutingMarks leaves a packet alone that somebody else has marked. The chain follows the translation, which makes a connection ours.
// A host without source routing does without it, because each packet would pass it.
func (t *table) writeRoutingMarks() {
	const name = "routing"
	rule := t.hook(name, nftables.ChainTypeFilter, nftables.ChainHookPrerouting, *nftables.ChainPriorityNATDest+30)
	unmarked := compare(meta(expr.MetaKeyMARK, first), expr.CmpOpEq, native(0)...)
	request := compare(ct(expr.CtKeyDIRECTION), expr.CmpOpEq, 0)
	for number, network := range t.sourceRouted {
		rule(reply(), ours(), unmarked, within(ct(expr.CtKeyDST), network), setMark(networkMark(number)))
		rule(request, ours(), unmarked, within(t.ip(source, first), network), setMark(requestMark))
	}
	if len(t.sourceRouted) == 0 {
		t.conn.DelChain(&nftables.Chain{Table: t.table, Name: name})
	}
}

// unmarkRouted follows the routing decision, in a chain that sees only our connections. A tunnel would route its own packets by the mark, too.
func (t *table) unmarkRouted(rule func(...part)) {
	if len(t.sourceRouted) > 0 {
		rule(compare(masked(meta(expr.MetaKeyMARK, first), native(^uint32(networkBits)), native(0)), expr.CmpOpEq, native(markBits)...), setMark(0))
	}
}

// sourceRoutingChanged reports whether somebody has changed the routing rules.
func (t *table) sourceRoutingChanged(n *Network) bool {
	plan, err := t.sourceRouting(n)
	return err == nil && (len(plan.missing)+len(plan.stale) > 0 || !slices.Equal(plan.networks, t.sourceRouted))
}
