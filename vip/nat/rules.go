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
// The four names from serviceSet to pickMap are keyed by address, protocol and port. With the suffix wildcardSuffix, they hold the
// services on the wildcard address, keyed by protocol and port.
//
// A rule is a list of parts, which are nftables matches and actions. syn(CmpOpEq) matches a first SYN, and syn(CmpOpNeq) any other TCP
// packet. isServiceFlow matches the connections that these rules have translated.
// For example, addRule(inSet(t.loadIP(destination, regFirst), pooledSet), goTo("closed")) is "ip daddr @service_addresses goto closed".
// regFirst is the nftables register that carries the loaded value to the match.
//
// The package vip/drain has its own table, which passes the packets of unknown connections to another host, such as a VIP's previous
// owner. The rules here guide it by two bits of the packet mark:
//   - drain.Exempt: the kernel forwards the packet, so it needs no local socket.
//   - drain.Foreign: the packet belongs to no connection of this host.
//   - drain.Unclassified (both bits): nothing is decided yet.
const (
	pooledSet      = "service_addresses"  // virtual IP addresses (VIPs) that services got from a pool
	sharedSet      = "shared_addresses"   // all VIPs, pooled or configured
	drainableSet   = "kept_addresses"     // VIPs whose packets vip/drain may send to another host
	hardwareSet    = "hardware_addresses" // the MAC addresses of the host's interfaces
	serviceSet     = "services"           // the keys of both maps; before Linux 6.5, a rule cannot use a map as a set
	kernelSet      = "in_kernel"          // services that the kernel forwards, as opposed to a local process
	screenMap      = "screens"            // jumps to a service's chain "screen"
	pickMap        = "picks"              // jumps to a service's chain "pick"
	wildcardSuffix = "_any"
)

// These are the names of the table's global counters.
const (
	unprotectedCounter    = "unprotected"     // connections with this host's address as their NAT source, which a failover breaks
	uncopiedCounter       = "uncopied"        // TCP connections that arrived in mid-stream without a replicated conntrack entry
	unrecordedCounter     = "unrecorded"      // packets with direct server return that found their flow table full
	beforeFirewallCounter = "before_firewall" // new connections before the host's firewalls have seen them
	afterFirewallCounter  = "after_firewall"  // new connections that the firewalls have let through
)

const (
	forwardChain = "forward"
	lowestPort   = drain.LowestPort // the first port of the NAT source range
	// afterConntrack is the first priority after connection tracking, which distinguishes requests from replies to the same port.
	afterConntrack = -199
)

// resetChain creates a chain or empties it, and returns the function that adds its rules.
func (t *table) resetChain(c *nftables.Chain) func(...part) {
	c.Table = t.table
	t.conn.FlushChain(t.conn.AddChain(c))
	return func(parts ...part) {
		t.weight += ruleWeight // tracks the size of the pending transaction
		t.conn.AddRule(&nftables.Rule{Table: t.table, Chain: c, Exprs: slices.Concat(parts...)})
	}
}

func (t *table) resetBaseChain(
	name string, kind nftables.ChainType, hook *nftables.ChainHook, priority nftables.ChainPriority,
) func(...part) {
	return t.resetChain(&nftables.Chain{Name: name, Type: kind, Hooknum: hook, Priority: &priority})
}

// writeBase writes the sets, counters and chains that do not depend on the services. Existing sets and counters keep their contents.
func (t *table) writeBase() {
	t.conn.AddTable(t.table)
	t.addSet(&nftables.Set{Name: pooledSet, KeyType: t.addressType})
	t.addSet(&nftables.Set{Name: sharedSet, KeyType: t.addressType})
	t.addSet(&nftables.Set{Name: drainableSet, KeyType: t.addressType})
	t.addSet(&nftables.Set{Name: hardwareSet, KeyType: nftables.TypeEtherAddr})
	fields := []nftables.SetDatatype{t.addressType, nftables.TypeInetProto, nftables.TypeInetService}
	for i, suffix := range []string{"", wildcardSuffix} {
		key := nftables.MustConcatSetType(fields[i:]...) // the wildcard variant has no address field
		t.addSet(&nftables.Set{Name: serviceSet + suffix, KeyType: key})
		t.conn.FlushSet(t.set(serviceSet + suffix))
		t.addSet(&nftables.Set{Name: kernelSet + suffix, KeyType: key})
		t.addSet(&nftables.Set{Name: screenMap + suffix, KeyType: key, IsMap: true, DataType: nftables.TypeVerdict})
		t.addSet(&nftables.Set{Name: pickMap + suffix, KeyType: key, IsMap: true, DataType: nftables.TypeVerdict})
	}
	t.addInheritedServices()
	for _, name := range []string{unprotectedCounter, uncopiedCounter, unrecordedCounter, beforeFirewallCounter, afterFirewallCounter} {
		t.conn.AddObj(&nftables.CounterObj{Table: t.table, Name: name})
	}
	t.writeExemption()
	t.writeScreen()
	t.writeTranslation()
	t.writeInput()
}

