package nat

import (
	"slices"

	"github.com/google/nftables/expr"

	"headgate/vip/nft"
)

// confirmed is IPS_CONFIRMED in a flow's status: conntrack has seen the flow before this packet.
const confirmed = 1 << 3

// refuseUntranslatedRetries keeps a service's clients away from a program that listens on the same port of the host.
//
// NAT is decided by a flow's first packet. If a host with IP forwarding passes a SYN on just before it takes the address, the next SYN of
// that connection is local, but stays untranslated. No rule can change that, so the client must connect again.
func (t *table) refuseUntranslatedRetries(addPreroutingRule func(...part)) {
	status := first.Masked(ct(expr.CtKeySTATUS), nft.NativeEndian(confirmed|destinationNAT), nft.NativeEndian(0))
	isUntranslated := first.Compare(status, expr.CmpOpEq, nft.NativeEndian(confirmed)...)
	toService := first.InSet(t.loadServiceKey(destination), kernelSet)
	// Without a listener, the TCP stack sends the reset. That frees the client's port at once, while a rule's reset blocks it for 10 s.
	reachesListener := slices.Concat(t.destinationIn(allVIPsSet), first.IsLocal(destination, expr.CmpOpEq), first.HasSocket())
	for _, isForwarded := range []part{toService, t.toForwardedWildcardService()} {
		addPreroutingRule(opensTCP(), isUntranslated, isForwarded, reachesListener, reset())
	}
}
