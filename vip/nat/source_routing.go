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

	"headgate/vip/nft"
)

// This file makes forwarded services work on hosts whose administrator has written a source routing rule for the network of a virtual IP
// address (VIP), such as "from 203.0.113.0/24 lookup 100". The kernel routes a packet before NAT rewrites its source address, which causes
// two problems.
//
// First, when a reply is routed, its source is still the pod's address and not the VIP, so the rule does not match it. To fix that,
// nftables marks the replies of VIPs in that network. The rule gets a "twin", a copy that matches this mark instead of the source: "fwmark
// <the network's mark> lookup 100".
//
// Second, a request from a client in that network does match the rule, which would route it away from the pod. Such requests get another
// mark, and a "jump" lets them skip the administrator's rule: "fwmark <requestMark> goto <the priority of the next rule>".

const (
	// headgateRuleProtocol is the protocol number that identifies the twins and jumps as headgate's. The IP routes of headgate use it too.
	headgateRuleProtocol = 171
	// The marks have the hexadecimal form 0x3NN00000:
	//   - 3 is markBits, the two bits that headgate reserves in the packet mark.
	//   - NN is 0xff for a request. For a reply, it is the index of the VIP's network in sourceRouting.networks.
	//   - The low 20 bits stay clear, because other programs use them.
	networkShift = 20
	maxNetworks  = 255                  // The indexes 0x00 to 0xfe are available for networks.
	networkBits  = 0xff << networkShift // the bit mask of NN
	requestMark  = markBits | networkBits
)

func networkMark(number int) uint32 { return markBits | uint32(number)<<networkShift }

type sourceRouting struct {
	// networks lists each network that contains a VIP and is the "from" of a routing rule. The most specific network comes first.
	networks        []netip.Prefix
	toAdd, toDelete []netlink.Rule
}

func (f family) planSourceRouting(n *Network) (sourceRouting, error) {
	var plan sourceRouting
	rules, err := netlink.RuleList(int(f.TableFamily)) // nftables and netlink use the same numbers for IPv4 and IPv6
	if errors.Is(err, unix.EAFNOSUPPORT) || errors.Is(err, unix.EOPNOTSUPP) {
		return plan, nil // the kernel has no policy routing
	} else if err != nil {
		return plan, err
	}
	allVIPs := slices.Concat(n.Pooled, n.VIPs)
	// Put all existing twins and jumps on the list for deletion. The steps below take the rules that are still needed off that list again.
	for _, r := range rules {
		if r.Protocol == headgateRuleProtocol {
			plan.toDelete = append(plan.toDelete, r)
			continue
		}
		from := sourceOf(r)
		containsVIP := from.IsValid() && slices.ContainsFunc(allVIPs, from.Contains)
		if containsVIP && !slices.Contains(plan.networks, from) {
			plan.networks = append(plan.networks, from)
		}
	}
	slices.SortFunc(plan.networks, func(a, b netip.Prefix) int { return cmp.Or(b.Bits()-a.Bits(), a.Addr().Compare(b.Addr())) })
	plan.networks = plan.networks[:min(len(plan.networks), maxNetworks)]
	// A reply carries only one mark, that of its most specific network. With rules for 10.0.0.0/16 and 10.0.1.0/24, a reply from 10.0.1.5
	// has the mark of the /24, but both rules must apply to it. So a rule needs one twin for each network that it covers.
	for _, r := range rules {
		for number, network := range plan.networks {
			from := sourceOf(r)
			coversWholeNetwork := from.Bits() <= network.Bits() && from.Contains(network.Addr())
			if coversWholeNetwork {
				plan.ensureMarkRule(r, networkMark(number))
			}
		}
	}
	administratorRules := slices.DeleteFunc(rules, func(r netlink.Rule) bool { return r.Protocol == headgateRuleProtocol })
	plan.planJumps(administratorRules)
	return plan, nil
}

// planJumps plans a jump over each sequence of skippable rules. A rule is skippable if its source overlaps one of the plan's networks, and
// it has no other condition, as in "from 203.0.113.0/24 lookup 100". rules must be sorted by priority.
//
// For example, two such rules have the priorities 100 and 101, and the next rule has 32766. The jump then gets the priority 99, and goes to
// 32766. A jump can only skip whole priorities, so a rule is not skipped if an unrelated rule has the same priority.
func (plan *sourceRouting) planJumps(rules []netlink.Rule) {
	mustNotSkip := map[int]bool{0: true} // by priority; there is no room for a jump before priority 0
	for _, r := range rules {
		isSkippable := r.Dst == nil && slices.ContainsFunc(plan.networks, sourceOf(r).Overlaps)
		if !isSkippable {
			mustNotSkip[r.Priority] = true
		}
	}
	var jump *netlink.Rule
	for _, r := range rules {
		switch {
		case jump == nil && !mustNotSkip[r.Priority]:
			jump = netlink.NewRule()
			jump.Family = r.Family
			jump.Priority = r.Priority - 1
		case jump != nil && mustNotSkip[r.Priority]:
			jump.Goto = r.Priority
			plan.ensureMarkRule(*jump, requestMark)
			jump = nil
		}
	}
}

