package nat

import (
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"

	"headgate/vip/conntrack"
	"headgate/vip/drain"
)

// These are the sets and maps of the table that forwards TCP and UDP services. Each service has two chains: "screen" filters and
// counts every packet, and "pick" chooses the backend for a new connection.
//
// The four names from serviceSet to pickMap are keyed by address, protocol and port. With the suffix anyAddress, they hold the
// services on the wildcard address, keyed by protocol and port.
const (
	pooledSet   = "service_addresses"  // virtual IP addresses (VIPs) that services got from a pool
	sharedSet   = "shared_addresses"   // all VIPs, pooled or configured
	keptSet     = "kept_addresses"     // VIPs whose packets vip/drain may send to another host
	hardwareSet = "hardware_addresses" // the MAC addresses of the host's interfaces
	serviceSet  = "services"           // the keys of both maps; before Linux 6.5, a rule cannot use a map as a set
	kernelSet   = "in_kernel"          // services that the kernel forwards, as opposed to a local process
	screenMap   = "screens"            // jumps to a service's chain "screen"
	pickMap     = "picks"              // jumps to a service's chain "pick"
	anyAddress  = "_any"
)

// These are the names of the table's global counters. The type Totals explains their meanings.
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
	// afterConntrack is the first priority after connection tracking, which distinguishes requests from replies to the same port.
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

// writeBase writes the sets, counters and chains that do not depend on the services. Existing sets and counters keep their contents.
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

// addInheritedServices fills serviceSet with the services that a previous process has left in the kernel. Release 0.2 did not maintain
// that set.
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

// dispatchToService adds the rules that look up the packet's source or destination in a verdict map, and go to the service's chain. A
// wildcard service matches all local addresses except for loopback and pooled addresses. condition may be nil.
func (t *table) toService(rule func(...part), e end, name string, when part) {
	rule(when, dispatch(t.key(e), name))
	notLoopback := compare(part{&expr.Payload{
		DestRegister: first, Base: expr.PayloadBaseNetworkHeader, Offset: t.sourceAt + uint32(e)*t.address.Bytes, Len: uint32(len(t.loopback)),
	}}, expr.CmpOpNeq, t.loopback...)
	rule(when, in(portKey(e, first), serviceSet+anyAddress), notIn(t.ip(e, first), pooledSet), notLoopback, local(e, expr.CmpOpEq),
		dispatch(portKey(e, first), name+anyAddress))
}

// preferLocalListeners adds the rules that give a local program precedence on the host's own addresses. For example, a service on port
// 22 must not take that port away from SSH.
func (t *table) yield(rule func(...part)) {
	for _, inKernel := range []part{in(t.key(destination), kernelSet), in(portKey(destination, first), kernelSet+anyAddress)} {
		rule(inKernel, notIn(t.ip(destination, first), sharedSet), hasSocket(), accept())
	}
}

// mayBeReply matches TCP packets to a port in the NAT source range. If they are addressed to a VIP, they may be replies from a backend.
func mayBeReply() part {
	return append(protocol(unix.IPPROTO_TCP), compare(port(destination, first), expr.CmpOpGte, bigEndian(lowestPort)...)...)
}

// writeExemption marks the packets that the kernel forwards, so that vip/drain ignores them. They have no local socket, so vip/drain
// would otherwise send them to the VIP's previous owner.
func (t *table) writeExemption() {
	rule := t.hook("exempt", nftables.ChainTypeFilter, nftables.ChainHookPrerouting, drain.Priority-1)
	rule(notIn(t.ip(destination, first), keptSet), accept())
	rule(in(t.key(destination), kernelSet), mark(drain.Exempt), accept())
	rule(in(portKey(destination, first), kernelSet+anyAddress), notIn(t.key(destination), serviceSet), mark(drain.Exempt), accept())
	rule(mayBeReply(), hasSocket(), accept())
	rule(mayBeReply(), mark(drain.Exempt))
}

// writeMarks writes the chains that clear the packet marks for vip/drain, and then set the marks for routing rules.
func (t *table) writeMarks() {
	rule := t.hook("unmark", nftables.ChainTypeFilter, nftables.ChainHookPrerouting, drain.LatePriority+1)
	rule(anyBit(meta(expr.MetaKeyMARK, first), markBits), in(t.ip(destination, first), keptSet), mark(0))
	t.writeRoutingMarks()
}

const markBits = drain.Exempt | drain.Foreign

// setDrainMark sets the two bits of the packet mark that vip/drain reads, and keeps all other bits.
func mark(bits uint32) part {
	return append(masked(meta(expr.MetaKeyMARK, first), native(^markBits), native(bits)), &expr.Meta{Key: expr.MetaKeyMARK, Register: first, SourceRegister: true})
}

// writeScreen writes the base chains that pass each packet to its service's chain "screen", and that handle packets without a service.
func (t *table) writeScreen() {
	// After a failover, a backend's packet may arrive before the connection's conntrack entry has been replicated. Drop it, because the
	// host would otherwise respond with a reset.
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
	// vip/drain cannot detect an unknown connection by socket lookup if a process listens on the VIP itself, so mark such packets
	// Foreign. A process may listen on any port of a pooled address, and on a service's port of a configured VIP.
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

// writeClosed writes the chain for the closed ports of pooled addresses. While the services are still being loaded, it drops a SYN
// instead of sending a reset, because the port may be about to open.
func (t *table) writeClosed() {
	rule := t.chain(&nftables.Chain{Name: "closed"})
	rule(protocol(t.icmp), accept())
	if !t.loading {
		rule(syn(expr.CmpOpEq), reset())
	}
	rule(drop())
}

// writeTranslation writes the base chains that pass new connections to their service's chain "pick".
func (t *table) writeTranslation() {
	// The priority lets the host's own port forwarding rules run first.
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

// writeSource writes the chain that chooses the NAT source. It uses the VIP where backends can reply to it, and the host's address
// otherwise. It runs before any masquerade rule of the host, which would tie all connections to this host.
func (t *table) writeSource(returns []Return) {
	rule := t.hook("source", nftables.ChainTypeNAT, nftables.ChainHookPostrouting, *nftables.ChainPriorityNATSource-10)
	service := ct(expr.CtKeyDST)
	masquerade := part{&expr.Masq{}}
	t.report(rule, openEvents, ours(), syn(expr.CmpOpEq))
	rule(ours(), local(source, expr.CmpOpEq), masquerade)
	// A flow without the bit Active must not get a VIP as its source. The bit replaces a set lookup of the original destination, which
	// would crash "nft list" in the form in which the library encodes it.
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

// writeForward keeps the host from becoming a general router. Where this package has turned IP forwarding on, the chain drops all
// routed packets except for those of services. Other firewalls can still drop the packets that it accepts.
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
