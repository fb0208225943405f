package nat

import (
	"github.com/google/nftables/expr"

	"headgate/vip/conntrack"
	"headgate/vip/nft"
)

// While any program listens to conntrack events, the kernel builds a message for every state change of every connection, even if a
// socket filter then discards it. To save that work, the rules set an event mask on each connection. These masks consist of the bits
// of ip_conntrack_events in linux/netfilter/nf_conntrack_common.h.
const (
	eventNew       = 1 << 0
	eventRelated   = 1 << 1
	eventDestroy   = 1 << 2
	eventReply     = 1 << 3
	eventAssured   = 1 << 4
	eventProtoInfo = 1 << 5

	// loggedEvents has NEW, RELATED and DESTROY, which flow loggers such as ulogd need.
	loggedEvents = eventNew | eventRelated | eventDestroy
	// openEvents adds ASSURED, which marks the end of the handshake.
	openEvents = loggedEvents | eventAssured
	// stateEvents adds PROTOINFO, for every TCP state change, and REPLY, for a connection that is picked up in mid-stream.
	stateEvents = openEvents | eventProtoInfo | eventReply
)

// LimitEvents makes the kernel skip the events that vip/conntrack would discard. Call it before the first Apply.
func (r *Rules) LimitEvents() {
	for _, t := range r.tables {
		t.limitsEvents = true
	}
}

func (t *table) addEventMaskRule(addRule func(...part), events uint32, conditions ...part) {
	if t.limitsEvents {
		addRule(append(conditions, setEvents(events))...)
	}
}

func setEvents(events uint32) part {
	return part{
		&expr.Immediate{Register: regFirst, Data: nft.NativeEndian(events)},
		&expr.Ct{Key: expr.CtKeyEVENTMASK, Register: regFirst, SourceRegister: true},
	}
}

// addStateEventRules adds the last rules to a chain that sees both directions of the forwarded connections. The rules suppress the events
// for the intermediate TCP states after a SYN or a FIN. Those events are not needed, because only an ACK or a reset completes the opening
// or the closing of a connection.
//
// A mask that a rule sets already applies to the current packet, because the kernel emits a packet's events after its last chain.
func (t *table) addStateEventRules(addRule func(...part)) {
	hasFIN := tcpFlags(nft.FIN, expr.CmpOpNeq, 0)
	if t.limitsEvents {
		hasNeitherSYNNorFIN := tcpFlags(nft.SYN|nft.FIN, expr.CmpOpEq, 0)
		addRule(hasNeitherSYNNorFIN, setEvents(stateEvents), nft.Accept())
		// All hosts serve the addresses in t.ecmpAddresses at once, so a connection's two directions may pass through different hosts. Each
		// host must therefore report every FIN.
		for _, addresses := range t.ecmpAddresses {
			toSpreadAddress := addresses.matches(ct(expr.CtKeyDST))
			addRule(hasFIN, toSpreadAddress, setEvents(stateEvents), unmarkFlow(conntrack.Active), nft.Accept())
		}
	}
	// Any other FIN reduces the mask to openEvents, which suppresses the event for that FIN. The rule also clears the bit conntrack.Active in
	// the connection's mark, so that a listing of the conntrack table can skip closing connections. Source NAT reads that bit too, but is not
	// affected, because it sees only a connection's first packet, which is never a FIN.
	t.addEventMaskRule(addRule, openEvents, hasFIN, unmarkFlow(conntrack.Active))
}
