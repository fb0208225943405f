package drain

import (
	"encoding/binary"
	"slices"
	"time"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"
)

// MaxTunnelHosts limits the size of the ring. The remaining hosts are counted in a packet's hop limit, in a range of 32 values.
const MaxTunnelHosts = 31

// Routers may send a connection's packet to a gateway host that does not have the connection. That host then starts a "search": it
// sends the packet through a tunnel around the ring of all hosts. The host that has the connection accepts the packet, and returns a
// "notice", so that later packets can be sent to it directly.
//
// The hop limit with which a packet arrives from the tunnel encodes the packet's purpose. Each forwarding host subtracts one.
const (
	// searchHops+n marks a search with n hosts still to visit, including the host that started it.
	searchHops = 64
	// copiedHops+n marks a copy of a searched packet that one host has already processed. Another host must process it only if it has the
	// connection. That may be the host that started the search, because it cannot distinguish its own handshakes from sockets in
	// TIME_WAIT.
	copiedHops = 96
	// directHops marks a packet that is sent straight to the host where its flow was found.
	directHops = 128
	// homeHops marks a pod's reply that is sent to the host which allocates the reply's destination port for NAT.
	homeHops = 144
	// noticeHops marks a notice: a duplicate of the searched packet, returned by the host that has accepted it.
	noticeHops = 160
)

// These packet marks classify a packet to a BGP-announced address between the chains "arriving" and "late". If connection tracking
// knows more than the socket lookup, the rules of vip/nat replace Unsorted with one of the other marks, or with 0 for a flow of this
// host.
const (
	// Unsorted is the initial mark. It leaves the decision to the socket lookup.
	Unsorted = Exempt | Foreign
	// Stranger marks a packet of an unknown flow that is addressed to the port of a service.
	Stranger = Foreign
	// Stray marks a packet of an unknown flow that may be a pod's reply.
	Stray = Exempt
)

// Searches are rate-limited, per second and in a burst, because the ring would multiply a flood by the number of hosts. The lower
// limit is for ambiguous packets, which probably belong to this host. Beyond that limit, they are processed locally.
const (
	searchRate, searchBurst = 10_000, 100_000
	doubtRate, doubtBurst   = 2_000, 20_000
)

// ringRules writes the chains of the tunnel's table. All of them can be saved with "nft list ruleset", and loaded before the tunnel exists.
// docs/design/0032-rehashing.md follows a packet through them.
type ringRules struct {
	family
	*layout
	conn *nftables.Conn
}

type rule = func(parts ...[]expr.Any)

// addChain adds a chain, and returns a function that appends a rule to it. A chain must be added before any rule that jumps to it.
func (r ringRules) chain(c nftables.Chain) rule {
	c.Table = r.ringTable()
	r.conn.AddChain(&c)
	return func(parts ...[]expr.Any) {
		r.conn.AddRule(&nftables.Rule{Table: c.Table, Chain: &c, Exprs: slices.Concat(parts...)})
	}
}

func (r ringRules) named(name string) rule { return r.chain(nftables.Chain{Name: name}) }

func (r ringRules) hook(name string, hook *nftables.ChainHook, priority nftables.ChainPriority) rule {
	return r.chain(nftables.Chain{Name: name, Type: nftables.ChainTypeFilter, Hooknum: hook, Priority: &priority})
}

func (r ringRules) write() {
	if r.listen.Addr().Is4() == r.isIPv4() {
		r.writeGuard()
	}
	if len(r.ring) == 1 || len(r.among(r.routed)) == 0 {
		r.hook("arriving", nftables.ChainHookPrerouting, Priority)(tunneled(expr.CmpOpEq), drop())
		return
	}
	r.writeSending()
	r.writeArriving()
	r.writeUnknown()
	r.writeKnown()
	// "late" runs after connection tracking, and decides whether a packet belongs to this host. A search that has returned is accepted.
	add := r.hook("late", nftables.ChainHookPrerouting, LatePriority)
	add(r.loadTo(), outside(routedSet), accept())
	add(markIs(0), goTo("known"))
	add(r.kind(searchHops, searchHops), goTo("known"))
	add(fromOutside(), markIs(Unsorted), verdict(expr.VerdictJump, "sockets"))
	add(fromOutside(), goTo("unknown"))
}