func sourceOf(r netlink.Rule) netip.Prefix {
	switch {
	case r.Src == nil, r.Table == unix.RT_TABLE_UNSPEC, r.Invert:
		return netip.Prefix{}
	case r.Mask != nil, r.IifName != "", r.OifName != "", r.UIDRange != nil: // It also selects by mark, interface or user.
		return netip.Prefix{}
	case r.Sport != nil, r.Dport != nil, r.IPProto != 0, r.Tos != 0: // It also selects by other header fields.
		return netip.Prefix{}
	}
	ip, _ := netip.AddrFromSlice(r.Src.IP)
	bits, _ := r.Src.Mask.Size()
	return netip.PrefixFrom(ip, bits).Masked()
}

func (plan *sourceRouting) ensureMarkRule(wanted netlink.Rule, mark uint32) {
	wanted.Src = nil
	wanted.Mark = mark
	wanted.Protocol = headgateRuleProtocol
	existingIndex := slices.IndexFunc(plan.toDelete, func(r netlink.Rule) bool {
		sameSelector := r.Mark == mark && r.Dst.String() == wanted.Dst.String()
		sameAction := r.Table == wanted.Table && r.Goto == wanted.Goto && r.SuppressPrefixlen == wanted.SuppressPrefixlen
		return r.Priority == wanted.Priority && sameSelector && sameAction
	})
	if existingIndex < 0 {
		plan.toAdd = append(plan.toAdd, wanted)
	} else {
		plan.toDelete = slices.Delete(plan.toDelete, existingIndex, existingIndex+1)
	}
}

func (plan *sourceRouting) apply() error {
	var errs []error
	for _, r := range plan.toDelete {
		if err := netlink.RuleDel(&r); !errors.Is(err, unix.ENOENT) {
			errs = append(errs, err)
		}
	}
	for _, r := range plan.toAdd {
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
	return part{
		&expr.Immediate{Register: regFirst, Data: nft.NativeEndian(value)},
		&expr.Meta{Key: expr.MetaKeyMARK, Register: regFirst, SourceRegister: true},
	}
}

// writeRoutingMarks writes the chain that sets the marks. It skips packets that another program has marked. The chain runs after DNAT,
// because only then is a connection recognizable as a service's. Without source routing the chain is deleted, because it would cost
// time for every packet.
func (t *table) writeRoutingMarks() {
	const name = "routing"
	afterDNAT := *nftables.ChainPriorityNATDest + 30
	addRule := t.resetBaseChain(name, nftables.ChainTypeFilter, nftables.ChainHookPrerouting, afterDNAT)
	unmarked := first.Compare(first.Meta(expr.MetaKeyMARK), expr.CmpOpEq, nft.NativeEndian(0)...)
	const originalDirection = 0 // IP_CT_DIR_ORIGINAL
	isRequest := first.Compare(ct(expr.CtKeyDIRECTION), expr.CmpOpEq, originalDirection)
	requestedVIP := ct(expr.CtKeyDST)
	for number, network := range t.sourceRouted {
		addRule(isReply(), isServiceFlow(), unmarked, inNetwork(requestedVIP, network), setMark(networkMark(number)))
		addRule(isRequest, isServiceFlow(), unmarked, inNetwork(first.Address(t.Family, source), network), setMark(requestMark))
	}
	if len(t.sourceRouted) == 0 {
		t.conn.DelChain(&nftables.Chain{Table: t.nftTable, Name: name})
	}
}

// unmarkRouted adds the rule that clears the marks after the routing decision. Otherwise a tunnel would also route its encapsulated
// packets by them. The rule belongs in a chain that sees only the connections of services.
func (t *table) unmarkRouted(addRule func(...part)) {
	if len(t.sourceRouted) > 0 {
		// Match if mark &^ networkBits == markBits.
		markWithoutNetwork := first.Masked(first.Meta(expr.MetaKeyMARK), nft.NativeEndian(^uint32(networkBits)), nft.NativeEndian(0))
		hasRoutingMark := first.Compare(markWithoutNetwork, expr.CmpOpEq, nft.NativeEndian(markBits)...)
		addRule(hasRoutingMark, setMark(0))
	}
}

func (t *table) sourceRoutingChanged(n *Network) bool {
	plan, err := t.planSourceRouting(n)
	if err != nil {
		return false
	}
	return len(plan.toAdd) > 0 || len(plan.toDelete) > 0 || !slices.Equal(plan.networks, t.sourceRouted)
}
