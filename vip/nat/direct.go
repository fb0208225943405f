package nat

import (
	"net/netip"
	"slices"
	"strconv"
	"time"

	"github.com/google/nftables"
	"github.com/google/nftables/binaryutil"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"

	"headgate/gateway/forward"
	"headgate/gateway/model"
	"headgate/vip/dsr"
	"headgate/vip/nft"
)

// This file writes the nftables rules for direct server return (DSR). Instead of translating a client's packet, they send a duplicate
// of it to a Kubernetes node, and drop the original. The node responds to the client directly. A flow table for each port remembers
// the node of each flow.
//
// The rules use two packet fields as variables: the priority holds the hash of the flow, and the mark holds the number of the node.
// The flow table is keyed by that hash, because nft 1.0.6 can load neither a key with two IPv6 addresses nor a key from the header
// inside an ICMP error.
//
// For a flow that is in neither the flow table nor the pins, a "slot", which is a hash bucket, selects the node.

const (
	// directMap is the verdict map from a service port to its fast path, the chain "known".
	directMap = "direct"
	// lingeringSet has the nodes that keep their UDP flows, but get no new ones. It exists only while there are any.
	lingeringSet = "lingering"
	// These are the idle timeouts in the flow table.
	openTimeout  = 3 * time.Hour    // for an open TCP connection; longer than TCP's default keepalive time
	briefTimeout = dsr.BriefTimeout // for a TCP connection that is opening or closing
	udpTimeout   = 2 * time.Minute
	// maxDirectHops caps the hop limit (TTL) of a duplicate, to end routing loops early. Such a loop arises when a node does not serve the
	// address, and routes the packet back to this host.
	//
	// The cap must be even. Each round trip lowers the limit by 2, so it then runs out on this host, which drops the packet silently. If it
	// ran out on the node, the node would send an ICMP error, which aborts the client's handshake.
	maxDirectHops = 16
	// duplicatePriority is a label by which the rules on the output hook recognize a duplicate. It is written into the packet's priority just
	// before the packet is duplicated, when the hash is no longer needed.
	duplicatePriority = 0x68680000
	// mayFragmentPriority is used instead if the original lacks the "don't fragment" (DF) flag. The kernel sets that flag in every duplicate,
	// and this label tells the rules on the output hook to clear it again.
	mayFragmentPriority = 0x68680001
)

// directChains lists the chains of a DSR port. Each chain jumps only to chains that come earlier in the list. The paths are:
//
//	fast path, for a flow in the flow table:    known  -> send -> hand_over
//	slow path, for any other client packet:     direct -> send -> hand_over
//	ICMP error:                                 error  -> hand_over
//
// The first chain of each path chooses the node. "send" records that choice in the flow table, and "hand_over" sends the duplicate.
//
// The fast path runs before connection tracking, and the slow path after it. Packets enter the slow path from the service's filter chain,
// "screen", which counts packets and enforces the allowed source ranges.
func directChains() []string { return []string{"hand_over", "send", "known", "direct", "error"} }

type directPort struct {
	*table
	*forward.Service
	// readySet names the set of nodes that accept new flows. slotsMap names the map from hash buckets (slots) to nodes.
	readySet, slotsMap string
	slotCount          int
}

func (p directPort) objectName(suffix string) string { return serviceObjectName(p.Key, suffix) }

func (p directPort) newChain(suffix string) func(...part) {
	return p.resetChain(&nftables.Chain{Name: p.objectName(suffix)})
}

// writeDirect returns the names of the sets in use.
func (t *table) writeDirect(s *forward.Service, addFilterRule func(...part)) []string {
	if s.Direct == nil {
		t.eraseDirect(s.Key)
		return nil
	}
	if installed := t.services[s.Key]; installed.Service == nil || installed.Direct == nil {
		t.directChanged = true // the port is new to DSR, so the base chains must be rewritten
	}
	slots := s.Direct.Slots()
	p := directPort{
		table:     t,
		Service:   s,
		readySet:  serviceObjectName(s.Key, "ready"),
		slotsMap:  serviceObjectName(s.Key, "node_slots"+strconv.Itoa(len(slots))),
		slotCount: len(slots),
	}
	sets := append(p.writeSets(slots), p.objectName(nodesMap), p.objectName(pinsMap))
	if len(s.Direct.Lingering) > 0 {
		sets = append(sets, p.writeLingeringSet())
	}
	p.writeHandOver()
	p.writeSend()
	p.writeFastPath()
	p.writeSlowPath()
	p.writeError()
	addFilterRule(nft.Jump(p.objectName("direct")))
	return sets
}

