package drain

import (
	"slices"
	"time"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"

	"headgate/vip/nft"
)

// Routers may send a connection's packet to a gateway host that does not have the connection. That host then starts a "search": it sends
// the packet through a tunnel around the ring of all hosts. The host that has the connection accepts the packet, and returns a "notice", so
// that later packets can be sent to it directly.

// MaxTunnelHosts limits the size of the ring. A packet's hop limit (TTL) counts the hosts that the packet has yet to visit, and only
// 32 values are available for that count.
const MaxTunnelHosts = 31

// The hop limit with which a packet arrives from the tunnel encodes the packet's purpose. Each forwarding host subtracts one. For
// example, in the ring A, B, C, a search that A starts reaches B with 66 and C with 65. If nobody accepts it, it returns to A with 64.
const (
	// A search arrives with the hop limit searchHops+n if it has n more steps to go until it is back at the host that started it.
	searchHops = 64
	// A "copy" arrives with copiedHops+n. It continues a search after a host has accepted the packet without being sure that it is its own.
	// That happens because two states of a socket look the same to nftables. If the socket is in its handshake, the packet is the host's own.
	// If the socket is in TIME_WAIT, the packet may belong to a newer connection on another host.
	// A host also starts a copy for a RetiredFlow. Unlike a search, a copy that nobody accepts causes no reset.
	copiedHops = 96
	// directHops marks a packet that is sent straight to the host where its flow was found.
	directHops = 128
	// portOwnerHops marks a pod's reply that has reached the wrong host. Each host has its own range of NAT source ports, so the reply is
	// passed on to the owner of its destination port.
	portOwnerHops = 144
	// noticeHops marks a notice: a duplicate of the searched packet, returned by the host that has accepted it.
	noticeHops = 160
)

// Two bits of the packet mark record what is known about a packet so far. The mark 0 means that the packet belongs to this host.
// An arriving packet passes three stages:
//  1. entryChain marks the packet as Unclassified if it could belong to another host.
//  2. The NAT rules (vip/nat), which forward the ports of Services to pods, consult connection tracking and may change the mark.
//  3. decisionChain reads the mark, and accepts the packet or sends it to another host.
//
// Exempt and Foreign are just the names of the two bits. They describe what the bits mean without a tunnel (rules.go), and not here.
const (
	// Unclassified is the initial mark. It leaves the decision to the socket lookup.
	Unclassified = Exempt | Foreign
	// UnknownFlow marks a packet of an unknown flow that is addressed to the port of a service.
	UnknownFlow = Foreign
	// PossibleReply marks a packet of an unknown flow that may be a pod's reply.
	PossibleReply = Exempt
	// RetiredFlow is an UnknownFlow that matches a closed connection of this host. That connection gets the packet if no host has a newer one,
	// because it may still be retransmitting.
	RetiredFlow = UnknownFlow | retiredBit
	// retiredBit is set only between stages 2 and 3.
	retiredBit uint32 = 0x40000000
)

// Searches are rate-limited, per second and in a burst, because the ring would multiply a flood by the number of hosts.
//
// The lower limit is for "ambiguous" packets, which look local but may belong to another host after a rehash. An example is a UDP packet
// that seems to start a new flow. An ambiguous packet beyond the limit is processed locally, without a search.
const (
	searchRate, searchBurst       = 10_000, 100_000
	ambiguousRate, ambiguousBurst = 2_000, 20_000
)

const (
	// These run before connection tracking.
	entryChain         = "arriving"
	fromTunnelChain    = "tunneled"
	newConnectionChain = "opening"
	markChain          = "sort"
	recordNoticeChain  = "learn"
	failedSearchChain  = "unclaimed"

	// These run after it, and decide whether a packet belongs to this host.
	decisionChain     = "late"
	socketLookupChain = "sockets"
	localFlowChain    = "known"
	unsureSocketChain = "remembered"
	unknownFlowChain  = "unknown"
	retiredFlowChain  = "retired"
	podReplyChain     = "stray"
	newUDPFlowChain   = "datagram"
	othersSearchChain = "passing"

	// These send packets to other hosts.
	startSearchChain   = "search"
	sendDirectlyChain  = "direct"
	sendToNextChain    = "onward"
	sendNoticeChain    = "tell"
	acceptAndCopyChain = "share"
)