// addInheritedServices fills serviceSet with the services that a previous process has left in the kernel. Release 0.2 did not maintain
// that set.
func (t *table) addInheritedServices() {
	elements := map[string][]nftables.SetElement{}
	for k := range t.services {
		key, suffix := serviceSetKey(k)
		elements[suffix] = append(elements[suffix], nftables.SetElement{Key: key})
	}
	for suffix, list := range elements {
		t.addElements(serviceSet+suffix, list...)
	}
}

// dispatchToService adds the rules that look up the packet's source or destination in a verdict map, and go to the service's chain. A
// wildcard service matches all local addresses except for loopback and pooled addresses. condition may be nil.
func (t *table) dispatchToService(addRule func(...part), end packetEnd, mapName string, condition part) {
	addRule(condition, dispatch(t.loadServiceKey(end), mapName))

	// In the IP header, the destination address (end is 1) follows the source address (end is 0).
	ipOffset := t.sourceOffset + uint32(end)*t.addressType.Bytes
	// t.loopback holds the leading bytes of every loopback address, such as 127 for IPv4. Load only that many bytes.
	startOfIP := part{&expr.Payload{
		DestRegister: regFirst, Base: expr.PayloadBaseNetworkHeader, Offset: ipOffset, Len: uint32(len(t.loopback)),
	}}
	notLoopback := compare(startOfIP, expr.CmpOpNeq, t.loopback...)
	hasWildcardService := inSet(loadPortKey(end, regFirst), serviceSet+wildcardSuffix)
	notPooled := notInSet(t.loadIP(end, regFirst), pooledSet)
	goToService := dispatch(loadPortKey(end, regFirst), mapName+wildcardSuffix)
	addRule(condition, hasWildcardService, notPooled, notLoopback, isLocal(end, expr.CmpOpEq), goToService)
}

// preferLocalListeners adds the rules that give a local program precedence on the host's own addresses. For example, a service on port
// 22 must not take that port away from SSH.
func (t *table) preferLocalListeners(addRule func(...part)) {
	for _, inKernel := range []part{
		inSet(t.loadServiceKey(destination), kernelSet), inSet(loadPortKey(destination, regFirst), kernelSet+wildcardSuffix),
	} {
		notToVIP := notInSet(t.loadIP(destination, regFirst), sharedSet)
		addRule(inKernel, notToVIP, hasSocket(), accept())
	}
}

// mayBeReply matches TCP packets to a port in the NAT source range. If they are addressed to a VIP, they may be replies from a backend.
func mayBeReply() part {
	inNATRange := compare(loadPort(destination, regFirst), expr.CmpOpGte, bigEndian(lowestPort)...)
	return append(protocol(unix.IPPROTO_TCP), inNATRange...)
}

// writeExemption marks the packets that the kernel forwards, so that vip/drain ignores them. They have no local socket, so vip/drain
// would otherwise send them to the VIP's previous owner.
func (t *table) writeExemption() {
	addRule := t.resetBaseChain("exempt", nftables.ChainTypeFilter, nftables.ChainHookPrerouting, drain.Priority-1)
	addRule(notInSet(t.loadIP(destination, regFirst), drainableSet), accept())
	// Exempt requests to forwarded services. A wildcard service counts only if the address has no service of its own on that port.
	addRule(inSet(t.loadServiceKey(destination), kernelSet), setDrainMark(drain.Exempt), accept())
	addRule(inSet(loadPortKey(destination, regFirst), kernelSet+wildcardSuffix), notInSet(t.loadServiceKey(destination), serviceSet),
		setDrainMark(drain.Exempt), accept())
	// Exempt possible replies from backends, unless a local socket has the port.
	addRule(mayBeReply(), hasSocket(), accept())
	addRule(mayBeReply(), setDrainMark(drain.Exempt))
}

// writeMarks writes the chains that clear the packet marks for vip/drain, and then set the marks for routing rules.
func (t *table) writeMarks() {
	addRule := t.resetBaseChain("unmark", nftables.ChainTypeFilter, nftables.ChainHookPrerouting, drain.LatePriority+1)
	isMarked := anyBit(meta(expr.MetaKeyMARK, regFirst), markBits)
	addRule(isMarked, inSet(t.loadIP(destination, regFirst), drainableSet), setDrainMark(0))
	t.writeRoutingMarks()
}

