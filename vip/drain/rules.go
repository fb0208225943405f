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

// The nftables rules in this file keep TCP connections alive while a virtual IP address (VIP) moves. For example, a VIP moves from host A
// to B, and then to C. A client that is still connected to A now sends its packets to C. C forwards them to B, and B to A.
//
// The hosts form either a chain of previous owners, as in that example, or a Ring of all hosts that may have connections. Each host
// knows only its next host, the "target". A family holds the header offsets of IPv4 or IPv6. The comment of addRules shows the rules in
// nft syntax, and each function after it builds one match or statement.

// MaxHops limits how many hosts may forward a packet along the chain of a VIP's previous owners, in search of
// the host that has the packet's TCP connection.
const MaxHops = 4

// MaxHosts limits the size of a [Ring], in which such a packet visits each host and then returns to the first.
const MaxHosts = 5

// The hosts use the IP hop limit (TTL) to label the packets that they send each other. A value of 1 to 7 is a forwarded packet, which
// no host has processed yet. A value of 9 to 15 is a copy: one host has already processed the packet, and another host must process it
// only if it has the connection.
//
// For example, in a ring of three hosts, the first host sets the hop limit to 4. The packet arrives at the second host with 3, at the
// third with 2, and back at the first with 1. A copy starts with 12 instead, and arrives with 11 and then 10.
//
// A client's packet usually starts with 64, so it arrives with more than 15 unless the client is about fifty hops away. Such a client
// may get no reset for an unknown connection.
const (
	// maxForwardedHops is the highest hop limit of a forwarded packet. At 1 the packet is back at the first host, which processes it.
	maxForwardedHops = 7
	// copyHopsOffset is added to the hop limit to label a copy.
	copyHopsOffset = 8
	// lastCopyHops is the hop limit with which a copy arrives at the last host of the ring.
	lastCopyHops = copyHopsOffset + 2
	// maxCopyHops is the highest hop limit of a copy.
	maxCopyHops = copyHopsOffset + maxForwardedHops
)

// Priority is the priority of the main prerouting chain. The chain runs before notrack rules (-300), and before connection tracking
// (-200), which must not see other hosts' connections.
const Priority = nftables.ChainPriority(-305)

// LatePriority is the priority of the second prerouting chain, which runs after connection tracking.
const LatePriority = nftables.ChainPriority(-198)

// Another nftables table can set these bits in the packet mark to override the socket lookup.
const (
	// Exempt marks a packet that needs no local socket, because the kernel forwards it. It must be set before Priority.
	Exempt uint32 = 0x10000000
	// Foreign marks a packet that belongs to no connection of this host. The socket lookup cannot detect that if a listener is bound to
	// the VIP. The bit must be set before LatePriority.
	Foreign uint32 = 0x20000000
)

// loopbackIndex is the interface index of lo in every network namespace.
const loopbackIndex = 1

// These are the nftables registers that the rules use. Each has 4 bytes, and longer values continue in the following registers.
const (
	regVIP      = unix.NFT_REG32_00 // the packet's destination address
	regTarget   = unix.NFT_REG32_04 // the result of the map lookup, laid out as by target.encode
	regCopyHops = unix.NFT_REG32_14 // the hop limit for a copy
	regValue    = unix.NFT_REG32_15 // scratch space for comparisons
)

// TCP's flags in its header (RFC 9293 section 3.1).
const (
	flagsOffset = 13
	flagSYN     = 0x02
	flagACK     = 0x10
)

// wordBytes is the size of a register.
const wordBytes = 4

// encode returns the value of the map old_owner for a target, the host to which a VIP's packets are forwarded. It consists of the
// host's address, followed by one register each for: the interface index, the hop limit for forwarded packets, the hop limit for
// copies, and the takeover ID. The hop limit for copies is 0 if the other hosts do not recognize copies.
func (t target) encode() []byte {
	// Each host subtracts one from the hop limit, and forwarding stops at 1. So the limit is one more than the number of hops.
	forwardHopLimit := byte(MaxHops + 1)
	copyHopLimit := byte(0)
	if t.ring.Hosts > 0 {
		forwardHopLimit = byte(t.ring.Hosts + 1)
	}
	if t.ring.Copies {
		copyHopLimit = copyHopsOffset + forwardHopLimit
	}
	b := binary.NativeEndian.AppendUint32(t.host.AsSlice(), uint32(t.linkIndex))
	b = append(b, forwardHopLimit, 0, 0, 0, copyHopLimit, 0, 0, 0) // each hop limit is padded to a whole register
	return binary.NativeEndian.AppendUint32(b, t.ring.TakeoverID)
}

