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
)

// With direct return, the priority of a packet holds the hash of its flow, and its mark the number of its node. nft 1.0.6 can load neither
// a key of two IPv6 addresses, nor one from the header that an ICMP error quotes.
const (
	// directMap leads from a port to its chain "known".
	directMap = "direct"
	// A flow is forgotten after these times without a packet. openTimeout is longer than the default keep-alive of TCP.
	openTimeout, briefTimeout, udpTimeout = 3 * time.Hour, dsr.BriefTimeout, 2 * time.Minute
	// directHops bounds how often a packet returns from a node that does not serve the address. It is even, so that this host drops the
	// packet in the end: the node would send an ICMP error, which ends a handshake.
	directHops = 16
	// A copy has one of these priorities: mayFragment if its original did not have the flag DF, which the kernel sets in each copy.
	copied, mayFragment = 0x68680000, 0x68680001
)

// directChains are those of a port; each goes only to earlier ones.
func directChains() []string { return []string{"hand_over", "send", "known", "direct", "error"} }

// directPort writes the rules of one port.
type directPort struct {
	*table
	*forward.Service
	ready, slots string
	slotCount    int
}

func (p directPort) named(what string) string { return name(p.Key, what) }

func (p directPort) rules(what string) func(...part) {
	return p.chain(&nftables.Chain{Name: p.named(what)})
}

// writeDirect writes the chains of direct return or removes them, and returns their sets. screen is the chain that leads there.
func (t *table) writeDirect(s *forward.Service, screen func(...part)) []string {
	if s.Direct == nil {
		t.eraseDirect(s.Key)
		return nil
	}
	if old := t.services[s.Key]; old.Service == nil || old.Direct == nil {
		t.directChanged = true
	}
	slots := s.Direct.Slots()
	p := directPort{t, s, name(s.Key, "ready"), name(s.Key, "node_slots"+strconv.Itoa(len(slots))), len(slots)}
	sets := append(p.writeSets(slots), p.named(nodesMap), p.named(pinsMap))
	p.writeSend()
	p.writeKnown()
	p.writeUnknown()
	p.writeError()
	screen(part{&expr.Verdict{Kind: expr.VerdictJump, Chain: p.named("direct")}})
	return sets
}

// eraseDirect removes the chains of a port, if it has any. Nothing but the chains of writeDirectHooks may lead there.
func (t *table) eraseDirect(k forward.Key) {
	if !slices.Contains(t.services[k].sets, name(k, flowsMap)) {
		return
	}
	t.unhookDirect()
	for _, what := range slices.Backward(directChains()) {
		t.removeChain(&nftables.Chain{Name: name(k, what)})
	}
	delete(t.direct, k)
}

// removeChain also works if there is none.
func (t *table) removeChain(c *nftables.Chain) {
	t.chain(c)
	t.conn.DelChain(&nftables.Chain{Table: t.table, Name: c.Name})
}

func (p directPort) writeSets(slots []netip.AddrPort) []string {
	p.addSet(&nftables.Set{Name: p.named(flowsMap), KeyType: nftables.TypeClassID, KeyByteOrder: binaryutil.NativeEndian,
		IsMap: true, DataType: nftables.TypeMark, Dynamic: true, HasTimeout: true, Size: dsr.MaxFlows})
	p.addSet(&nftables.Set{Name: p.named("closing"), KeyType: nftables.TypeClassID, KeyByteOrder: binaryutil.NativeEndian, Dynamic: true, HasTimeout: true, Size: dsr.MaxFlows})
	p.addSet(&nftables.Set{Name: p.ready, KeyType: nftables.TypeMark, KeyByteOrder: binaryutil.NativeEndian})
	p.addSet(&nftables.Set{Name: p.slots, KeyType: nftables.TypeClassID, KeyByteOrder: binaryutil.NativeEndian, IsMap: true, DataType: nftables.TypeMark})
	var ready, filled []nftables.SetElement
	marks := p.direct[p.Key].marks
	for _, n := range p.Direct.Nodes {
		ready = append(ready, nftables.SetElement{Key: native(marks[n.Address.Addr()])})
	}
	for i, node := range slots {
		filled = append(filled, nftables.SetElement{Key: native(firstSlot + uint32(i)), Val: native(marks[node.Addr()])})
	}
	p.conn.FlushSet(p.set(p.ready))
	p.conn.FlushSet(p.set(p.slots))
	p.add(p.ready, ready...)
	p.add(p.slots, filled...)
	return []string{p.named(flowsMap), p.named("closing"), p.ready, p.slots}
}