// markBits are the two bits of the packet mark that vip/drain uses.
const markBits = drain.Exempt | drain.Foreign

// setDrainMark sets the two bits of the packet mark that vip/drain reads, and keeps all other bits.
func setDrainMark(bits uint32) part {
	// masked(value, mask, xor) computes (value & mask) ^ xor.
	computeMark := masked(meta(expr.MetaKeyMARK, regFirst), nativeEndian(^markBits), nativeEndian(bits))
	storeMark := &expr.Meta{Key: expr.MetaKeyMARK, Register: regFirst, SourceRegister: true}
	return append(computeMark, storeMark)
}

// writeScreen writes the base chains that pass each packet to its service's chain "screen", and that handle packets without a service.
func (t *table) writeScreen() {
	// After a failover, a backend's packet may arrive before the connection's conntrack entry has been replicated. Drop it, because the
	// host would otherwise respond with a reset.
	addRule := t.resetChain(&nftables.Chain{Name: "stray"})
	addRule(hasSocket(), accept())
	addRule(drop())

	t.writeClosed()
	t.writeClassification()

	// The chain for incoming packets. Packets to VIPs that are announced over BGP are first classified for vip/drain.
	addRule = t.resetBaseChain("screen", nftables.ChainTypeFilter, nftables.ChainHookPrerouting, afterConntrack)
	addRule(hasDrainMark(drain.Unclassified), part{&expr.Verdict{Kind: expr.VerdictJump, Chain: sortChain}})
	addRule(isReply(), accept())
	addRule(isServiceFlow(), dispatch(t.loadServiceKey(destination), screenMap)) // the common case: a flow that is forwarded already
	t.preferLocalListeners(addRule)
	isUnknownFlow := ctState(expr.CtStateBitNEW | expr.CtStateBitINVALID)
	// vip/drain cannot detect an unknown connection by socket lookup if a process listens on the VIP itself, so mark such packets
	// Foreign. A process may listen on any port of a pooled address, and on a service's port of a configured VIP.
	for _, mayHaveListener := range []part{
		inSet(t.loadIP(destination, regFirst), pooledSet), inSet(t.loadServiceKey(destination), serviceSet),
	} {
		notForwardedByKernel := notInSet(t.loadServiceKey(destination), kernelSet)
		toDrainableVIP := inSet(t.loadIP(destination, regFirst), drainableSet)
		addRule(isUnknownFlow, syn(expr.CmpOpNeq), mayHaveListener, notForwardedByKernel, toDrainableVIP, setDrainMark(drain.Foreign))
	}
	t.dispatchToService(addRule, destination, screenMap, nil)
	// No service has matched. All other ports of a pooled address are closed, but a configured VIP may serve any local program.
	addRule(inSet(t.loadIP(destination, regFirst), pooledSet), goTo("closed"))
	addRule(isUnknownFlow, mayBeReply(), inSet(t.loadIP(destination, regFirst), sharedSet), syn(expr.CmpOpNeq), goTo("stray"))

	// Connections from this host itself do not pass prerouting, so screen them on output.
	addRule = t.resetBaseChain("screen_local", nftables.ChainTypeFilter, nftables.ChainHookOutput, afterConntrack)
	t.dispatchToService(addRule, destination, screenMap, ctState(expr.CtStateBitNEW))

	// Count replies after NAT has restored the service's address as their source.
	addRule = t.resetBaseChain("count_replies", nftables.ChainTypeFilter, nftables.ChainHookPostrouting, *nftables.ChainPriorityNATSource+1)
	t.dispatchToService(addRule, source, screenMap, isReply())
}

// writeClosed writes the chain for the closed ports of pooled addresses. While the services are still being loaded, it drops a SYN
// instead of sending a reset, because the port may be about to open.
func (t *table) writeClosed() {
	addRule := t.resetChain(&nftables.Chain{Name: "closed"})
	addRule(protocol(t.icmp), accept())
	if !t.loading {
		addRule(syn(expr.CmpOpEq), reset())
	}
	addRule(drop())
}