// parseTarget decodes the result of encode. It also accepts the shorter format of an older release, which ends after the interface index.
func parseTarget(b []byte, addressBytes int) (target, bool) {
	oldLength := addressBytes + wordBytes
	length := addressBytes + 4*wordBytes
	knownFormat := len(b) == oldLength || len(b) == length
	if addressBytes == 0 || !knownFormat {
		return target{}, false
	}
	host, ok := netip.AddrFromSlice(b[:addressBytes])
	t := target{host: host, linkIndex: int(binary.NativeEndian.Uint32(b[addressBytes:]))}
	if len(b) == length {
		forwardHopLimit := b[oldLength]
		copyHopLimit := b[oldLength+wordBytes]
		takeoverID := binary.NativeEndian.Uint32(b[oldLength+2*wordBytes:])
		t.ring = Ring{Hosts: int(forwardHopLimit) - 1, Copies: copyHopLimit != 0, TakeoverID: takeoverID}
	}
	return t, ok
}

// addRules adds the chains that forward the packets of other hosts' connections to the table of an IP family. The listing shows them
// in nft syntax for IPv4. The set kept holds the VIPs that this host has given up, but for which it still serves connections. For each
// VIP, the map old_owner holds the next host, its interface, and three values that the listing uses by name:
//
//   - limit is the hop limit for forwarded packets.
//   - copies is the hop limit for copies, or 0 if the other hosts do not recognize copies.
//   - take is the takeover ID: a number for the VIP's latest planned move to this host, or 0 if there was none.
//
// The chains are:
//
//	chain arriving {
//	    type filter hook prerouting priority -305
//	    meta mark & Exempt != 0 accept
//	    iif != lo meta l4proto tcp ip daddr @kept ip ttl 9-15 tcp flags & (syn|ack) != syn goto copied
//	    iif != lo meta l4proto tcp ip daddr @old_owner take != 0 tcp flags & (syn|ack) == syn \
//	        update @opened { connection . take timeout 30s }
//	    iif != lo meta l4proto tcp ip daddr @old_owner tcp flags & (syn|ack) != syn goto unknown
//	    iif != lo meta l4proto icmp ip daddr @old_owner icmp type destination-unreachable jump copy
//	}
//	chain unknown {
//	    socket wildcard 1 goto away               # only a listener
//	    socket wildcard 0 accept                  # a local connection
//	    socket transparent <= 1 goto remembered   # a socket in its handshake or in TIME_WAIT
//	    goto away                                 # no socket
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
//	chain away { ip ttl > 7 ip ttl set limit;  ip ttl > 1 dup to ip daddr map @old_owner drop }
//
// The chain "remembered" exists because nftables cannot distinguish a socket in its handshake from a socket in TIME_WAIT. A TIME_WAIT
// socket may be left over from an old connection, while the client has reused the port for a connection on another host. So each host
// records in the set "opened" the connections that began since it took over the VIP, and accepts their packets as its own.
//
// For any other packet in this chain, the host processes it and also sends a copy to the other hosts. That is harmless, because a
// TIME_WAIT socket responds only with an ACK that the client ignores. If the other hosts do not recognize copies, the packet is
// forwarded instead.
//
// Handshakes of new connections are never copied, because a host whose nftables rules were flushed would reset all of these connections.
func (fam family) addRules(conn *nftables.Conn, table *nftables.Table) {
	// A rule may only go to a chain that the transaction has added already.
	chain := func(name string) *nftables.Chain { return conn.AddChain(&nftables.Chain{Table: table, Name: name}) }
	away := chain("away")
	copyChain := chain("copy")
	remembered := chain("remembered")
	copied := chain("copied")
	unknown := chain("unknown")
	priority := Priority
	arriving := conn.AddChain(&nftables.Chain{
		Table: table, Name: "arriving", Type: nftables.ChainTypeFilter,
		Hooknum: nftables.ChainHookPrerouting, Priority: &priority,
	})
	add := func(chain *nftables.Chain, parts ...[]expr.Any) {
		conn.AddRule(&nftables.Rule{Table: table, Chain: chain, Exprs: slices.Concat(parts...)})
	}
	accept := accept()
	drop := drop()
	copiesOn := fam.compareCopyLimitWithZero(expr.CmpOpNeq)
	copiesOff := fam.compareCopyLimitWithZero(expr.CmpOpEq)
	const (
		minHopsToForward = 2                                 // a packet with 1 has reached its last host
		minHopsToCopy    = lastCopyHops - copyHopsOffset + 1 // 3: a forwarded packet that has another host ahead of it, besides the first
	)
	// "away" hands a packet to the next host, by sending a duplicate and dropping the original.
	add(away, fam.lowerHopLimit())
	add(away, fam.hopLimitBetween(minHopsToForward, maxForwardedHops), fam.lookupTarget(), []expr.Any{&expr.Counter{}}, fam.duplicate(), drop)
	// "copy" does the same but keeps the original. It is used for ICMP errors, which may concern a connection of any host.
	add(copyChain, fam.lowerHopLimit())
	add(copyChain, fam.hopLimitBetween(minHopsToForward, maxForwardedHops), fam.lookupTarget(), fam.duplicate())
	// "remembered" handles packets whose local socket is in its handshake or in TIME_WAIT.
	add(remembered, fam.lookupTarget(), fam.hasTakeoverID(), fam.loadOpenedKey(),
		[]expr.Any{&expr.Lookup{SourceRegister: regVIP, SetName: openedSet, SetID: openedID}}, accept)
	add(remembered, fam.lookupTarget(), fam.hasTakeoverID(), copiesOff, verdict(expr.VerdictGoto, away.Name))
	// A packet that comes straight from the client starts a copy on its way around the ring.
	add(remembered, fam.hopLimitBetween(maxForwardedHops+1, math.MaxUint8), fam.lookupTarget(), copiesOn,
		fam.copyWith(fam.regCopyLimit()))
	// A forwarded packet is copied only if there is another host to visit before it would return to the first host.
	add(remembered, fam.hopLimitBetween(minHopsToCopy, maxForwardedHops), fam.lookupTarget(),
		copiesOn, computeCopyHops(), fam.copyWith(regCopyHops))
	add(remembered, accept)
	// "copied" handles a copy from another host. A copy that matches no connection is dropped, so that it causes no reset.
	add(copied, connectedSocket(), accept)
	add(copied, fam.hopLimitBetween(lastCopyHops+1, maxCopyHops), fam.lookupTarget(), copiesOn, fam.duplicate())
	add(copied, onlyListener(), drop)
	add(copied, anySocket(), accept)
	add(copied, drop)
	// "unknown" looks up the packet's socket to decide whether the connection is local.
	add(unknown, onlyListener(), verdict(expr.VerdictGoto, away.Name))
	add(unknown, connectedSocket(), accept)
	add(unknown, anySocket(), verdict(expr.VerdictGoto, remembered.Name))
	add(unknown, verdict(expr.VerdictGoto, away.Name))
	// "late", which the listing omits, forwards the packets that another table has marked as Foreign.
	late := conn.AddChain(&nftables.Chain{
		Table: table, Name: "late", Type: nftables.ChainTypeFilter, Hooknum: nftables.ChainHookPrerouting, Priority: new(LatePriority),
	})
	add(late, hasMark(Foreign), notFromLoopback(), fam.lookupTarget(), verdict(expr.VerdictGoto, away.Name))
	// "arriving" is the entry point, which dispatches packets to the other chains.
	add(arriving, hasMark(Exempt), accept)
	add(arriving, notFromLoopback(), protocol(unix.IPPROTO_TCP), fam.toKeptVIP(), fam.hopLimitBetween(copyHopsOffset+1, maxCopyHops),
		noFirstSYN(), verdict(expr.VerdictGoto, copied.Name))
	add(arriving, notFromLoopback(), protocol(unix.IPPROTO_TCP), firstSYN(expr.CmpOpEq), fam.lookupTarget(), fam.hasTakeoverID(),
		fam.loadOpenedKey(), []expr.Any{
			&expr.Dynset{SrcRegKey: regVIP, SetName: openedSet, SetID: openedID, Operation: unix.NFT_DYNSET_OP_UPDATE, Timeout: openedTimeout},
		})
	add(arriving, notFromLoopback(), protocol(unix.IPPROTO_TCP), fam.lookupTarget(), noFirstSYN(), verdict(expr.VerdictGoto, unknown.Name))
	add(arriving, notFromLoopback(), protocol(fam.icmp), fam.lookupTarget(), fam.isICMPError(), verdict(expr.VerdictJump, copyChain.Name))
}