// writeGuard adds the chain that admits VXLAN packets only from the kernels of group members, and marks them. The tunnel interface
// drops unmarked packets. The packets must be addressed to the host's own address, because the VXLAN socket also listens on the
// virtual IPs, which anybody can reach with a forged source address.
func (r ringRules) writeGuard() {
	add := r.hook("guard", nftables.ChainHookInput, Priority)
	ours := slices.Concat(protocol(unix.IPPROTO_UDP), ports(destinationPort, r.listen.Port(), r.listen.Port()))
	from := []expr.Any{&expr.Payload{DestRegister: regVIP, Base: expr.PayloadBaseNetworkHeader, Offset: r.address.offset - r.address.length, Len: r.address.length}}
	toHost := append(r.loadTo(), &expr.Cmp{Op: expr.CmpOpEq, Register: regVIP, Data: r.listen.Addr().AsSlice()})
	add(ours, toHost, ports(sourcePort, firstSourcePort, lastSourcePort), from, inside(membersSet), setMark(guarded), accept())
	add(ours, count(refusedCounter), drop())
}

// hostAhead returns the host that is the given number of steps after this host in the ring.
func (r ringRules) ahead(steps int) hostID {
	return r.ring[(slices.Index(r.ring, r.self)+steps)%len(r.ring)]
}

// writeSending adds the chains that send a packet to other hosts.
func (r ringRules) writeSending() {
	// "search" starts a search, unless the rate limit is exceeded.
	add := r.named("search")
	add(setMark(0))
	add([]expr.Any{&expr.Limit{Type: expr.LimitTypePkts, Rate: searchRate, Burst: searchBurst, Unit: expr.LimitTimeSecond, Over: true}}, count(limitedCounter), drop())
	add(r.send(searchHops+len(r.ring)-1, r.ahead(1)), count(searchedCounter), drop())

	// "direct" sends a packet to the host where its flow was last found, or searches again if that entry has expired.
	add = r.named("direct")
	for steps := 1; steps < len(r.ring); steps++ {
		add(r.loadFlow(), inside(foundSet(steps)), setMark(0), r.send(directHops, r.ahead(steps)), count(forwardedCounter), drop())
	}
	add(goTo("search"))

	// "onward" passes another host's search or copy to the next host.
	add = r.named("onward")
	add(setMark(0))
	add(r.hops(searchHops+1, searchHops+MaxTunnelHosts), r.dup(r.ahead(1)))
	add(r.hops(copiedHops+1, copiedHops+MaxTunnelHosts), r.dup(r.ahead(1)))
}

