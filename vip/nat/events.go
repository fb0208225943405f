package nat

import "github.com/google/nftables/expr"

// The kernel writes a message for each change of a connection's state while anybody listens, before a socket filter can drop it.
// These are sets of ip_conntrack_events (linux/netfilter/nf_conntrack_common.h).
const (
	// loggedEvents are new, related and destroy, which flow loggers such as ulogd need.
	loggedEvents = 1<<0 | 1<<1 | 1<<2
	// openEvents adds assured: the end of the handshake.
	openEvents = loggedEvents | 1<<4
	// closingEvents adds protoinfo: each state of TCP.
	closingEvents = openEvents | 1<<5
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
		rule(append(when, part{&expr.Immediate{Register: first, Data: native(events)}, &expr.Ct{Key: expr.CtKeyEVENTMASK, Register: first, SourceRegister: true}})...)
	}
}

// reportClosing ends a chain that sees both directions. No connection closes without a reset or the peer's FIN.
func (t *table) reportClosing(rule func(...part)) {
	if t.limitsEvents {
		rule(tcpFlags(finFlag|resetFlag, expr.CmpOpEq, 0), accept())
	}
	t.report(rule, closingEvents, tcpFlags(finFlag, expr.CmpOpNeq, 0), reply(), ours())
	t.report(rule, closingEvents, tcpFlags(resetFlag, expr.CmpOpNeq, 0), ours())
}
