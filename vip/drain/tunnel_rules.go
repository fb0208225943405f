package drain

import (
	"encoding/binary"
	"slices"
	"time"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"
)

// MaxTunnelHosts is how many hosts the hop limits of the tunnel can count.
const MaxTunnelHosts = 31

// The hop limit of a packet that leaves the tunnel says what it is. Each host that sends it on subtracts one.
const (
	// searchHops plus the hosts that remain, the first one included, is a packet on its way round the ring.
	searchHops = 64
	// copiedHops plus that number is one that a host has answered already. Only the host with its connection must do so, too.
	// That may be the first host, which cannot tell its own handshake from a connection that it remembers.
	copiedHops = 96
	// directHops is a packet for the host at which its flow was found.
	directHops = 128
	// homeHops is a pod's reply, for the host that hands out its port.
	homeHops = 144
	// noticeHops is a packet that returns from the host that has taken it.
	noticeHops = 160
)

// The packet mark of a packet to a routed address, between the two chains. vip/nat replaces Unsorted where connection tracking knows better
// than the socket lookup: by one of the others, or by 0 for a flow of this host.
const (
	Unsorted = Exempt | Foreign
	// Stranger is an unknown packet to the port of a service.
	Stranger = Foreign
	// Stray is an unknown packet that may be a pod's reply.
	Stray = Exempt
)

// Searches per second, and in a burst. A flood must not be multiplied by the number of hosts. Packets that are most likely this host's own
// have the lower limit, and beyond it they are answered here.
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

// chain returns the function that adds rules. A rule may only go to a chain that has been added already.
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
	add := r.hook("late", nftables.ChainHookPrerouting, LatePriority)
	add(r.loadTo(), outside(routedSet), accept())
	add(markIs(0), goTo("known"))
	add(r.kind(searchHops, searchHops), goTo("known"))
	add(fromOutside(), markIs(Unsorted), verdict(expr.VerdictJump, "sockets"))
	add(fromOutside(), goTo("unknown"))
}

// writeGuard lets only the kernels of members write into the tunnel. The interface takes only what has got the mark here.
// Members send to the host's own address. The VXLAN socket also listens on the VIPs, which anybody can reach with a forged source.
func (r ringRules) writeGuard() {
	add := r.hook("guard", nftables.ChainHookInput, Priority)
	ours := slices.Concat(protocol(unix.IPPROTO_UDP), ports(destinationPort, r.listen.Port(), r.listen.Port()))
	from := []expr.Any{&expr.Payload{DestRegister: regVIP, Base: expr.PayloadBaseNetworkHeader, Offset: r.address.offset - r.address.length, Len: r.address.length}}
	toHost := append(r.loadTo(), &expr.Cmp{Op: expr.CmpOpEq, Register: regVIP, Data: r.listen.Addr().AsSlice()})
	add(ours, toHost, ports(sourcePort, firstSourcePort, lastSourcePort), from, inside(membersSet), setMark(guarded), accept())
	add(ours, count(refusedCounter), drop())
}

// ahead is the host that comes so many steps after this one.
func (r ringRules) ahead(steps int) hostID {
	return r.ring[(slices.Index(r.ring, r.self)+steps)%len(r.ring)]
}

// writeSending writes the chains that give a packet away.
func (r ringRules) writeSending() {
	add := r.named("search")
	add(setMark(0))
	add([]expr.Any{&expr.Limit{Type: expr.LimitTypePkts, Rate: searchRate, Burst: searchBurst, Unit: expr.LimitTimeSecond, Over: true}}, count(limitedCounter), drop())
	add(r.send(searchHops+len(r.ring)-1, r.ahead(1)), count(searchedCounter), drop())

	add = r.named("direct")
	for steps := 1; steps < len(r.ring); steps++ {
		add(r.loadFlow(), inside(foundSet(steps)), setMark(0), r.send(directHops, r.ahead(steps)), count(forwardedCounter), drop())
	}
	add(goTo("search"))

	add = r.named("onward")
	add(setMark(0))
	add(r.hops(searchHops+1, searchHops+MaxTunnelHosts), r.dup(r.ahead(1)))
	add(r.hops(copiedHops+1, copiedHops+MaxTunnelHosts), r.dup(r.ahead(1)))
}

