package nat

import (
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"

	"headgate/vip/conntrack"
	"headgate/vip/drain"
)

// The sets of a table. The last four are keyed by address, protocol and port; with anyAddress appended, by protocol and port.
const (
	pooledSet   = "service_addresses"
	sharedSet   = "shared_addresses"   // service addresses and VIPs
	keptSet     = "kept_addresses"     // those of them whose packets vip/drain may send to another host
	hardwareSet = "hardware_addresses" // of the host's interfaces
	serviceSet  = "services"           // the keys of both maps: before Linux 6.5, a rule cannot use a map as a set
	kernelSet   = "in_kernel"
	screenMap   = "screens"
	pickMap     = "picks"
	anyAddress  = "_any"
)

// The counters of a table; Totals explains them.
const (
	unprotectedCounter = "unprotected"
	uncopiedCounter    = "uncopied"
	unrecordedCounter  = "unrecorded"
	offeredCounter     = "before_firewall"
	passedCounter      = "after_firewall"
)

const (
	forwardChain = "forward"
	lowestPort   = drain.LowestPort
	// afterConntrack is the first priority at which a request can be told from a reply to the same port.
	afterConntrack = -199
)

// chain creates a chain or empties it, and returns the function that adds its rules.
func (t *table) chain(c *nftables.Chain) func(...part) {
	c.Table = t.table
	t.conn.FlushChain(t.conn.AddChain(c))
	return func(parts ...part) {
		t.weight += ruleWeight
		t.conn.AddRule(&nftables.Rule{Table: t.table, Chain: c, Exprs: slices.Concat(parts...)})
	}
}

func (t *table) hook(name string, kind nftables.ChainType, hook *nftables.ChainHook, priority nftables.ChainPriority) func(...part) {
	return t.chain(&nftables.Chain{Name: name, Type: kind, Hooknum: hook, Priority: &priority})
}

// writeFrame writes all that does not depend on the services. Sets and counters that exist keep their content.
func (t *table) writeFrame() {
	t.conn.AddTable(t.table)
	t.addSet(&nftables.Set{Name: pooledSet, KeyType: t.address})
	t.addSet(&nftables.Set{Name: sharedSet, KeyType: t.address})
	t.addSet(&nftables.Set{Name: keptSet, KeyType: t.address})
	t.addSet(&nftables.Set{Name: hardwareSet, KeyType: nftables.TypeEtherAddr})
	fields := []nftables.SetDatatype{t.address, nftables.TypeInetProto, nftables.TypeInetService}
	for i, suffix := range []string{"", anyAddress} {
		key := nftables.MustConcatSetType(fields[i:]...)
		t.addSet(&nftables.Set{Name: serviceSet + suffix, KeyType: key})
		t.conn.FlushSet(t.set(serviceSet + suffix))
		t.addSet(&nftables.Set{Name: kernelSet + suffix, KeyType: key})
		t.addSet(&nftables.Set{Name: screenMap + suffix, KeyType: key, IsMap: true, DataType: nftables.TypeVerdict})
		t.addSet(&nftables.Set{Name: pickMap + suffix, KeyType: key, IsMap: true, DataType: nftables.TypeVerdict})
	}
	t.listInherited()
	for _, name := range []string{unprotectedCounter, uncopiedCounter, unrecordedCounter, offeredCounter, passedCounter} {
		t.conn.AddObj(&nftables.CounterObj{Table: t.table, Name: name})
	}
	t.writeExemption()
	t.writeScreen()
	t.writeTranslation()
	t.writeInput()
}

// listInherited fills serviceSet with the services that the kernel has. Release 0.2 does not keep that set.
func (t *table) listInherited() {
	elements := map[string][]nftables.SetElement{}
	for k := range t.services {
		key, suffix := element(k)
		elements[suffix] = append(elements[suffix], nftables.SetElement{Key: key})
	}
	for suffix, list := range elements {
		t.add(serviceSet+suffix, list...)
	}
}