// writeArriving adds the chains that run before connection tracking.
func (r ringRules) writeArriving() {
	// "learn" handles a notice: it records which host has the flow.
	add := r.named("learn")
	add(protocol(r.icmp), drop())
	add(r.note(strangersSet, foundLasts+udpLasts))
	for steps := 1; steps < len(r.ring); steps++ {
		add(sentBy(r.ahead(steps)), r.note(foundSet(steps), foundLasts), drop())
	}
	add(drop())

	// "sort" marks the packets that may need a search: TCP, UDP and ICMP errors.
	add = r.named("sort")
	add(protocol(unix.IPPROTO_TCP), setMark(Unsorted), accept())
	add(protocol(unix.IPPROTO_UDP), setMark(Unsorted), accept())
	add(protocol(r.icmp), r.isError(), setMark(Unsorted), accept())
	add(tunneled(expr.CmpOpEq), drop())
	add(setMark(0), accept())

	// "unclaimed" accepts a packet that has gone around the whole ring without finding its flow.
	add = r.named("unclaimed")
	add(protocol(unix.IPPROTO_UDP), r.note(deliveredSet, udpLasts))
	add(setMark(0), count(unclaimedCounter), accept())

	// "tunneled" handles packets from the tunnel. They may not open a TCP connection, and are delivered only to BGP-announced addresses
	// that this host has.
	add = r.named("tunneled")
	add(r.hops(noticeHops, noticeHops), goTo("learn"))
	add(protocol(unix.IPPROTO_TCP), firstSYN(expr.CmpOpEq), drop())
	here := slices.Concat(r.loadTo(), inside(routedSet), toLocal())
	add(here, r.hops(searchHops, searchHops), goTo("unclaimed"))
	add(here, goTo("sort"))
	add(verdict(expr.VerdictJump, "onward"))
	add(drop())

	// "opening" accepts a new TCP connection. Shortly after a rehash by the routers, it also records the connection as local.
	add = r.named("opening")
	add(unsettled(), r.note(openedName, openedLasts))
	add(setMark(0), accept())

	add = r.hook("arriving", nftables.ChainHookPrerouting, Priority)
	add(tunneled(expr.CmpOpEq), goTo("tunneled"))
	add(r.loadTo(), outside(routedSet), accept())
	add(fromOutside(), protocol(unix.IPPROTO_TCP), firstSYN(expr.CmpOpEq), goTo("opening"))
	add(fromOutside(), goTo("sort"))
}

// writeUnknown adds the chains for packets that belong to no flow of this host. vip/nat has checked a service's allowed source ranges
// only for the packets that these chains may accept locally: UDP packets that are not marked Stray.
func (r ringRules) writeUnknown() {
	// "stray" sends a pod's reply to the host whose NAT port range contains the destination port.
	add := r.named("stray")
	shares := make(Shares, len(r.ring))
	for at, id := range r.ring {
		if lowest, highest := shares.Ports(at); id != r.self {
			add(tunneled(expr.CmpOpNeq), r.loadTo(), inside(spreadSet), ports(destinationPort, lowest, highest), setMark(0), r.send(homeHops, id), count(forwardedCounter), drop())
		}
	}
	add(r.loadFlow(), inside(strangersSet), goTo("direct"))
	add(goTo("search"))

	// "passing" forwards another host's search. ICMP errors are also accepted here, so every host gets those that connection tracking has
	// not matched to a flow.
	add = r.named("passing")
	add(verdict(expr.VerdictJump, "onward"))
	add(protocol(r.icmp), accept())
	add(drop())

	// "datagram" accepts a new UDP flow. Shortly after a rehash it searches first, because another host may already have the flow.
	add = r.named("datagram")
	add(unsettled(), doubt(), goTo("search"))
	add(markIs(Unsorted), r.note(deliveredSet, udpLasts))
	add(setMark(0), accept())

	add = r.named("unknown")
	add(r.kind(searchHops, copiedHops+MaxTunnelHosts), goTo("passing"))
	add(r.kind(directHops, directHops), goTo("search"))
	add(markIs(Stray), goTo("stray"))
	add(r.loadFlow(), inside(strangersSet), goTo("direct"))
	add(protocol(unix.IPPROTO_UDP), goTo("datagram"))
	add(goTo("search"))
}

