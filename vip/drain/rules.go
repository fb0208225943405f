package drain

import (
	"encoding/binary"
	"math"
	"net/netip"
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"
)

// MaxHops is how many hosts of a chain may forward a packet.
const MaxHops = 4

// MaxHosts is how many hosts may form a [Ring].
const MaxHosts = 5

// A low hop limit marks a packet that another edge host has forwarded. A client's packet arrives with more, unless the client is fifty hops
// away; an unknown packet from such a client may get no reset.
const (
	// lowHops is the highest hop limit of a packet that no host has answered yet. At 1 it is back at the first host, which answers it.
	lowHops = 7
	// copyHops is added for a copy. One host already answers the packet, and only the host with its connection must do so, too.
	copyHops = 8
	// lastCopy is the hop limit with which a copy reaches the last host that it is for.
	lastCopy = copyHops + 2
	// mostCopies is the highest one of a copy.
	mostCopies = copyHops + lowHops
)

// Priority is that of our chain. It runs before connection tracking (-200), which must not see other hosts' connections, and before notrack
// rules (-300).
const Priority = nftables.ChainPriority(-305)

// LatePriority is that of our second chain, behind connection tracking.
const LatePriority = nftables.ChainPriority(-198)

// These are bits of the packet mark, which another table may set before a chain of ours.
const (
	// Exempt, before Priority, says that a packet needs no socket, because the kernel forwards it.
	Exempt uint32 = 0x10000000
	// Foreign, before LatePriority, says that a packet belongs to no connection of this host. The socket lookup cannot tell that if a listener
	// is bound to the VIP.
	Foreign uint32 = 0x20000000
)

// loopbackIndex is that of lo in every network namespace.
const loopbackIndex = 1

// The registers of the rules, 4 bytes each: a VIP, a target as target.bytes has it, and small values.
const (
	regVIP    = unix.NFT_REG32_00
	regOwner  = unix.NFT_REG32_04
	regMarked = unix.NFT_REG32_14
	regValue  = unix.NFT_REG32_15
)

// TCP's flags in its header (RFC 9293 section 3.1).
const (
	flagsOffset = 13
	flagSYN     = 0x02
	flagACK     = 0x10
)

// wordBytes is the size of a register.
const wordBytes = 4

// bytes encodes the target for the map: the address, the interface index in host byte order, and the hop limits of packets and of copies, each
// in the first byte of a register. The limit of copies is 0 if other hosts do not understand them.
func (t target) bytes() []byte {
	limit := byte(MaxHops + 1)
	copies := byte(0)
	if t.ring.Hosts > 0 {
		limit = byte(t.ring.Hosts + 1) //nolint:gosec // at most MaxHosts
	}
	if t.ring.Copies {
		copies = copyHops + limit
	}
	b := binary.NativeEndian.AppendUint32(t.host.AsSlice(), uint32(t.index))
	b = append(b, limit, 0, 0, 0, copies, 0, 0, 0)
	return binary.NativeEndian.AppendUint32(b, t.ring.Take)
}

// parseTarget decodes the result of bytes, or that of an older release without hop limits. addressBytes is the length of an address.
func parseTarget(b []byte, addressBytes int) (target, bool) {
	older := addressBytes + wordBytes
	length := addressBytes + 4*wordBytes
	if addressBytes == 0 || len(b) != older && len(b) != length {
		return target{}, false
	}
	host, ok := netip.AddrFromSlice(b[:addressBytes])
	t := target{host: host, index: int(binary.NativeEndian.Uint32(b[addressBytes:]))}
	if len(b) == length {
		t.ring = Ring{Hosts: int(b[older]) - 1, Copies: b[older+wordBytes] != 0, Take: binary.NativeEndian.Uint32(b[older+2*wordBytes:])}
	}
	return t, ok
}