// ringRules writes the chains of the tunnel's nftables table. All of them can be saved with "nft list ruleset", and loaded before the
// tunnel exists. docs/design/bgp.md has the details.
//
// These rules use regVIP, and the registers after it, for all kinds of addresses and for set keys, and not only for virtual IPs (VIPs).
// Most other values go into regValue.
type ringRules struct {
	family
	*layout
	conn *nftables.Conn
}

type addRuleFunc = func(parts ...[]expr.Any)

// A chain must be added before any rule that jumps to it. So the functions below list the chains in the reverse of the order in which a
// packet passes them, and are easiest to read from the bottom up.
func (r ringRules) addChain(c nftables.Chain) addRuleFunc {
	c.Table = r.tableOfRing()
	r.conn.AddChain(&c)
	return func(parts ...[]expr.Any) {
		r.conn.AddRule(&nftables.Rule{Table: c.Table, Chain: &c, Exprs: slices.Concat(parts...)})
	}
}

func (r ringRules) addRegularChain(name string) addRuleFunc {
	return r.addChain(nftables.Chain{Name: name})
}

func (r ringRules) addBaseChain(name string, hook *nftables.ChainHook, priority nftables.ChainPriority) addRuleFunc {
	return r.addChain(nftables.Chain{Name: name, Type: nftables.ChainTypeFilter, Hooknum: hook, Priority: &priority})
}

func (r ringRules) write() {
	// The VXLAN packets themselves use only the IP family of the tunnel endpoint.
	if r.listen.Addr().Is4() == r.IsIPv4() {
		r.writeGuard()
	}
	// If this host is alone, or announces no address of this family, there is nothing to search for. Only block the tunnel.
	if len(r.ring) == 1 || len(r.addressElements(r.routed)) == 0 {
		add := r.addBaseChain(entryChain, nftables.ChainHookPrerouting, Priority)
		add(fromTunnel(), nft.Drop())
		return
	}
	r.writeSendingChains()
	r.writeEntryChains()
	r.writeUnknownFlowChains()
	r.writeLocalFlowChains()
	add := r.addBaseChain(decisionChain, nftables.ChainHookPrerouting, LatePriority)
	add(key.NotInSet(r.loadDestination(), routedSet), nft.Accept())
	add(markIs(0), nft.GoTo(localFlowChain))
	// A search that this host has started has come back, because no host has the flow. Treat the packet as local.
	add(r.fromTunnelWithHops(searchHops, searchHops), nft.GoTo(localFlowChain))
	// For a packet that is still Unclassified, look for a local socket. If there is none, the jump returns, and the last rule applies.
	add(notFromLoopback(), markIs(Unclassified), nft.Jump(socketLookupChain))
	add(notFromLoopback(), nft.GoTo(unknownFlowChain))
}

// writeGuard adds the chain that admits VXLAN packets only from the kernels of group members, and marks them. The tunnel interface
// drops unmarked packets. The packets must be addressed to the host's own address, because the VXLAN socket also listens on the
// virtual IPs, which anybody can reach with a forged source address.
func (r ringRules) writeGuard() {
	add := r.addBaseChain("guard", nftables.ChainHookInput, Priority)
	toTunnelPort := slices.Concat(scratch.Protocol(unix.IPPROTO_UDP), portBetween(nft.Destination, r.listen.Port(), r.listen.Port()))
	fromMember := key.InSet(key.Address(r.Family, nft.Source), membersSet)
	toHost := key.Compare(r.loadDestination(), expr.CmpOpEq, r.listen.Addr().AsSlice()...)
	add(toTunnelPort, toHost, portBetween(nft.Source, firstSourcePort, lastSourcePort), fromMember, setMark(verifiedMark), nft.Accept())
	add(toTunnelPort, nft.Count(refusedCounter), nft.Drop())
}

func (r ringRules) hostAhead(steps int) hostID {
	return r.ring[(slices.Index(r.ring, r.self)+steps)%len(r.ring)]
}