func verdict(kind expr.VerdictKind, chain string) []expr.Any {
	return []expr.Any{&expr.Verdict{Kind: kind, Chain: chain}}
}

// compare compares regValue with a constant.
func compare(op expr.CmpOp, value ...byte) expr.Any {
	return &expr.Cmp{Op: op, Register: regValue, Data: value}
}

func hasMark(mark uint32) []expr.Any {
	return append(maskedMark(mark, 0), compare(expr.CmpOpNeq, make([]byte, wordBytes)...))
}

// maskedMark loads (packet mark & mask) ^ xor into regValue.
func maskedMark(mask, xor uint32) []expr.Any {
	return []expr.Any{&expr.Meta{Key: expr.MetaKeyMARK, Register: regValue}, &expr.Bitwise{
		SourceRegister: regValue, DestRegister: regValue, Len: wordBytes,
		Mask: binary.NativeEndian.AppendUint32(nil, mask), Xor: binary.NativeEndian.AppendUint32(nil, xor),
	}}
}

func notFromLoopback() []expr.Any {
	return []expr.Any{
		&expr.Meta{Key: expr.MetaKeyIIF, Register: regValue},
		compare(expr.CmpOpNeq, binary.NativeEndian.AppendUint32(nil, loopbackIndex)...),
	}
}