// rules fill the table. In nft's words, for IPv4, where a target is "host . interface . limit . copies . take":
//
//	chain arriving {
//	    type filter hook prerouting priority -305
//	    meta mark & Exempt != 0 accept
//	    iif != lo meta l4proto tcp ip daddr @kept ip ttl 9-15 tcp flags & (syn|ack) != syn goto copied
//	    iif != lo meta l4proto tcp ip daddr @old_owner take != 0 tcp flags & (syn|ack) == syn update @opened { connection . take timeout 30s }
//	    iif != lo meta l4proto tcp ip daddr @old_owner tcp flags & (syn|ack) != syn goto unknown
//	    iif != lo meta l4proto icmp ip daddr @old_owner icmp type destination-unreachable jump copy
//	}
//	chain unknown {
//	    socket wildcard 1 goto away            # a listener alone
//	    socket wildcard 0 accept               # a flow
//	    socket transparent <= 1 goto remembered   # a handshake, or a flow in TIME_WAIT
//	    goto away                              # nothing
//	}
//	chain remembered {
//	    take != 0 connection . take @opened accept
//	    take != 0 copies == 0 goto away
//	    ip ttl > 7 copies != 0 dup with ip ttl set copies
//	    ip ttl 3-7 copies != 0 dup with ip ttl set ip ttl | 8
//	    accept
//	}
//	chain copied {
//	    socket wildcard 0 accept
//	    ip ttl > 10 copies != 0 dup
//	    socket wildcard 1 drop
//	    socket transparent <= 1 accept
//	    drop
//	}
//	chain copy { ip ttl > 7 ip ttl set limit;  ip ttl > 1 dup to ip daddr map @old_owner }
//	chain away { the same;  ip ttl > 1 dup to ip daddr map @old_owner drop }
//
// The kernel distinguishes a handshake from a flow in TIME_WAIT nowhere. The latter may be of a connection that was here before, from
// the same port of the client as one that is at another host now. So a host notes which flows began since it took the VIP: their
// packets are its own. Others it answers, too, and the other hosts get a copy. What a socket in TIME_WAIT answers to a packet
// of another flow is an ACK that the client ignores. Where a host might reset a copy, what was not noted goes there instead.
//
// No copy is made of the handshakes of new connections: a host whose nftables somebody flushed would reset them all.
func (fam family) rules(conn *nftables.Conn, table *nftables.Table) {
	// A rule may only go to a chain that the transaction has added already.
	chain := func(name string) *nftables.Chain { return conn.AddChain(&nftables.Chain{Table: table, Name: name}) }
	away := chain("away")
	duplicate := chain("copy")
	remembered := chain("remembered")
	copied := chain("copied")
	unknown := chain("unknown")
	place := Priority
	arriving := conn.AddChain(&nftables.Chain{
		Table: table, Name: "arriving", Type: nftables.ChainTypeFilter,
		Hooknum: nftables.ChainHookPrerouting, Priority: &place,
	})
	add := func(chain *nftables.Chain, parts ...[]expr.Any) {
		conn.AddRule(&nftables.Rule{Table: table, Chain: chain, Exprs: slices.Concat(parts...)})
	}
	accept := accept()
	drop := drop()
	add(away, fam.shorten())
	add(away, fam.hops(2, lowHops), fam.moved(), []expr.Any{&expr.Counter{}}, fam.duplicate(), drop)
	add(duplicate, fam.shorten())
	add(duplicate, fam.hops(2, lowHops), fam.moved(), fam.duplicate())
	add(remembered, fam.moved(), fam.taken(), fam.flow(), []expr.Any{&expr.Lookup{SourceRegister: regVIP, SetName: openedName, SetID: openedID}}, accept)
	add(remembered, fam.moved(), fam.taken(), fam.copies(expr.CmpOpEq), verdict(expr.VerdictGoto, away.Name))
	add(remembered, fam.hops(lowHops+1, math.MaxUint8), fam.moved(), fam.copies(expr.CmpOpNeq), fam.copyWith(fam.regCopies()))
	add(remembered, fam.hops(lastCopy-copyHops+1, lowHops), fam.moved(), fam.copies(expr.CmpOpNeq), markCopy(), fam.copyWith(regMarked))
	add(remembered, accept)
	add(copied, aFlow(), accept)
	add(copied, fam.hops(lastCopy+1, mostCopies), fam.moved(), fam.copies(expr.CmpOpNeq), fam.duplicate())
	add(copied, onlyListener(), drop)
	add(copied, anySocket(), accept)
	add(copied, drop)
	add(unknown, onlyListener(), verdict(expr.VerdictGoto, away.Name))
	add(unknown, aFlow(), accept)
	add(unknown, anySocket(), verdict(expr.VerdictGoto, remembered.Name))
	add(unknown, verdict(expr.VerdictGoto, away.Name))
	late := conn.AddChain(&nftables.Chain{
		Table: table, Name: "late", Type: nftables.ChainTypeFilter, Hooknum: nftables.ChainHookPrerouting, Priority: new(LatePriority),
	})
	add(late, marked(Foreign), fromOutside(), fam.moved(), verdict(expr.VerdictGoto, away.Name))
	add(arriving, marked(Exempt), accept)
	add(arriving, fromOutside(), protocol(unix.IPPROTO_TCP), fam.kept(), fam.hops(copyHops+1, mostCopies), noFirstSYN(), verdict(expr.VerdictGoto, copied.Name))
	add(arriving, fromOutside(), protocol(unix.IPPROTO_TCP), firstSYN(expr.CmpOpEq), fam.moved(), fam.taken(), fam.flow(), []expr.Any{
		&expr.Dynset{SrcRegKey: regVIP, SetName: openedName, SetID: openedID, Operation: unix.NFT_DYNSET_OP_UPDATE, Timeout: openedLasts},
	})
	add(arriving, fromOutside(), protocol(unix.IPPROTO_TCP), fam.moved(), noFirstSYN(), verdict(expr.VerdictGoto, unknown.Name))
	add(arriving, fromOutside(), protocol(fam.icmp), fam.moved(), fam.isError(), verdict(expr.VerdictJump, duplicate.Name))
}