// The kernel cannot delete a chain while a rule jumps to it. eraseDirect removes the jumps from the base chains, which are attached to
// netfilter's hooks. The caller must have removed all other jumps.
func (t *table) eraseDirect(k forward.Key) {
	if !slices.Contains(t.services[k].sets, serviceObjectName(k, flowsMap)) { // only a DSR port has a flow table
		return
	}
	t.unhookDirect()
	for _, suffix := range slices.Backward(directChains()) {
		t.removeChain(&nftables.Chain{Name: serviceObjectName(k, suffix)})
	}
	delete(t.dsrStateByPort, k)
}

// removeChain creates the chain first, because deleting a missing chain would fail.
func (t *table) removeChain(c *nftables.Chain) {
	t.resetChain(c)
	t.conn.DelChain(&nftables.Chain{Table: t.nftTable, Name: c.Name})
}

// writeSets returns the names of the port's sets. slots has the node of each hash bucket. The set "closing" lists the connections that have
// seen a FIN or a reset. That set and the flow table keep their contents.
//
// In the definitions, a hash has the type of the packet's priority (TypeClassID), and a node number has the type of its mark (TypeMark).
func (p directPort) writeSets(slots []netip.AddrPort) []string {
	p.addSet(&nftables.Set{Name: p.objectName(flowsMap), KeyType: nftables.TypeClassID, KeyByteOrder: binaryutil.NativeEndian,
		IsMap: true, DataType: nftables.TypeMark, Dynamic: true, HasTimeout: true, Size: dsr.MaxFlows})
	p.addSet(&nftables.Set{
		Name: p.objectName("closing"), KeyType: nftables.TypeClassID, KeyByteOrder: binaryutil.NativeEndian, Dynamic: true,
		HasTimeout: true, Size: dsr.MaxFlows,
	})
	p.addSet(&nftables.Set{Name: p.readySet, KeyType: nftables.TypeMark, KeyByteOrder: binaryutil.NativeEndian})
	p.addSet(&nftables.Set{
		Name: p.slotsMap, KeyType: nftables.TypeClassID, KeyByteOrder: binaryutil.NativeEndian, IsMap: true, DataType: nftables.TypeMark,
	})
	var readyElements, slotElements []nftables.SetElement
	nodeNumbers := p.dsrStateByPort[p.Key].marks
	for _, n := range p.Direct.Nodes {
		readyElements = append(readyElements, nftables.SetElement{Key: nft.NativeEndian(nodeNumbers[n.Address.Addr()])})
	}
	for i, node := range slots {
		slotNumber := firstSlot + uint32(i)
		slotElements = append(slotElements,
			nftables.SetElement{Key: nft.NativeEndian(slotNumber), Val: nft.NativeEndian(nodeNumbers[node.Addr()])})
	}
	p.conn.FlushSet(p.set(p.readySet))
	p.conn.FlushSet(p.set(p.slotsMap))
	p.addElements(p.readySet, readyElements...)
	p.addElements(p.slotsMap, slotElements...)
	return []string{p.objectName(flowsMap), p.objectName("closing"), p.readySet, p.slotsMap}
}

func (p directPort) writeLingeringSet() (name string) {
	name = p.objectName(lingeringSet)
	p.addSet(&nftables.Set{Name: name, KeyType: nftables.TypeMark, KeyByteOrder: binaryutil.NativeEndian})
	p.conn.FlushSet(p.set(name))
	for _, node := range p.Direct.Lingering {
		p.addElements(name, nftables.SetElement{Key: nft.NativeEndian(p.dsrStateByPort[p.Key].marks[node])})
	}
	return name
}

// keepOnLingeringNode adds the rule for a UDP flow that the named map leads to such a node. The packet must have the flow's hash.
func (p directPort) keepOnLingeringNode(addRule func(...part), mapName string) {
	if len(p.Direct.Lingering) > 0 {
		addRule(lookupNode(p.objectName(mapName)), first.InSet(loadNodeNumber(regFirst), p.objectName(lingeringSet)),
			nft.GoTo(p.objectName("send")))
	}
}

func (p directPort) nodeBySlot(c clientFields) part {
	return append(p.slotHash(p.Service, c, p.slotCount), lookupNode(p.slotsMap)...)
}

func loadHash() part { return first.Meta(expr.MetaKeyPRIORITY) }

func loadNodeNumber(register uint32) part { return nft.Register(register).Meta(expr.MetaKeyMARK) }

// lookupNode matches if the named map has the packet's hash, and stores the resulting node in the packet mark.
func lookupNode(name string) part {
	return setMeta(expr.MetaKeyMARK, lookupInMap(loadHash(), name, regFirst))
}

func (p directPort) nodeIsReady() part { return first.InSet(loadNodeNumber(regFirst), p.readySet) }

