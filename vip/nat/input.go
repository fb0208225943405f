package nat

import (
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"time"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"

	"headgate/vip/nfnetlink"
)

// Connections to local processes, such as nginx, pass the input hook, where a firewall may drop them. To detect that, two nftables
// sets record the destination ports of new connections to service addresses: one set before the firewalls, and one after them.
const (
	offeredPorts = "ports_before_firewall"
	passedPorts  = "ports_after_firewall"
	portMemory   = 5 * time.Minute
)

// recordPort returns a rule that adds the destination port of an incoming TCP connection to a set. It is meant for chains of the type
// nat, which see only the first packet of a connection.
func (t *table) notePort(set string) part {
	return slices.Concat(in(t.ip(destination, first), pooledSet), syn(expr.CmpOpEq), local(source, expr.CmpOpNeq), port(destination, first),
		part{&expr.Dynset{SrcRegKey: first, SetName: set, Operation: unix.NFT_DYNSET_OP_UPDATE, Timeout: portMemory}})
}

// writeInput creates both sets, and the chain that records the ports after the firewalls.
func (t *table) writeInput() {
	for _, set := range []string{offeredPorts, passedPorts} {
		t.addSet(&nftables.Set{Name: set, KeyType: nftables.TypeInetService, Dynamic: true, HasTimeout: true, Size: 1<<16 - 1})
	}
	rule := t.hook("delivered", nftables.ChainTypeNAT, nftables.ChainHookInput, *nftables.ChainPriorityNATSource-10)
	rule(t.notePort(passedPorts))
	// These connections are not replicated to other hosts, so they need only the basic conntrack events.
	t.report(rule, loggedEvents, in(t.ip(destination, first), sharedSet))
}

// BlockedPorts returns the TCP ports that clients have recently tried, but on which no connection got past the firewalls. The address
// in each result is 0.0.0.0 or ::, and only indicates the family.
func StoppedPorts() ([]netip.AddrPort, error) {
	reader, err := nfnetlink.Open()
	if err != nil {
		return nil, err
	}
	defer reader.Close()
	var found []netip.AddrPort
	for _, f := range families() {
		t := table{family: f, rest: func() {}, reader: reader}
		blocked := map[uint64]bool{}
		err := errors.Join(
			t.elements(offeredPorts, func(key, _ nfnetlink.Attributes) { blocked[key.Number()] = true }),
			t.elements(passedPorts, func(key, _ nfnetlink.Attributes) { delete(blocked, key.Number()) }))
		if err != nil {
			return nil, fmt.Errorf("read the nftables sets: %w", err)
		}
		for _, number := range slices.Sorted(maps.Keys(blocked)) {
			found = append(found, netip.AddrPortFrom(f.unspecified, uint16(number)))
		}
	}
	return found, nil
}