func verdict(kind expr.VerdictKind, chain string) []expr.Any {
	return []expr.Any{&expr.Verdict{Kind: kind, Chain: chain}}
}

func compare(op expr.CmpOp, value ...byte) expr.Any {
	return &expr.Cmp{Op: op, Register: regValue, Data: value}
}

func marked(mark uint32) []expr.Any {
	return append(maskedMark(mark, 0), compare(expr.CmpOpNeq, make([]byte, wordBytes)...))
}

func maskedMark(mask, xor uint32) []expr.Any {
	return []expr.Any{&expr.Meta{Key: expr.MetaKeyMARK, Register: regValue}, &expr.Bitwise{
		SourceRegister: regValue, DestRegister: regValue, Len: wordBytes,
		Mask: binary.NativeEndian.AppendUint32(nil, mask), Xor: binary.NativeEndian.AppendUint32(nil, xor),
	}}
}

func fromOutside() []expr.Any {
	return []expr.Any{
		&expr.Meta{Key: expr.MetaKeyIIF, Register: regValue},
		compare(expr.CmpOpNeq, binary.NativeEndian.AppendUint32(nil, loopbackIndex)...),
	}
}

func protocol(number byte) []expr.Any {
	return []expr.Any{&expr.Meta{Key: expr.MetaKeyL4PROTO, Register: regValue}, compare(expr.CmpOpEq, number)}
}

func (fam family) loadVIP() expr.Any {
	return &expr.Payload{DestRegister: regVIP, Base: expr.PayloadBaseNetworkHeader, Offset: fam.address.offset, Len: fam.address.length}
}

// moved matches packets to a VIP in the map, and loads the target.
func (fam family) moved() []expr.Any {
	return []expr.Any{fam.loadVIP(), &expr.Lookup{SourceRegister: regVIP, DestRegister: regOwner, IsDestRegSet: true, SetName: mapName, SetID: mapID}}
}

// kept matches packets to a VIP whose flows go on here.
func (fam family) kept() []expr.Any {
	return []expr.Any{fam.loadVIP(), &expr.Lookup{SourceRegister: regVIP, SetName: keptName, SetID: keptID}}
}

// The registers behind the target's address.
func (fam family) regInterface() uint32 { return regOwner + fam.address.length/wordBytes }
func (fam family) regLimit() uint32     { return fam.regInterface() + 1 }
func (fam family) regCopies() uint32    { return fam.regInterface() + 2 }
func (fam family) regTake() uint32      { return fam.regInterface() + 3 }

// taken matches if the target has a Take number.
func (fam family) taken() []expr.Any {
	return []expr.Any{&expr.Cmp{Op: expr.CmpOpNeq, Register: fam.regTake(), Data: make([]byte, wordBytes)}}
}

// flow loads the key of the packet's flow in the set of those that were opened: both addresses, both ports, and the number.
func (fam family) flow() []expr.Any {
	ports := regVIP + 2*fam.address.length/wordBytes
	return []expr.Any{
		&expr.Bitwise{SourceRegister: fam.regTake(), DestRegister: ports + 1, Len: wordBytes, Mask: []byte{255, 255, 255, 255}, Xor: make([]byte, wordBytes)},
		&expr.Payload{DestRegister: regVIP, Base: expr.PayloadBaseNetworkHeader, Offset: fam.address.offset - fam.address.length, Len: 2 * fam.address.length},
		&expr.Payload{DestRegister: ports, Base: expr.PayloadBaseTransportHeader, Offset: 0, Len: wordBytes},
	}
}