// toService goes on in the chain of the service that is the given end of the packet.
func (t *table) toService(rule func(...part), e end, name string, when part) {
	rule(when, dispatch(t.key(e), name))
	notLoopback := compare(part{&expr.Payload{
		DestRegister: first, Base: expr.PayloadBaseNetworkHeader, Offset: t.sourceAt + uint32(e)*t.address.Bytes, Len: uint32(len(t.loopback)),
	}}, expr.CmpOpNeq, t.loopback...)
	rule(when, in(portKey(e, first), serviceSet+anyAddress), notIn(t.ip(e, first), pooledSet), notLoopback, local(e, expr.CmpOpEq),
		dispatch(portKey(e, first), name+anyAddress))
}

// yield leaves a port on the host's own addresses to a program that listens there: a service on port 22 must not take SSH away.
func (t *table) yield(rule func(...part)) {
	for _, inKernel := range []part{in(t.key(destination), kernelSet), in(portKey(destination, first), kernelSet+anyAddress)} {
		rule(inKernel, notIn(t.ip(destination, first), sharedSet), hasSocket(), accept())
	}
}

// mayBeReply matches TCP packets that could be a peer's, if they go to a shared address.
func mayBeReply() part {
	return append(protocol(unix.IPPROTO_TCP), compare(port(destination, first), expr.CmpOpGte, bigEndian(lowestPort)...)...)
}

// writeExemption hides forwarded packets from vip/drain, which would send them to the previous owner because they have no socket.
func (t *table) writeExemption() {
	rule := t.hook("exempt", nftables.ChainTypeFilter, nftables.ChainHookPrerouting, drain.Priority-1)
	rule(notIn(t.ip(destination, first), keptSet), accept())
	rule(in(t.key(destination), kernelSet), mark(drain.Exempt), accept())
	rule(in(portKey(destination, first), kernelSet+anyAddress), notIn(t.key(destination), serviceSet), mark(drain.Exempt), accept())
	rule(mayBeReply(), hasSocket(), accept())
	rule(mayBeReply(), mark(drain.Exempt))
}

// writeMarks clears the marks that were meant for vip/drain, and sets those for routing rules.
func (t *table) writeMarks() {
	rule := t.hook("unmark", nftables.ChainTypeFilter, nftables.ChainHookPrerouting, drain.LatePriority+1)
	rule(anyBit(meta(expr.MetaKeyMARK, first), markBits), in(t.ip(destination, first), keptSet), mark(0))
	t.writeRoutingMarks()
}

const markBits = drain.Exempt | drain.Foreign

// mark sets our bits of the packet mark.
func mark(bits uint32) part {
	return append(masked(meta(expr.MetaKeyMARK, first), native(^markBits), native(bits)), &expr.Meta{Key: expr.MetaKeyMARK, Register: first, SourceRegister: true})
}

func (t *table) writeScreen() {
	// A peer's packet may be ahead of the copy of its connection. The host would answer it with a reset.
	rule := t.chain(&nftables.Chain{Name: "stray"})
	rule(hasSocket(), accept())
	rule(drop())

	t.writeClosed()
	t.writeSort()

	rule = t.hook("screen", nftables.ChainTypeFilter, nftables.ChainHookPrerouting, afterConntrack)
	rule(sorted(drain.Unsorted), part{&expr.Verdict{Kind: expr.VerdictJump, Chain: sortChain}})
	rule(reply(), accept())
	rule(ours(), dispatch(t.key(destination), screenMap)) // the common case: a flow that is forwarded already
	t.yield(rule)
	unknown := state(expr.CtStateBitNEW | expr.CtStateBitINVALID)
	// A process may listen on the address itself: at any port of a service address, and at the port of a service on a configured VIP.
	for _, listens := range []part{in(t.ip(destination, first), pooledSet), in(t.key(destination), serviceSet)} {
		rule(unknown, syn(expr.CmpOpNeq), listens, notIn(t.key(destination), kernelSet), in(t.ip(destination, first), keptSet), mark(drain.Foreign))
	}
	t.toService(rule, destination, screenMap, nil)
	rule(in(t.ip(destination, first), pooledSet), goTo("closed"))
	rule(unknown, mayBeReply(), in(t.ip(destination, first), sharedSet), syn(expr.CmpOpNeq), goTo("stray"))

	rule = t.hook("screen_local", nftables.ChainTypeFilter, nftables.ChainHookOutput, afterConntrack)
	t.toService(rule, destination, screenMap, state(expr.CtStateBitNEW))

	rule = t.hook("count_replies", nftables.ChainTypeFilter, nftables.ChainHookPostrouting, *nftables.ChainPriorityNATSource+1)
	t.toService(rule, source, screenMap, reply())
}