// writeKnown adds the chains for packets that may belong to this host.
func (r ringRules) writeKnown() {
	// "tell" accepts a searched packet and sends the notice. The hop limit reveals which host has started the search.
	// "share" accepts a searched packet, but also passes a copy to the next host.
	tell := r.named("tell")
	share := r.named("share")
	for left := 1; left < len(r.ring); left++ {
		for _, hops := range []int{searchHops + left, copiedHops + left} {
			tell(r.hopsAre(hops), r.send(noticeHops, r.ahead(left)), r.writeHops(hops), accept())
		}
	}
	tell(accept())
	for left := 1; left < len(r.ring); left++ {
		share(r.hopsAre(searchHops+left), r.send(copiedHops+left-1, r.ahead(1)), r.writeHops(searchHops+left), accept())
	}
	share(r.hops(copiedHops+1, copiedHops+MaxTunnelHosts), r.dup(r.ahead(1)))
	share(accept())

	add := r.named("known")
	add(setMark(0), tunneled(expr.CmpOpEq), goTo("tell"))
	add(accept())

	// "remembered" handles packets whose socket is in its handshake or in TIME_WAIT, which nftables cannot distinguish. In TIME_WAIT, the
	// client may have reused its port for a connection on another host.
	add = r.named("remembered")
	add(setMark(0), r.kind(searchHops, copiedHops+MaxTunnelHosts), goTo("share"))
	add(r.kind(directHops, directHops), goTo("search"))
	add(r.loadFlow(), inside(strangersSet), goTo("direct"))
	add(unsettled(), r.loadFlow(), outside(openedName), doubt(), goTo("search"))
	add(accept())

	// "sockets" classifies a packet by the local socket that it matches.
	add = r.named("sockets")
	add(protocol(unix.IPPROTO_TCP), aFlow(), goTo("known"))
	add(protocol(unix.IPPROTO_TCP), onlyListener(), verdict(expr.VerdictReturn, ""))
	add(protocol(unix.IPPROTO_TCP), anySocket(), goTo("remembered"))
	add(protocol(unix.IPPROTO_UDP), r.loadFlow(), inside(deliveredSet), r.note(deliveredSet, udpLasts), goTo("known"))
}

// recordFlow adds the packet's flow to a set, or renews its timeout there.
func (r ringRules) note(set string, lasts time.Duration) []expr.Any {
	return append(r.loadFlow(), &expr.Dynset{SrcRegKey: regVIP, SetName: set, Operation: unix.NFT_DYNSET_OP_UPDATE, Timeout: lasts})
}

// tunneledWithHops matches packets from the tunnel whose hop limit is in the given range.
func (r ringRules) kind(least, most byte) []expr.Any {
	return append(tunneled(expr.CmpOpEq), r.hops(least, most)...)
}

func (r ringRules) hopsAre(hops int) []expr.Any { return r.hops(byte(hops), byte(hops)) }

// send sends a duplicate that arrives at a host with the given hop limit. It also changes the original, which invalidates its
// checksum. So the rule must then drop the original, or restore its hop limit.
func (r ringRules) send(hops int, to hostID) []expr.Any {
	return append(r.writeHops(hops+1), r.dup(to)...)
}

func (r ringRules) writeHops(hops int) []expr.Any {
	return []expr.Any{&expr.Immediate{Register: regValue, Data: []byte{byte(hops)}}, r.setHops(regValue)}
}

func (r ringRules) dup(to hostID) []expr.Any {
	return []expr.Any{&expr.Immediate{Register: regVIP, Data: to.hop(r.family).AsSlice()}, &expr.Dup{RegAddr: regVIP}}
}

func (r ringRules) loadTo() []expr.Any { return []expr.Any{r.loadVIP()} }

// loadFlow loads both addresses, the protocol and both ports, each into registers of its own.
func (r ringRules) loadFlow() []expr.Any {
	words := r.address.length / wordBytes
	return []expr.Any{
		&expr.Payload{DestRegister: regVIP, Base: expr.PayloadBaseNetworkHeader, Offset: r.address.offset - r.address.length, Len: r.address.length},
		&expr.Payload{DestRegister: regVIP + words, Base: expr.PayloadBaseNetworkHeader, Offset: r.address.offset, Len: r.address.length},
		&expr.Meta{Key: expr.MetaKeyL4PROTO, Register: regVIP + 2*words},
		&expr.Payload{DestRegister: regVIP + 2*words + 1, Base: expr.PayloadBaseTransportHeader, Offset: sourcePort, Len: 2},
		&expr.Payload{DestRegister: regVIP + 2*words + 2, Base: expr.PayloadBaseTransportHeader, Offset: destinationPort, Len: 2},
	}
}