// noFirstSYN matches all TCP packets but the one that opens a flow.
func noFirstSYN() []expr.Any { return firstSYN(expr.CmpOpNeq) }

func firstSYN(op expr.CmpOp) []expr.Any {
	return []expr.Any{
		&expr.Payload{DestRegister: regValue, Base: expr.PayloadBaseTransportHeader, Offset: flagsOffset, Len: 1},
		&expr.Bitwise{SourceRegister: regValue, DestRegister: regValue, Len: 1, Mask: []byte{flagSYN | flagACK}, Xor: []byte{0}},
		compare(op, flagSYN),
	}
}

// isError matches ICMP's error messages, which routers send to the VIP about packets of the old owner.
func (fam family) isError() []expr.Any {
	return []expr.Any{
		&expr.Payload{DestRegister: regValue, Base: expr.PayloadBaseTransportHeader, Offset: 0, Len: 1},
		compare(expr.CmpOpGte, fam.lowest),
		compare(expr.CmpOpLte, fam.errors),
	}
}

// onlyListener matches where the socket lookup finds a socket on the wildcard address.
func onlyListener() []expr.Any {
	return []expr.Any{&expr.Socket{Key: expr.SocketKeyWildcard, Register: regValue}, compare(expr.CmpOpEq, 1)}
}

// aFlow matches where it finds one of a flow, in any state but TIME_WAIT.
func aFlow() []expr.Any {
	return []expr.Any{&expr.Socket{Key: expr.SocketKeyWildcard, Register: regValue}, compare(expr.CmpOpEq, 0)}
}

// anySocket matches where it finds one at all: this key, unlike the others, is also that of a handshake and of TIME_WAIT.
func anySocket() []expr.Any {
	return []expr.Any{&expr.Socket{Key: expr.SocketKeyTransparent, Register: regValue}, compare(expr.CmpOpLte, 1)}
}

// hops matches packets with such a hop limit, and loads it.
func (fam family) hops(least, most byte) []expr.Any {
	return []expr.Any{
		&expr.Payload{DestRegister: regValue, Base: expr.PayloadBaseNetworkHeader, Offset: fam.hopLimit.offset, Len: fam.hopLimit.length},
		compare(expr.CmpOpGte, least), compare(expr.CmpOpLte, most),
	}
}

// setHops writes the hop limit. The kernel recomputes the IPv4 checksum of the copy, and never checks that of the original again.
func (fam family) setHops(register uint32) expr.Any {
	return &expr.Payload{
		OperationType: expr.PayloadWrite, SourceRegister: register, Base: expr.PayloadBaseNetworkHeader,
		Offset: fam.hopLimit.offset, Len: fam.hopLimit.length,
	}
}

// shorten sets the hop limit of a client's packet to that of its target. Each host subtracts one, and a packet with 1 is not forwarded.
func (fam family) shorten() []expr.Any {
	return slices.Concat(fam.hops(lowHops+1, math.MaxUint8), fam.moved(), []expr.Any{fam.setHops(fam.regLimit())})
}

// duplicate sends a copy to the target, which takes one from its hop limit.
func (fam family) duplicate() []expr.Any {
	return []expr.Any{&expr.Dup{RegAddr: regOwner, RegDev: fam.regInterface(), IsRegDevSet: true}}
}

// copies matches if the other hosts understand copies (CmpOpNeq), or if they may not (CmpOpEq).
func (fam family) copies(op expr.CmpOp) []expr.Any {
	return []expr.Any{&expr.Cmp{Op: op, Register: fam.regCopies(), Data: []byte{0}}}
}

// markCopy makes the hop limit that of a copy.
func markCopy() []expr.Any {
	return []expr.Any{&expr.Bitwise{SourceRegister: regValue, DestRegister: regMarked, Len: 1, Mask: []byte{lowHops}, Xor: []byte{copyHops}}}
}

// copyWith sends a copy with another hop limit. The packet itself keeps its own, which checksums of network cards may cover.
func (fam family) copyWith(register uint32) []expr.Any {
	return slices.Concat([]expr.Any{fam.setHops(register)}, fam.duplicate(), []expr.Any{fam.setHops(regValue)})
}