// writeClosed refuses no connection while services are still being written: its port may be about to open.
func (t *table) writeClosed() {
	rule := t.chain(&nftables.Chain{Name: "closed"})
	rule(protocol(t.icmp), accept())
	if !t.loading {
		rule(syn(expr.CmpOpEq), reset())
	}
	rule(drop())
}

func (t *table) writeTranslation() {
	// The host's own port forwardings go first.
	rule := t.hook("pick", nftables.ChainTypeNAT, nftables.ChainHookPrerouting, *nftables.ChainPriorityNATDest+20)
	rule(local(destination, expr.CmpOpNeq), accept())
	t.yield(rule)
	t.toService(rule, destination, pickMap, nil)

	rule = t.hook("pick_local", nftables.ChainTypeNAT, nftables.ChainHookOutput, *nftables.ChainPriorityNATDest+20)
	rule(local(destination, expr.CmpOpNeq), accept())
	t.toService(rule, destination, pickMap, nil)

	rule = t.hook("forwarded", nftables.ChainTypeFilter, nftables.ChainHookForward, 1000)
	rule(state(expr.CtStateBitNEW), ours(), count(passedCounter))
}

// writeSource chooses the source address that peers see. It goes before a masquerade rule of the host, which would bind all connections
// to this host.
func (t *table) writeSource(returns []Return) {
	rule := t.hook("source", nftables.ChainTypeNAT, nftables.ChainHookPostrouting, *nftables.ChainPriorityNATSource-10)
	service := ct(expr.CtKeyDST)
	masquerade := part{&expr.Masq{}}
	t.report(rule, openEvents, ours(), syn(expr.CmpOpEq))
	rule(ours(), local(source, expr.CmpOpEq), masquerade)
	// The bit says that the flow goes to a shared address. A set lookup of the original destination, as the library encodes it, would
	// crash "nft list".
	rule(ours(), compare(masked(ct(expr.CtKeyMARK), native(conntrack.Active), native(0)), expr.CmpOpEq, native(0)...), masquerade)
	rule(ours(), syn(expr.CmpOpNeq), count(uncopiedCounter))
	for _, addresses := range t.unanswered {
		rule(ours(), addresses.holds(service), count(unprotectedCounter), masquerade)
	}
	for _, r := range returns {
		if r == (Return{}) {
			rule(ours(), goTo("movable"))
		}
		for _, addresses := range t.returned(r) {
			rule(ours(), compare(meta(expr.MetaKeyOIFNAME, first), expr.CmpOpEq, interfaceText(r.Interface)...), addresses.holds(service), goTo("movable"))
		}
	}
	rule(ours(), count(unprotectedCounter), masquerade)
}

// writeForward drops what the host forwards only because we have turned forwarding on. Other tables still judge what it accepts.
func (t *table) writeForward(g guard) {
	rule := t.chain(&nftables.Chain{Name: "translated"})
	rule(state(expr.CtStateBitNEW), count(offeredCounter))
	t.unmarkRouted(rule)
	t.reportStates(rule)

	rule = t.hook(forwardChain, nftables.ChainTypeFilter, nftables.ChainHookForward, -1000)
	rule(ours(), goTo("translated"))
	rule(bridged(), accept())
	for _, index := range g.Interfaces {
		rule(compare(meta(expr.MetaKeyIIF, first), expr.CmpOpEq, native(uint32(index))...), drop())
	}
	if g.All {
		rule(drop())
	}
}