// The offsets of the ports in TCP and UDP.
const sourcePort, destinationPort = 0, 2

func ports(offset uint32, lowest, highest uint16) []expr.Any {
	return []expr.Any{
		&expr.Payload{DestRegister: regValue, Base: expr.PayloadBaseTransportHeader, Offset: offset, Len: 2},
		compare(expr.CmpOpGte, binary.BigEndian.AppendUint16(nil, lowest)...), compare(expr.CmpOpLte, binary.BigEndian.AppendUint16(nil, highest)...),
	}
}

// inSet matches if the key that was loaded last is in the set.
func inside(set string) []expr.Any {
	return []expr.Any{&expr.Lookup{SourceRegister: regVIP, SetName: set}}
}

func outside(set string) []expr.Any {
	return []expr.Any{&expr.Lookup{SourceRegister: regVIP, SetName: set, Invert: true}}
}

// rehashIsRecent matches for a while after routers may have moved flows between hosts. The duration depends on the protocol.
func unsettled() []expr.Any {
	return append([]expr.Any{&expr.Meta{Key: expr.MetaKeyL4PROTO, Register: regVIP}}, inside(unsettledSet)...)
}

func doubt() []expr.Any {
	return []expr.Any{&expr.Limit{Type: expr.LimitTypePkts, Rate: doubtRate, Burst: doubtBurst, Unit: expr.LimitTimeSecond}}
}

// tunneled matches packets from the tunnel interface if op is CmpOpEq, and all other packets if op is CmpOpNeq.
func tunneled(op expr.CmpOp) []expr.Any {
	name := make([]byte, unix.IFNAMSIZ)
	copy(name, TunnelName)
	return []expr.Any{&expr.Meta{Key: expr.MetaKeyIIFNAME, Register: regVIP}, &expr.Cmp{Op: op, Register: regVIP, Data: name}}
}

func sentBy(id hostID) []expr.Any {
	return []expr.Any{
		&expr.Meta{Key: expr.MetaKeyIIFTYPE, Register: regValue}, compare(expr.CmpOpEq, binary.NativeEndian.AppendUint16(nil, unix.ARPHRD_ETHER)...),
		&expr.Payload{DestRegister: regVIP, Base: expr.PayloadBaseLLHeader, Offset: hardwareBytes, Len: hardwareBytes},
		&expr.Cmp{Op: expr.CmpOpEq, Register: regVIP, Data: id.hardware()},
	}
}

func toLocal() []expr.Any {
	return []expr.Any{
		&expr.Fib{Register: regValue, ResultADDRTYPE: true, FlagDADDR: true}, compare(expr.CmpOpEq, binary.NativeEndian.AppendUint32(nil, unix.RTN_LOCAL)...),
	}
}

// markIs matches if the two classification bits of the packet mark equal bits. setMark sets these two bits.
func markIs(bits uint32) []expr.Any {
	return append(maskedMark(Unsorted, 0), compare(expr.CmpOpEq, binary.NativeEndian.AppendUint32(nil, bits)...))
}

func setMark(bits uint32) []expr.Any {
	return append(maskedMark(^Unsorted, bits), &expr.Meta{Key: expr.MetaKeyMARK, Register: regValue, SourceRegister: true})
}

func count(name string) []expr.Any {
	return []expr.Any{&expr.Objref{Type: int(nftables.ObjTypeCounter), Name: name}}
}

func accept() []expr.Any { return verdict(expr.VerdictAccept, "") }

func drop() []expr.Any { return verdict(expr.VerdictDrop, "") }

func goTo(chain string) []expr.Any { return verdict(expr.VerdictGoto, chain) }