func (r ringRules) writeSendingChains() {
	// When the packet arrives at the next host, it has len(r.ring)-1 more steps to go until it is back here.
	add := r.addRegularChain(startSearchChain)
	add(setMark(0))
	add([]expr.Any{&expr.Limit{Type: expr.LimitTypePkts, Rate: searchRate, Burst: searchBurst, Unit: expr.LimitTimeSecond, Over: true}},
		nft.Count(limitedCounter), nft.Drop())
	add(r.send(searchHops+len(r.ring)-1, r.hostAhead(1)), nft.Count(searchedCounter), nft.Drop())

	add = r.addRegularChain(sendDirectlyChain)
	for steps := 1; steps < len(r.ring); steps++ {
		add(key.InSet(r.loadFlow(), foundSet(steps)), setMark(0), r.send(directHops, r.hostAhead(steps)), nft.Count(forwardedCounter), nft.Drop())
	}
	add(nft.GoTo(startSearchChain))

	// sendToNextChain sends a duplicate of another host's search or copy to the next host, and returns. The caller drops or accepts the
	// original. A hop limit of exactly searchHops or copiedHops does not match, because such a packet has already gone around the whole ring.
	add = r.addRegularChain(sendToNextChain)
	add(setMark(0))
	add(r.hopLimitBetween(searchHops+1, searchHops+MaxTunnelHosts), r.duplicateTo(r.hostAhead(1)))
	add(r.hopLimitBetween(copiedHops+1, copiedHops+MaxTunnelHosts), r.duplicateTo(r.hostAhead(1)))
}

func (r ringRules) writeEntryChains() {
	opensConnection := isOpeningSYN()

	// recordNoticeChain handles a notice, whose source MAC address identifies the host that has the flow. The chain records the flow twice:
	// remoteFlowsSet says that some other host has it, and foundSet says which one. The entry in remoteFlowsSet lives longer.
	add := r.addRegularChain(recordNoticeChain)
	add(scratch.Protocol(r.ICMP), nft.Drop()) // an ICMP error has no ports, and so no flow to record
	add(r.recordFlow(remoteFlowsSet, foundTimeout+udpIdleTimeout))
	for steps := 1; steps < len(r.ring); steps++ {
		add(sentBy(r.hostAhead(steps)), r.recordFlow(foundSet(steps), foundTimeout), nft.Drop())
	}
	add(nft.Drop())

	add = r.addRegularChain(markChain)
	add(scratch.Protocol(unix.IPPROTO_TCP), setMark(Unclassified), nft.Accept())
	add(scratch.Protocol(unix.IPPROTO_UDP), setMark(Unclassified), nft.Accept())
	add(scratch.Protocol(r.ICMP), r.isICMPError(), setMark(Unclassified), nft.Accept())
	add(fromTunnel(), nft.Drop())
	add(setMark(0), nft.Accept())

	// failedSearchChain accepts a packet that has gone around the whole ring without finding its flow. A UDP flow is recorded in
	// localUDPFlowsSet, so that its next packets need no search.
	add = r.addRegularChain(failedSearchChain)
	add(scratch.Protocol(unix.IPPROTO_UDP), r.recordFlow(localUDPFlowsSet, udpIdleTimeout))
	add(setMark(0), nft.Count(unclaimedCounter), nft.Accept())

	// Packets from the tunnel may not open a TCP connection, and are delivered only to BGP-announced addresses that this host has.
	add = r.addRegularChain(fromTunnelChain)
	add(r.hopLimitBetween(noticeHops, noticeHops), nft.GoTo(recordNoticeChain))
	add(scratch.Protocol(unix.IPPROTO_TCP), opensConnection, nft.Drop())
	toLocalVIP := slices.Concat(key.InSet(r.loadDestination(), routedSet), scratch.IsLocal(nft.Destination, expr.CmpOpEq))
	add(toLocalVIP, r.hopLimitBetween(searchHops, searchHops), nft.GoTo(failedSearchChain))
	add(toLocalVIP, nft.GoTo(markChain))
	// Any other packet is for an address that this host does not have.
	add(nft.Jump(sendToNextChain))
	add(nft.Drop())

	// newConnectionChain accepts a new TCP connection. Shortly after a rehash, it also records in openedSet that the connection began on this
	// host, so that the connection's later packets need no search.
	add = r.addRegularChain(newConnectionChain)
	add(rehashIsRecent(), r.recordFlow(openedSet, openedTimeout))
	add(setMark(0), nft.Accept())

	add = r.addBaseChain(entryChain, nftables.ChainHookPrerouting, Priority)
	add(fromTunnel(), nft.GoTo(fromTunnelChain))
	add(key.NotInSet(r.loadDestination(), routedSet), nft.Accept())
	add(notFromLoopback(), scratch.Protocol(unix.IPPROTO_TCP), opensConnection, nft.GoTo(newConnectionChain))
	add(notFromLoopback(), nft.GoTo(markChain))
}

