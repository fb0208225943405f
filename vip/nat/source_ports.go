package nat

import (
	"math"
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"

	"headgate/vip/conntrack"
	"headgate/vip/nft"
)

// masqueradeChain makes the host's own address the NAT source.
const masqueradeChain = "own_address"

// portChoice says how source NAT picks a port from its range.
type portChoice int

const (
	keepFreePort portChoice = iota // the client's own port, if that is in the range and free
	randomPort
)

const firstUnprivileged = 1024

// SourcePorts returns how many flows like f fit between one source address and one backend, unless the address is spread.
func SourcePorts(f conntrack.Flow) int {
	if f.Protocol == unix.IPPROTO_TCP && f.Movable() {
		return math.MaxUint16 + 1 - lowestPort
	}
	return math.MaxUint16 + 1 - firstUnprivileged
}

// isUDPFromPrivilegedPort matches the flows that need an explicit range of source ports. Without one, the kernel maps a port below 1024 to
// one of at most 511 similar ports, and drops further flows. Devices send syslog, NTP and IKE from such ports. Their range must include the
// low ports, so that a free one is kept.
func isUDPFromPrivilegedPort() part {
	return append(first.Protocol(unix.IPPROTO_UDP), first.Compare(first.Port(source), expr.CmpOpLt, nft.BigEndian(firstUnprivileged)...)...)
}

func loadPortRange(lowest, highest uint16) part {
	return part{
		&expr.Immediate{Register: regSpare, Data: nft.BigEndian(lowest)}, &expr.Immediate{Register: regSpare + 1, Data: nft.BigEndian(highest)},
	}
}

func (t *table) snatToVIP(lowest, highest uint16, choice portChoice) part {
	return slices.Concat(ct(expr.CtKeyDST), loadPortRange(lowest, highest), part{&expr.NAT{
		Type: expr.NATTypeSourceNAT, Family: uint32(t.TableFamily), RegAddrMin: regFirst, RegProtoMin: regSpare, RegProtoMax: regSpare + 1,
		FullyRandom: choice == randomPort,
	}})
}

func (t *table) writeMasquerade() {
	addRule := t.resetChain(&nftables.Chain{Name: masqueradeChain})
	addRule(part{&expr.Masq{}})
}

// widenMasquerade puts the rule for privileged UDP ports at the head of masqueradeChain, which must have been committed. The nftables
// library omits the flag without which the kernel ignores the port range of a masquerade.
func (t *table) widenMasquerade() error {
	var rule rawRule
	rule.add(t.family, isUDPFromPrivilegedPort(), loadPortRange(1, math.MaxUint16))
	rule.addEncoded("masq", number(unix.NFTA_MASQ_FLAGS, unix.NF_NAT_RANGE_PROTO_SPECIFIED),
		number(unix.NFTA_MASQ_REG_PROTO_MIN, regSpare), number(unix.NFTA_MASQ_REG_PROTO_MAX, regSpare+1))
	if rule.err != nil {
		return rule.err
	}
	return t.commitRaw(rule.message(masqueradeChain))
}