// recordFlow adds the flow to the flow table, or updates its timeout. It never changes the node of an existing entry. If the table is
// full, the rest of the rule is skipped.
func (p directPort) recordFlow(timeout time.Duration) part {
	return p.changeFlowTable(&expr.Dynset{Operation: unix.NFT_DYNSET_OP_UPDATE, Timeout: timeout})
}

// dynsetDelete is NFT_DYNSET_OP_DELETE.
const dynsetDelete = 2

func (p directPort) deleteFlow() part {
	return p.changeFlowTable(&expr.Dynset{Operation: dynsetDelete})
}

func (p directPort) changeFlowTable(d *expr.Dynset) part {
	d.SetName = p.objectName(flowsMap)
	d.SrcRegKey = regFirst
	d.SrcRegData = regSpare
	return slices.Concat(loadHash(), loadNodeNumber(regSpare), part{d})
}

func (p directPort) changeClosingSet(operation uint32, timeout time.Duration) part {
	return append(loadHash(), &expr.Dynset{
		SrcRegKey: regFirst, SetName: p.objectName("closing"), Operation: operation, Timeout: timeout,
	})
}

func (p directPort) writeHandOver() {
	addRule := p.newChain("hand_over")
	hops := part{&expr.Payload{DestRegister: regFirst, Base: expr.PayloadBaseNetworkHeader, Offset: p.hopLimitOffset(), Len: 1}}
	storeHops := part{&expr.Payload{
		OperationType: expr.PayloadWrite, SourceRegister: regFirst, Base: expr.PayloadBaseNetworkHeader, Offset: p.hopLimitOffset(), Len: 1,
	}}
	const tooFewHops = 2 // the duplicate would reach the node with a limit of 1, so a node that routes it would send an ICMP error
	addRule(first.Compare(hops, expr.CmpOpLte, tooFewHops), nft.Drop())
	addRule(first.Compare(hops, expr.CmpOpGt, maxDirectHops), constant(maxDirectHops), storeHops)
	addRule(setMeta(expr.MetaKeyPRIORITY, constant(nft.NativeEndian(duplicatePriority)...)))
	if p.IsIPv4() {
		const dontFragment = 0x40
		flags := part{&expr.Payload{DestRegister: regFirst, Base: expr.PayloadBaseNetworkHeader, Offset: flagsOffset, Len: 2}}
		zeros := []byte{0, 0}
		lacksDF := first.Compare(first.Masked(flags, []byte{dontFragment, 0}, zeros), expr.CmpOpEq, zeros...)
		addRule(lacksDF, setMeta(expr.MetaKeyPRIORITY, constant(nft.NativeEndian(mayFragmentPriority)...)))
	}
	addRule(lookupInMap(loadNodeNumber(regFirst), p.objectName(nodesMap), regFirst), part{&expr.Dup{RegAddr: regFirst}})
	addRule(nft.Drop())
}

func (p directPort) writeSend() {
	addRule := p.newChain("send")
	handOver := nft.GoTo(p.objectName("hand_over"))
	addRule(nft.Count(p.objectName("in")))
	if p.AffinityTimeout > 0 {
		// With session affinity, also record the node under the hash of the client IP, so that the client's next flow finds the same node.
		clientTimeout := max(p.AffinityTimeout, p.idleTimeout())
		addRule(p.nodeIsReady(), p.clientHash(p.sender()), p.recordFlow(clientTimeout))
		// clientHash has overwritten the flow's hash, which the remaining rules need.
		addRule(p.flowHash(p.sender()))
	}
	if p.Transport == model.TCP {
		// recordBriefly records a connection that is opening or closing, so that its entry expires after briefTimeout.
		//
		// It takes two steps: create the entry with openTimeout, and then shorten the remaining time. An entry that was created with briefTimeout
		// would have more time left than its own timeout once the connection is open. nft refuses to load a saved ruleset with such an entry.
		recordBriefly := slices.Concat(p.recordFlow(openTimeout), p.recordFlow(briefTimeout))
		hasFINOrReset := tcpFlags(nft.FIN|nft.RST, expr.CmpOpNeq, 0)
		isClosing := first.InSet(loadHash(), p.objectName("closing"))
		addRule(hasFINOrReset, p.changeClosingSet(unix.NFT_DYNSET_OP_UPDATE, briefTimeout))
		addRule(isClosing, recordBriefly, p.changeClosingSet(unix.NFT_DYNSET_OP_UPDATE, briefTimeout), handOver)
		addRule(opensTCP(), recordBriefly, handOver)
	}
	addRule(p.recordFlow(p.idleTimeout()), handOver)
	addRule(nft.Count(unrecordedCounter), handOver) // reached only if the flow table is full
}

func (p directPort) idleTimeout() time.Duration {
	if p.Transport == model.UDP {
		return udpTimeout
	}
	return openTimeout
}

// flagsOffset is the position of the flags and the fragment offset in the IPv4 header.
const flagsOffset = 6