// writeUnknownFlowChains adds the chains for packets that belong to no flow of this host.
//
// These chains may accept a UDP packet as the start of a new flow. They must never do that for a packet that is marked PossibleReply,
// because vip/nat has not checked such a packet against a service's allowed source ranges.
func (r ringRules) writeUnknownFlowChains() {
	// podReplyChain handles a pod's reply to an address that all hosts announce at once (spreadSet). Each host has its own range of NAT source
	// ports, so the reply's destination port shows which host has the connection. Send the reply to that host.
	add := r.addRegularChain(podReplyChain)
	// Shares is a list of hosts, and divides the ports equally among them. Only its length matters here, so the entries stay empty.
	portRanges := make(Shares, len(r.ring))
	for index, id := range r.ring {
		if id != r.self {
			lowest, highest := portRanges.Ports(index)
			add(notFromTunnel(), key.InSet(r.loadDestination(), spreadSet), portBetween(nft.Destination, lowest, highest), setMark(0),
				r.send(portOwnerHops, id), nft.Count(forwardedCounter), nft.Drop())
		}
	}
	// The remaining packets are searched for like any other. That includes a reply to one of this host's own ports, and a reply that has
	// already come through the tunnel.
	add(key.InSet(r.loadFlow(), remoteFlowsSet), nft.GoTo(sendDirectlyChain))
	add(nft.GoTo(startSearchChain))

	// An ICMP error is both forwarded and accepted: nobody can tell which host it concerns, so every host gets it.
	add = r.addRegularChain(othersSearchChain)
	add(nft.Jump(sendToNextChain))
	add(scratch.Protocol(r.ICMP), nft.Accept())
	add(nft.Drop())

	// newUDPFlowChain accepts a new UDP flow. Shortly after a rehash it searches first, because another host may already have the flow. A
	// packet that is still Unclassified is for a local process and not for NAT, so its flow is recorded in localUDPFlowsSet.
	add = r.addRegularChain(newUDPFlowChain)
	add(rehashIsRecent(), withinAmbiguousRate(), nft.GoTo(startSearchChain))
	add(markIs(Unclassified), r.recordFlow(localUDPFlowsSet, udpIdleTimeout))
	add(setMark(0), nft.Accept())

	r.writeRetiredFlowChain()

	// If a packet was sent here directly, the sender's record is outdated, so search.
	add = r.addRegularChain(unknownFlowChain)
	add(scratch.MarkBitsAre(Unclassified|retiredBit, RetiredFlow), nft.Jump(retiredFlowChain))
	add(r.isSearchOrCopy(), nft.GoTo(othersSearchChain))
	add(r.fromTunnelWithHops(directHops, directHops), nft.GoTo(startSearchChain))
	add(markIs(PossibleReply), nft.GoTo(podReplyChain))
	add(key.InSet(r.loadFlow(), remoteFlowsSet), nft.GoTo(sendDirectlyChain))
	add(scratch.Protocol(unix.IPPROTO_UDP), nft.GoTo(newUDPFlowChain))
	add(nft.GoTo(startSearchChain))
}