// writeTranslation writes the base chains that pass new connections to their service's chain "pick".
func (t *table) writeTranslation() {
	// The priority lets the host's own port forwarding rules run first.
	addRule := t.resetBaseChain("pick", nftables.ChainTypeNAT, nftables.ChainHookPrerouting, *nftables.ChainPriorityNATDest+20)
	addRule(isLocal(destination, expr.CmpOpNeq), accept())
	t.preferLocalListeners(addRule)
	t.dispatchToService(addRule, destination, pickMap, nil)

	// The same for connections from this host itself.
	addRule = t.resetBaseChain("pick_local", nftables.ChainTypeNAT, nftables.ChainHookOutput, *nftables.ChainPriorityNATDest+20)
	addRule(isLocal(destination, expr.CmpOpNeq), accept())
	t.dispatchToService(addRule, destination, pickMap, nil)

	// Count the new connections that all firewalls have let through.
	const afterFirewalls = 1000
	addRule = t.resetBaseChain("forwarded", nftables.ChainTypeFilter, nftables.ChainHookForward, afterFirewalls)
	addRule(ctState(expr.CtStateBitNEW), isServiceFlow(), count(afterFirewallCounter))
}

// writeSource writes the chain that chooses the NAT source. It uses the VIP where backends can reply to it, and the host's address
// otherwise. It runs before any masquerade rule of the host, which would tie all connections to this host.
func (t *table) writeSource(returns []ReplyPath) {
	addRule := t.resetBaseChain("source", nftables.ChainTypeNAT, nftables.ChainHookPostrouting, *nftables.ChainPriorityNATSource-10)
	serviceAddress := ct(expr.CtKeyDST) // the connection's original destination, from conntrack
	masquerade := part{&expr.Masq{}}
	t.addEventMaskRule(addRule, openEvents, isServiceFlow(), syn(expr.CmpOpEq)) // avoids needless conntrack events
	addRule(isServiceFlow(), isLocal(source, expr.CmpOpEq), masquerade)         // the client is this host itself
	// Only a connection to a VIP may get that VIP as its source. Such connections have the bit Active in their conntrack mark. Looking up
	// the original destination in a set would be more direct, but the nftables library encodes that in a form that crashes "nft list".
	activeBit := masked(ct(expr.CtKeyMARK), nativeEndian(conntrack.Active), nativeEndian(0))
	notActive := compare(activeBit, expr.CmpOpEq, nativeEndian(0)...)
	addRule(isServiceFlow(), notActive, masquerade)
	// A NAT chain sees only a connection's first packet. If that is no SYN, the connection has arrived without its replicated entry.
	addRule(isServiceFlow(), syn(expr.CmpOpNeq), count(uncopiedCounter))
	// Backends cannot reply to VIPs for which no host answers ARP.
	for _, addresses := range t.unanswered {
		addRule(isServiceFlow(), addresses.matches(serviceAddress), count(unprotectedCounter), masquerade)
	}
	// Each entry names an interface and the VIPs to which its backends can reply; the zero value means all. The chain "movable" makes
	// the VIP the source, so that the connection can move to another host with the VIP.
	for _, r := range returns {
		if r == (ReplyPath{}) {
			addRule(isServiceFlow(), goTo("movable"))
		}
		for _, addresses := range t.returnRanges(r) {
			leavesByInterface := compare(meta(expr.MetaKeyOIFNAME, regFirst), expr.CmpOpEq, interfaceText(r.Interface)...)
			addRule(isServiceFlow(), leavesByInterface, addresses.matches(serviceAddress), goTo("movable"))
		}
	}
	addRule(isServiceFlow(), count(unprotectedCounter), masquerade)
}

// writeForward keeps the host from becoming a general router. Where this package has turned IP forwarding on, the chain drops all
// routed packets except for those of services. Other firewalls can still drop the packets that it accepts.
func (t *table) writeForward(scope forwardingScope) {
	// "translated" sees the packets of services before any firewall does.
	addRule := t.resetChain(&nftables.Chain{Name: "translated"})
	addRule(ctState(expr.CtStateBitNEW), count(beforeFirewallCounter))
	t.unmarkRouted(addRule)       // clears the routing marks, because the route has been chosen
	t.addStateEventRules(addRule) // suppresses the conntrack events for intermediate TCP states

	const beforeFirewalls = -1000
	addRule = t.resetBaseChain(forwardChain, nftables.ChainTypeFilter, nftables.ChainHookForward, beforeFirewalls)
	addRule(isServiceFlow(), goTo("translated"))
	addRule(bridged(), accept())
	for _, index := range scope.Interfaces {
		arrivesOnInterface := compare(meta(expr.MetaKeyIIF, regFirst), expr.CmpOpEq, nativeEndian(uint32(index))...)
		addRule(arrivesOnInterface, drop())
	}
	if scope.All {
		addRule(drop())
	}
}