func (f family) hopLimitOffset() uint32 {
	if f.IsIPv4() {
		return 8
	}
	return 7
}

func (p directPort) writeFastPath() {
	addRule := p.newChain("known")
	if p.Restricted {
		// The verdict accept only ends the fast path. The packets of other clients then reach the service's filter chain, which drops them.
		addRule(first.NotInSet(first.Address(p.Family, source), p.objectName("sources")), nft.Accept())
	}
	// A TCP connection stays on its node. continuesTCP leaves out the opening SYN, which takes the slow path. A UDP flow stays on its node
	// only while that node is ready or lingers.
	if p.Transport == model.TCP {
		addRule(continuesTCP(), p.flowHash(p.sender()), lookupNode(p.objectName(flowsMap)), nft.GoTo(p.objectName("send")))
	} else {
		addRule(p.flowHash(p.sender()), lookupNode(p.objectName(flowsMap)), p.nodeIsReady(), nft.GoTo(p.objectName("send")))
		p.keepOnLingeringNode(addRule, flowsMap)
	}
}

// writeSlowPath writes the chain "direct", which picks a node.
//
// Three kinds of packets return to the service's filter chain instead, and use NAT: those of connections that began with NAT, those of
// clients on this host, and those of new flows while no node is ready.
func (p directPort) writeSlowPath() {
	const confirmed = 1 << 3 // IPS_CONFIRMED: conntrack already tracks the connection, so it began with NAT.
	addRule := p.newChain("direct")
	send := nft.GoTo(p.objectName("send"))
	addRule(first.AnyBit(ct(expr.CtKeySTATUS), confirmed), nft.Return())
	addRule(first.IsLocal(source, expr.CmpOpEq), nft.Return())
	addRule(p.flowHash(p.sender()))
	var startsFlow part // stays empty for UDP, and then matches every packet
	if p.Transport == model.TCP {
		startsFlow = opensTCP()
		// An existing connection stays on its node, even if that node is not ready.
		for _, mapName := range []string{p.objectName(flowsMap), p.objectName(pinsMap)} {
			addRule(continuesTCP(), lookupNode(mapName), send)
		}
		addRule(startsFlow, p.changeClosingSet(dynsetDelete, 0)) // a new connection may reuse the port of a closed one
	} else {
		// The fast path has missed the flow if its hook is being rewritten.
		p.keepOnLingeringNode(addRule, flowsMap)
		p.keepOnLingeringNode(addRule, pinsMap)
	}
	// Without ready nodes, the chain ends here. It forgets the flow, and the packet returns to the service's filter chain.
	if len(p.Direct.Nodes) == 0 {
		addRule(p.deleteFlow())
		return
	}
	addRule(startsFlow, nft.Count(p.objectName("connections")))
	// With session affinity, the client's entry decides, so the following lookups use the client's hash. Delete the flow's own entry first. It
	// may name another node, and "send" cannot change the node of an existing entry.
	if p.AffinityTimeout > 0 {
		addRule(p.deleteFlow(), p.clientHash(p.sender()))
	}
	// sendIfReady adds a rule that sends the packet if the given lookup yields a ready node. The lookup may have replaced the packet's hash by
	// the client's hash or by a slot number. So the rule computes the flow's hash again, under which "send" records the flow.
	sendIfReady := func(node part) { addRule(node, p.nodeIsReady(), p.flowHash(p.sender()), send) }
	sendIfReady(lookupNode(p.objectName(flowsMap)))
	addRule(p.deleteFlow()) // The recorded node, if any, is not ready. Delete the entry, so that "send" can record another node.
	sendIfReady(lookupNode(p.objectName(pinsMap)))
	sendIfReady(p.nodeBySlot(p.sender()))
}

// writeError writes the chain that passes an ICMP error to the node which sent the packet quoted in the error.
func (p directPort) writeError() {
	addRule := p.newChain("error")
	handOver := nft.GoTo(p.objectName("hand_over"))
	// An ICMP error quotes the start of the node's response, so the client is the receiver of the quoted packet. Each possible header
	// layout of that packet needs its own rules.
	for _, quoted := range p.quotedPackets(p.Key) {
		hashes := []part{p.flowHash(quoted.receiver)}
		if p.AffinityTimeout > 0 {
			hashes = append(hashes, p.clientHash(quoted.receiver))
		}
		for _, hash := range hashes {
			addRule(quoted.matches, hash, lookupNode(p.objectName(flowsMap)), handOver)
			addRule(quoted.matches, lookupNode(p.objectName(pinsMap)), handOver) // reuses the hash that the previous rule has set
		}
		if p.slotCount > 0 {
			addRule(quoted.matches, p.nodeBySlot(quoted.receiver), handOver)
		}
	}
}