// If another host's search failed, that host would reset the retired connection. So this host replaces the search with a copy that goes
// around the whole ring, and accepts the packet if it comes back. No host replaces a copy, so two retired entries cause no loop.
//
// The notice of a newer connection then comes here. Later searches pass, so that the host that has started them gets a notice too.
func (r ringRules) writeRetiredFlowChain() {
	add := r.addRegularChain(retiredFlowChain)
	add(scratch.SetMarkBits(retiredBit, 0))
	add(scratch.Protocol(unix.IPPROTO_TCP), r.fromTunnelWithHops(copiedHops, copiedHops), setMark(0), nft.Accept())
	isUnlocated := slices.Concat(scratch.Protocol(unix.IPPROTO_TCP), key.NotInSet(r.loadFlow(), remoteFlowsSet))
	startCopy := append(setMark(0), r.send(copiedHops+len(r.ring)-1, r.hostAhead(1))...)
	add(r.fromTunnelWithHops(searchHops+1, searchHops+MaxTunnelHosts), isUnlocated, startCopy, nft.Drop())
	// A search of this host would lose the packet to an older retired entry on another host.
	add(notFromTunnel(), isUnlocated, withinAmbiguousRate(), startCopy, nft.Count(searchedCounter), nft.Drop())
}

// What these chains send depends on how many steps the search has left, so they have one rule for each possible hop limit. r.send changes
// the hop limit of the original packet too, so each rule sets it back before it accepts the packet.
func (r ringRules) writeNoticeAndCopyChains() {
	addNoticeRule := r.addRegularChain(sendNoticeChain)
	addCopyRule := r.addRegularChain(acceptAndCopyChain)

	// The notice goes to the host that has started the search. If the search has n steps left, that host is n steps ahead.
	for stepsLeft := 1; stepsLeft < len(r.ring); stepsLeft++ {
		for _, hops := range []int{searchHops + stepsLeft, copiedHops + stepsLeft} {
			addNoticeRule(r.hopLimitIs(hops), r.send(noticeHops, r.hostAhead(stepsLeft)), r.setHopLimitTo(hops), nft.Accept())
		}
	}
	addNoticeRule(nft.Accept()) // any other packet, such as one that was sent here directly, needs no notice

	// A search continues as a copy at the next host. A packet that is already a copy is simply passed on.
	for stepsLeft := 1; stepsLeft < len(r.ring); stepsLeft++ {
		hops := searchHops + stepsLeft
		copyHopsAtNextHost := copiedHops + stepsLeft - 1
		addCopyRule(r.hopLimitIs(hops), r.send(copyHopsAtNextHost, r.hostAhead(1)), r.setHopLimitTo(hops), nft.Accept())
	}
	addCopyRule(r.hopLimitBetween(copiedHops+1, copiedHops+MaxTunnelHosts), r.duplicateTo(r.hostAhead(1)))
	addCopyRule(nft.Accept())
}

func (r ringRules) writeLocalFlowChains() {
	r.writeNoticeAndCopyChains()

	add := r.addRegularChain(localFlowChain)
	add(setMark(0), fromTunnel(), nft.GoTo(sendNoticeChain))
	add(nft.Accept())

	// unsureSocketChain handles packets whose socket is in its handshake or in TIME_WAIT, which nftables cannot distinguish.
	// In TIME_WAIT, the client may have reused its port for a connection on another host.
	add = r.addRegularChain(unsureSocketChain)
	// For another host's search, accept the packet, and let a copy continue the search.
	add(setMark(0), r.isSearchOrCopy(), nft.GoTo(acceptAndCopyChain))
	// For a packet that was sent here directly, the sender's record may be outdated, so search.
	add(r.fromTunnelWithHops(directHops, directHops), nft.GoTo(startSearchChain))
	// A connection that began here since the last rehash is newer than any record of its ports on another host.
	add(key.InSet(r.loadFlow(), openedSet), nft.Accept())
	add(key.InSet(r.loadFlow(), remoteFlowsSet), nft.GoTo(sendDirectlyChain))
	add(rehashIsRecent(), withinAmbiguousRate(), nft.GoTo(startSearchChain))
	add(nft.Accept())

	// A packet that matches only a listening socket returns to decisionChain, which treats it as unknown.
	add = r.addRegularChain(socketLookupChain)
	add(scratch.Protocol(unix.IPPROTO_TCP), connectedSocket(), nft.GoTo(localFlowChain))
	add(scratch.Protocol(unix.IPPROTO_TCP), onlyListener(), nft.Return())
	add(scratch.Protocol(unix.IPPROTO_TCP), scratch.HasSocket(), nft.GoTo(unsureSocketChain))
	// Recording the flow again renews its timeout.
	add(scratch.Protocol(unix.IPPROTO_UDP), key.InSet(r.loadFlow(), localUDPFlowsSet),
		r.recordFlow(localUDPFlowsSet, udpIdleTimeout), nft.GoTo(localFlowChain))
}

