package nat

import (
	"github.com/google/nftables/expr"

	"headgate/vip/conntrack"
)

// The kernel writes a message for each change of a connection's state while anybody listens, before a socket filter can drop it.
// These are sets of ip_conntrack_events (linux/netfilter/nf_conntrack_common.h).
const (
	// loggedEvents are new, related and destroy, which flow loggers such as ulogd need.
	loggedEvents = 1<<0 | 1<<1 | 1<<2
	// openEvents adds assured: the end of the handshake.
	openEvents = loggedEvents | 1<<4
	// stateEvents adds protoinfo, which is each state of TCP, and reply, for a connection that arrives in mid-stream.
	stateEvents = openEvents | 1<<5 | 1<<3
)

// LimitEvents has the kernel leave out events that vip/conntrack would drop. It must come before the first Apply.
func (r *Rules) LimitEvents() {
	for _, t := range r.tables {
		t.limitsEvents = true
	}
}

// report adds a rule that sets the events of a connection, if they are limited.
func (t *table) report(rule func(...part), events uint32, when ...part) {
	if t.limitsEvents {
		rule(append(when, setEvents(events))...)
	}
}

func setEvents(events uint32) part {
	return part{&expr.Immediate{Register: first, Data: native(events)}, &expr.Ct{Key: expr.CtKeyEVENTMASK, Register: first, SourceRegister: true}}
}

// reportStates ends a chain that sees both directions of our connections. Only an ACK or a reset opens or closes a connection, so the
// states that a SYN or a FIN leads to are left out. The kernel writes the events of a packet after its last chain.
func (t *table) reportStates(rule func(...part)) {
	if t.limitsEvents {
		rule(tcpFlags(synFlag|finFlag, expr.CmpOpEq, 0), setEvents(stateEvents), accept())
		for _, addresses := range t.spread { // no host may see both directions, so each FIN is reported
			rule(tcpFlags(finFlag, expr.CmpOpNeq, 0), addresses.holds(ct(expr.CtKeyDST)), setEvents(stateEvents), unmarkFlow(conntrack.Active), accept())
		}
	}
	// Connection tracking begins no connection with a FIN, so the choice of the source address has already read the bit.
	t.report(rule, openEvents, tcpFlags(finFlag, expr.CmpOpNeq, 0), unmarkFlow(conntrack.Active))
}
