package nat

import (
	"github.com/google/nftables/expr"

	"headgate/vip/conntrack"
	"headgate/vip/drain"
	"headgate/vip/nft"
)

// To nftables, a listener that is bound to a VIP looks like a connection, so only conntrack can tell that a packet belongs to another host.
// But an entry outlives its socket by up to two minutes, in which the client may reuse its port on another host. Only the TCP stack knows
// that the entry is stale, and shows it by responding with a bare RST.

const offeredFlow = conntrack.Stale | conntrack.Offered

func compareFlowMark(mask uint32, op expr.CmpOp, bits uint32) part {
	return first.CompareBits(ct(expr.CtKeyMARK), mask, op, bits)
}

// detectStaleFlows may drop several resets, because the kernel filters a whole batch of packets before it delivers the first. If no other
// host has the connection, the client's next packet gets its reset.
func (t *table) detectStaleFlows(addOutputRule func(...part)) {
	const assured = 1 << 2 // IPS_ASSURED: this host has completed a handshake
	fromVIP := first.InSet(first.Address(t.Family, source), drainableSet)
	fromService := first.InSet(t.loadServiceKey(source), serviceSet)
	addOutputRule(tcpFlags(nft.RST|nft.ACK, expr.CmpOpEq, nft.RST), fromVIP, fromService, first.AnyBit(ct(expr.CtKeySTATUS), assured),
		compareFlowMark(offeredFlow, expr.CmpOpNeq, offeredFlow), setFlowMark(offeredFlow, conntrack.Stale), nft.Drop())
}

func (t *table) passStaleFlowsOn(addPreroutingRule func(...part)) {
	isStale := compareFlowMark(conntrack.Mark|conntrack.Stale, expr.CmpOpEq, conntrack.Stale)
	toVIP := t.destinationIn(drainableSet)
	addPreroutingRule(isStale, toVIP, opensTCP(), unmarkFlow(offeredFlow)) // the kernel may keep the entry for a new connection
	addPreroutingRule(isStale, toVIP, continuesTCP(), markFlow(offeredFlow), setDrainMark(drain.Foreign))
}