// bySlot finds the node of a flow that nobody knows.
func (p directPort) bySlot(c clientFields) part {
	return append(p.slotHash(p.Service, c, p.slotCount), nodeIn(p.slots)...)
}

// nodeIn matches if a map has the hash, and marks the packet for that node.
func nodeIn(name string) part {
	return setMeta(expr.MetaKeyMARK, mapped(meta(expr.MetaKeyPRIORITY, first), name, first))
}

func (p directPort) isReady() part { return in(meta(expr.MetaKeyMARK, first), p.ready) }

// record creates an entry of the flow table, or gives it another time-out. It changes no node, and does not match if the table is full.
func (p directPort) record(timeout time.Duration) part {
	return p.entry(&expr.Dynset{Operation: unix.NFT_DYNSET_OP_UPDATE, Timeout: timeout})
}

// dynsetDelete is NFT_DYNSET_OP_DELETE.
const dynsetDelete = 2

func (p directPort) forget() part { return p.entry(&expr.Dynset{Operation: dynsetDelete}) }

func (p directPort) entry(d *expr.Dynset) part {
	d.SrcRegKey, d.SrcRegData, d.SetName = first, spare, p.named(flowsMap)
	return slices.Concat(meta(expr.MetaKeyPRIORITY, first), meta(expr.MetaKeyMARK, spare), part{d})
}

func (p directPort) closing(operation uint32, timeout time.Duration) part {
	return append(meta(expr.MetaKeyPRIORITY, first), &expr.Dynset{SrcRegKey: first, SetName: p.named("closing"), Operation: operation, Timeout: timeout})
}

// writeSend writes the chains for a packet that has the mark of its node and the hash of its flow.
func (p directPort) writeSend() {
	rule := p.rules("hand_over")
	hops := part{&expr.Payload{DestRegister: first, Base: expr.PayloadBaseNetworkHeader, Offset: p.hopsAt(), Len: 1}}
	rule(compare(hops, expr.CmpOpLte, 2), drop())
	rule(compare(hops, expr.CmpOpGt, directHops), constant(directHops),
		part{&expr.Payload{OperationType: expr.PayloadWrite, SourceRegister: first, Base: expr.PayloadBaseNetworkHeader, Offset: p.hopsAt(), Len: 1}})
	rule(setMeta(expr.MetaKeyPRIORITY, constant(native(copied)...)))
	if p.unspecified.Is4() {
		const dontFragment = 0x40
		flags := part{&expr.Payload{DestRegister: first, Base: expr.PayloadBaseNetworkHeader, Offset: flagsOffset, Len: 2}}
		rule(compare(masked(flags, []byte{dontFragment, 0}, []byte{0, 0}), expr.CmpOpEq, 0, 0), setMeta(expr.MetaKeyPRIORITY, constant(native(mayFragment)...)))
	}
	rule(mapped(meta(expr.MetaKeyMARK, first), p.named(nodesMap), first), part{&expr.Dup{RegAddr: first}})
	rule(drop())

	rule, handOver := p.rules("send"), goTo(p.named("hand_over"))
	rule(count(p.named("in")))
	if p.Affinity > 0 {
		rule(p.isReady(), p.clientHash(p.sender()), p.record(max(p.Affinity, p.idleTimeout())))
		rule(p.flowHash(p.sender()))
	}
	if p.Transport == model.TCP {
		// An entry always begins with the long time-out, because nft cannot load one that has more time left than it began with.
		rule(tcpFlags(finFlag|resetFlag, expr.CmpOpNeq, 0), p.closing(unix.NFT_DYNSET_OP_UPDATE, briefTimeout))
		rule(in(meta(expr.MetaKeyPRIORITY, first), p.named("closing")), p.record(openTimeout), p.record(briefTimeout),
			p.closing(unix.NFT_DYNSET_OP_UPDATE, briefTimeout), handOver)
		rule(syn(expr.CmpOpEq), p.record(openTimeout), p.record(briefTimeout), handOver)
	}
	rule(p.record(p.idleTimeout()), handOver)
	rule(count(unrecordedCounter), handOver)
}