func protocol(number byte) []expr.Any {
	return []expr.Any{&expr.Meta{Key: expr.MetaKeyL4PROTO, Register: regValue}, compare(expr.CmpOpEq, number)}
}

func (fam family) loadVIP() expr.Any {
	return &expr.Payload{
		DestRegister: regVIP, Base: expr.PayloadBaseNetworkHeader, Offset: fam.destination.offset, Len: fam.destination.length,
	}
}

// lookupTarget matches packets to a VIP in the map old_owner, and loads the VIP's target into regTarget.
func (fam family) lookupTarget() []expr.Any {
	return []expr.Any{
		fam.loadVIP(),
		&expr.Lookup{SourceRegister: regVIP, DestRegister: regTarget, IsDestRegSet: true, SetName: targetMapName, SetID: targetMapID},
	}
}

// toKeptVIP matches packets to a VIP in the set kept.
func (fam family) toKeptVIP() []expr.Any {
	return []expr.Any{fam.loadVIP(), &expr.Lookup{SourceRegister: regVIP, SetName: keptName, SetID: keptID}}
}

// These methods return the registers that hold the fields after the target's address.
func (fam family) regInterface() uint32  { return regTarget + fam.destination.length/wordBytes }
func (fam family) regLimit() uint32      { return fam.regInterface() + 1 }
func (fam family) regCopyLimit() uint32  { return fam.regInterface() + 2 }
func (fam family) regTakeoverID() uint32 { return fam.regInterface() + 3 }

// hasTakeoverID matches if the target's takeover ID is not 0.
func (fam family) hasTakeoverID() []expr.Any {
	return []expr.Any{&expr.Cmp{Op: expr.CmpOpNeq, Register: fam.regTakeoverID(), Data: make([]byte, wordBytes)}}
}

// loadOpenedKey loads the packet's key for the set "opened" into the registers from regVIP on: both addresses, both ports, and the
// takeover ID.
func (fam family) loadOpenedKey() []expr.Any {
	regPorts := regVIP + 2*fam.destination.length/wordBytes
	return []expr.Any{
		// A mask of all ones simply copies the register. The ID is copied first, because the key may overwrite the target's registers.
		&expr.Bitwise{
			SourceRegister: fam.regTakeoverID(), DestRegister: regPorts + 1, Len: wordBytes, Mask: []byte{255, 255, 255, 255},
			Xor: make([]byte, wordBytes),
		},
		// The source address directly precedes the destination address in the IP header, so one load reads both.
		&expr.Payload{
			DestRegister: regVIP, Base: expr.PayloadBaseNetworkHeader, Offset: fam.destination.offset - fam.destination.length,
			Len: 2 * fam.destination.length,
		},
		&expr.Payload{DestRegister: regPorts, Base: expr.PayloadBaseTransportHeader, Offset: 0, Len: wordBytes},
	}
}

// noFirstSYN matches every TCP packet except for the SYN that opens a connection.
func noFirstSYN() []expr.Any { return firstSYN(expr.CmpOpNeq) }

// firstSYN matches the SYN that opens a connection if op is CmpOpEq, and all other TCP packets if op is CmpOpNeq.
func firstSYN(op expr.CmpOp) []expr.Any {
	return []expr.Any{
		&expr.Payload{DestRegister: regValue, Base: expr.PayloadBaseTransportHeader, Offset: flagsOffset, Len: 1},
		&expr.Bitwise{SourceRegister: regValue, DestRegister: regValue, Len: 1, Mask: []byte{flagSYN | flagACK}, Xor: []byte{0}},
		compare(op, flagSYN),
	}
}