func (r ringRules) recordFlow(set string, timeout time.Duration) []expr.Any {
	return append(r.loadFlow(), &expr.Dynset{SrcRegKey: regVIP, SetName: set, Operation: unix.NFT_DYNSET_OP_UPDATE, Timeout: timeout})
}

func (r ringRules) fromTunnelWithHops(lowest, highest byte) []expr.Any {
	return append(fromTunnel(), r.hopLimitBetween(lowest, highest)...)
}

// isSearchOrCopy matches the packets from the tunnel that are on their way around the ring.
func (r ringRules) isSearchOrCopy() []expr.Any {
	return r.fromTunnelWithHops(searchHops, copiedHops+MaxTunnelHosts)
}

func (r ringRules) hopLimitIs(hops int) []expr.Any { return r.hopLimitBetween(byte(hops), byte(hops)) }

// send sends a duplicate that arrives at a host with the given hop limit. It also changes the original, which invalidates its
// checksum. So the rule must then drop the original, or restore its hop limit.
func (r ringRules) send(hops int, to hostID) []expr.Any {
	return append(r.setHopLimitTo(hops+1), r.duplicateTo(to)...) // the kernel subtracts one from the duplicate's hop limit
}

func (fam family) setHopLimitTo(hops int) []expr.Any {
	return []expr.Any{&expr.Immediate{Register: regValue, Data: []byte{byte(hops)}}, fam.setHopLimit(regValue)}
}

func (r ringRules) duplicateTo(to hostID) []expr.Any {
	return []expr.Any{&expr.Immediate{Register: regVIP, Data: to.nextHop(r.family).AsSlice()}, &expr.Dup{RegAddr: regVIP}}
}

func (r ringRules) loadDestination() []expr.Any { return key.Address(r.Family, nft.Destination) }

// loadFlow loads both addresses, the protocol and both ports, each into registers of its own.
func (r ringRules) loadFlow() []expr.Any {
	addressWords := nft.Register(r.AddressType.Bytes / wordBytes)
	destination, protocol := key+addressWords, key+2*addressWords
	return slices.Concat(key.Address(r.Family, nft.Source), destination.Address(r.Family, nft.Destination),
		protocol.Meta(expr.MetaKeyL4PROTO), (protocol + 1).Port(nft.Source), (protocol + 2).Port(nft.Destination))
}

func portBetween(end nft.End, lowest, highest uint16) []expr.Any {
	return scratch.Between(scratch.Port(end), nft.BigEndian(lowest), nft.BigEndian(highest))
}

// rehashIsRecent matches for a while after routers may have moved flows between hosts. During that time, recentRehashSet contains the
// packet's protocol number. The duration depends on the protocol.
func rehashIsRecent() []expr.Any { return key.InSet(key.Meta(expr.MetaKeyL4PROTO), recentRehashSet) }

func withinAmbiguousRate() []expr.Any {
	return []expr.Any{&expr.Limit{Type: expr.LimitTypePkts, Rate: ambiguousRate, Burst: ambiguousBurst, Unit: expr.LimitTimeSecond}}
}

func fromTunnel() []expr.Any { return key.CompareName(expr.MetaKeyIIFNAME, expr.CmpOpEq, TunnelName) }

func notFromTunnel() []expr.Any {
	return key.CompareName(expr.MetaKeyIIFNAME, expr.CmpOpNeq, TunnelName)
}

func sentBy(id hostID) []expr.Any {
	sourceMAC := key.Payload(expr.PayloadBaseLLHeader, macAddressBytes, macAddressBytes) // It follows the destination.
	return append(scratch.ArrivesByEthernet(), key.Compare(sourceMAC, expr.CmpOpEq, id.macAddress()...)...)
}

// markIs matches if the two classification bits of the packet mark equal bits. Unclassified has both bits set, so it also serves as their
// mask.
func markIs(bits uint32) []expr.Any { return scratch.MarkBitsAre(Unclassified, bits) }

// setMark sets the two classification bits of the packet mark to bits, and leaves the other bits unchanged.
func setMark(bits uint32) []expr.Any { return scratch.SetMarkBits(Unclassified, bits) }