func (p directPort) idleTimeout() time.Duration {
	if p.Transport == model.UDP {
		return udpTimeout
	}
	return openTimeout
}

// flagsOffset is that of the flags and the fragment offset in the header of IPv4.
const flagsOffset = 6

func (f family) hopsAt() uint32 {
	if f.unspecified.Is4() {
		return 8
	}
	return 7
}

// writeKnown writes the short way, which runs before connection tracking.
func (p directPort) writeKnown() {
	rule := p.rules("known")
	if p.Restricted {
		rule(notIn(p.ip(source, first), p.named("sources")), accept()) // the screen drops it
	}
	if p.Transport == model.TCP {
		rule(syn(expr.CmpOpNeq), p.flowHash(p.sender()), nodeIn(p.named(flowsMap)), goTo(p.named("send")))
	} else {
		rule(p.flowHash(p.sender()), nodeIn(p.named(flowsMap)), p.isReady(), goTo(p.named("send")))
	}
}

// writeUnknown writes the chain that picks a node. It returns for clients on this host, and for flows that began on the other path.
func (p directPort) writeUnknown() {
	const confirmed = 1 << 3 // IPS_CONFIRMED
	rule := p.rules("direct")
	send := goTo(p.named("send"))
	leave := part{&expr.Verdict{Kind: expr.VerdictReturn}}
	rule(anyBit(ct(expr.CtKeySTATUS), confirmed), leave)
	rule(local(source, expr.CmpOpEq), leave)
	rule(p.flowHash(p.sender()))
	var opens part
	if p.Transport == model.TCP {
		opens = syn(expr.CmpOpEq)
		for _, table := range []string{p.named(flowsMap), p.named(pinsMap)} { // a connection stays with its node, ready or not
			rule(syn(expr.CmpOpNeq), nodeIn(table), send)
		}
		rule(opens, p.closing(dynsetDelete, 0))
	}
	if len(p.Direct.Nodes) == 0 {
		rule(p.forget())
		return
	}
	rule(opens, count(p.named("connections")))
	if p.Affinity > 0 {
		rule(p.forget(), p.clientHash(p.sender()))
	}
	pick := func(node part) { rule(node, p.isReady(), p.flowHash(p.sender()), send) }
	pick(nodeIn(p.named(flowsMap)))
	rule(p.forget())
	pick(nodeIn(p.named(pinsMap)))
	pick(p.bySlot(p.sender()))
}

// writeError writes the chain that finds the node whose packet an ICMP error quotes.
func (p directPort) writeError() {
	rule := p.rules("error")
	handOver := goTo(p.named("hand_over"))
	for _, q := range p.quotes(p.Key) {
		hashes := []part{p.flowHash(q.receiver)}
		if p.Affinity > 0 {
			hashes = append(hashes, p.clientHash(q.receiver))
		}
		for _, hash := range hashes {
			rule(q.matches, hash, nodeIn(p.named(flowsMap)), handOver)
			rule(q.matches, nodeIn(p.named(pinsMap)), handOver)
		}
		if p.slotCount > 0 {
			rule(q.matches, p.bySlot(q.receiver), handOver)
		}
	}
}