// isICMPError matches ICMP errors. Routers address them to the VIP even if they concern a packet that the old owner has sent.
func (fam family) isICMPError() []expr.Any {
	return []expr.Any{
		&expr.Payload{DestRegister: regValue, Base: expr.PayloadBaseTransportHeader, Offset: 0, Len: 1}, // the ICMP type
		compare(expr.CmpOpGte, fam.minICMPErrorType),
		compare(expr.CmpOpLte, fam.maxICMPErrorType),
	}
}

// onlyListener matches if the socket lookup finds only a listener on the wildcard address.
func onlyListener() []expr.Any {
	return []expr.Any{&expr.Socket{Key: expr.SocketKeyWildcard, Register: regValue}, compare(expr.CmpOpEq, 1)}
}

// connectedSocket matches if the socket lookup finds a connection, unless that is in its handshake or in TIME_WAIT.
func connectedSocket() []expr.Any {
	return []expr.Any{&expr.Socket{Key: expr.SocketKeyWildcard, Register: regValue}, compare(expr.CmpOpEq, 0)}
}

// anySocket matches if the lookup finds any socket. It reads the key "transparent", which is also defined during a handshake and in
// TIME_WAIT, unlike the other keys. Its value is 0 or 1, so the comparison holds for every socket. Without a socket, the rule ends.
func anySocket() []expr.Any {
	return []expr.Any{&expr.Socket{Key: expr.SocketKeyTransparent, Register: regValue}, compare(expr.CmpOpLte, 1)}
}

// hopLimitBetween matches packets whose hop limit is in the given range, and leaves the hop limit in regValue.
func (fam family) hopLimitBetween(lowest, highest byte) []expr.Any {
	return []expr.Any{
		&expr.Payload{DestRegister: regValue, Base: expr.PayloadBaseNetworkHeader, Offset: fam.hopLimit.offset, Len: fam.hopLimit.length},
		compare(expr.CmpOpGte, lowest), compare(expr.CmpOpLte, highest),
	}
}

// setHopLimit writes a register into the hop limit. The IPv4 checksum needs no update: the kernel recomputes it for the duplicate, and
// does not verify it again for the original.
func (fam family) setHopLimit(register uint32) expr.Any {
	return &expr.Payload{
		OperationType: expr.PayloadWrite, SourceRegister: register, Base: expr.PayloadBaseNetworkHeader,
		Offset: fam.hopLimit.offset, Len: fam.hopLimit.length,
	}
}

// lowerHopLimit gives a client's packet the target's hop limit for forwarded packets. Each host then subtracts one, and a packet that
// arrives with 1 is not forwarded.
func (fam family) lowerHopLimit() []expr.Any {
	return slices.Concat(fam.hopLimitBetween(maxForwardedHops+1, math.MaxUint8), fam.lookupTarget(),
		[]expr.Any{fam.setHopLimit(fam.regLimit())})
}

// duplicate sends a duplicate of the packet to the target. The kernel decrements the duplicate's hop limit.
func (fam family) duplicate() []expr.Any {
	return []expr.Any{&expr.Dup{RegAddr: regTarget, RegDev: fam.regInterface(), IsRegDevSet: true}}
}

// compareCopyLimitWithZero compares the target's hop limit for copies with 0, which means that the other hosts do not recognize copies.
func (fam family) compareCopyLimitWithZero(op expr.CmpOp) []expr.Any {
	return []expr.Any{&expr.Cmp{Op: op, Register: fam.regCopyLimit(), Data: []byte{0}}}
}

// computeCopyHops adds copyHopsOffset to the hop limit in regValue, and stores the result in regCopyHops.
func computeCopyHops() []expr.Any {
	return []expr.Any{
		// The hop limit is at most 7 here, so (value & 7) ^ 8 equals value + 8.
		&expr.Bitwise{SourceRegister: regValue, DestRegister: regCopyHops, Len: 1, Mask: []byte{maxForwardedHops}, Xor: []byte{copyHopsOffset}},
	}
}

// copyWith sends a duplicate with the hop limit from a register. It then restores the original's hop limit, because a checksum that
// the network card has computed may cover that field.
func (fam family) copyWith(register uint32) []expr.Any {
	return slices.Concat([]expr.Any{fam.setHopLimit(register)}, fam.duplicate(), []expr.Any{fam.setHopLimit(regValue)})
}