// writeArriving writes what comes before connection tracking.
func (r ringRules) writeArriving() {
	add := r.named("learn")
	add(protocol(r.icmp), drop())
	add(r.note(strangersSet, foundLasts+udpLasts))
	for steps := 1; steps < len(r.ring); steps++ {
		add(sentBy(r.ahead(steps)), r.note(foundSet(steps), foundLasts), drop())
	}
	add(drop())

	add = r.named("sort")
	add(protocol(unix.IPPROTO_TCP), setMark(Unsorted), accept())
	add(protocol(unix.IPPROTO_UDP), setMark(Unsorted), accept())
	add(protocol(r.icmp), r.isError(), setMark(Unsorted), accept())
	add(tunneled(expr.CmpOpEq), drop())
	add(setMark(0), accept())

	add = r.named("unclaimed")
	add(protocol(unix.IPPROTO_UDP), r.note(deliveredSet, udpLasts))
	add(setMark(0), count(unclaimedCounter), accept())

	// The tunnel opens no TCP connection, and leads only to routed addresses that this host has.
	add = r.named("tunneled")
	add(r.hops(noticeHops, noticeHops), goTo("learn"))
	add(protocol(unix.IPPROTO_TCP), firstSYN(expr.CmpOpEq), drop())
	here := slices.Concat(r.loadTo(), inside(routedSet), toLocal())
	add(here, r.hops(searchHops, searchHops), goTo("unclaimed"))
	add(here, goTo("sort"))
	add(verdict(expr.VerdictJump, "onward"))
	add(drop())

	add = r.named("opening")
	add(unsettled(), r.note(openedName, openedLasts))
	add(setMark(0), accept())

	add = r.hook("arriving", nftables.ChainHookPrerouting, Priority)
	add(tunneled(expr.CmpOpEq), goTo("tunneled"))
	add(r.loadTo(), outside(routedSet), accept())
	add(fromOutside(), protocol(unix.IPPROTO_TCP), firstSYN(expr.CmpOpEq), goTo("opening"))
	add(fromOutside(), goTo("sort"))
}

// writeUnknown writes the chains of packets that belong to no flow of this host. vip/nat has applied the source ranges only to those that
// may be accepted here: UDP packets that are not Stray.
func (r ringRules) writeUnknown() {
	add := r.named("stray")
	shares := make(Shares, len(r.ring))
	for at, id := range r.ring {
		if lowest, highest := shares.Ports(at); id != r.self {
			add(tunneled(expr.CmpOpNeq), r.loadTo(), inside(spreadSet), ports(destinationPort, lowest, highest), setMark(0), r.send(homeHops, id), count(forwardedCounter), drop())
		}
	}
	add(r.loadFlow(), inside(strangersSet), goTo("direct"))
	add(goTo("search"))

	// Every host gets an ICMP error, unless connection tracking has claimed it.
	add = r.named("passing")
	add(verdict(expr.VerdictJump, "onward"))
	add(protocol(r.icmp), accept())
	add(drop())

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

// writeKnown writes the chains of packets that may be this host's.
func (r ringRules) writeKnown() {
	// The hop limit tells which host has begun the search.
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

	// As in the table of the link, a handshake looks like a connection in TIME_WAIT whose port the client has used again at another host.
	add = r.named("remembered")
	add(setMark(0), r.kind(searchHops, copiedHops+MaxTunnelHosts), goTo("share"))
	add(r.kind(directHops, directHops), goTo("search"))
	add(r.loadFlow(), inside(strangersSet), goTo("direct"))
	add(unsettled(), r.loadFlow(), outside(openedName), doubt(), goTo("search"))
	add(accept())

	add = r.named("sockets")
	add(protocol(unix.IPPROTO_TCP), aFlow(), goTo("known"))
	add(protocol(unix.IPPROTO_TCP), onlyListener(), verdict(expr.VerdictReturn, ""))
	add(protocol(unix.IPPROTO_TCP), anySocket(), goTo("remembered"))
	add(protocol(unix.IPPROTO_UDP), r.loadFlow(), inside(deliveredSet), r.note(deliveredSet, udpLasts), goTo("known"))
}

// note adds the packet's flow to a set, or renews it.
func (r ringRules) note(set string, lasts time.Duration) []expr.Any {
	return append(r.loadFlow(), &expr.Dynset{SrcRegKey: regVIP, SetName: set, Operation: unix.NFT_DYNSET_OP_UPDATE, Timeout: lasts})
}

// kind matches packets from the tunnel by their hop limit.
func (r ringRules) kind(least, most byte) []expr.Any {
	return append(tunneled(expr.CmpOpEq), r.hops(least, most)...)
}

func (r ringRules) hopsAre(hops int) []expr.Any { return r.hops(byte(hops), byte(hops)) }

// send gives a host a copy that arrives with this hop limit. The packet must then be dropped, or get its own back: checksums cover it.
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

func inside(set string) []expr.Any {
	return []expr.Any{&expr.Lookup{SourceRegister: regVIP, SetName: set}}
}

func outside(set string) []expr.Any {
	return []expr.Any{&expr.Lookup{SourceRegister: regVIP, SetName: set, Invert: true}}
}

func unsettled() []expr.Any {
	return append([]expr.Any{&expr.Meta{Key: expr.MetaKeyL4PROTO, Register: regVIP}}, inside(unsettledSet)...)
}

func doubt() []expr.Any {
	return []expr.Any{&expr.Limit{Type: expr.LimitTypePkts, Rate: doubtRate, Burst: doubtBurst, Unit: expr.LimitTimeSecond}}
}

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

// markIs compares our bits of the packet mark, and setMark sets them.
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
