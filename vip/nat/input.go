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
	offeredPorts      = "ports_before_firewall"
	passedPorts       = "ports_after_firewall"
	portRecordTimeout = 5 * time.Minute
)

// recordPort returns a rule that adds the destination port of an incoming TCP connection to a set. It is meant for chains of the type
// nat, which see only the first packet of a connection.
func (t *table) recordPort(set string) part {
	// Match a first SYN from another host to an address from a load balancer pool.
	return slices.Concat(inSet(t.loadIP(destination, regFirst), pooledSet), syn(expr.CmpOpEq), isLocal(source, expr.CmpOpNeq),
		loadPort(destination, regFirst),
		part{&expr.Dynset{SrcRegKey: regFirst, SetName: set, Operation: unix.NFT_DYNSET_OP_UPDATE, Timeout: portRecordTimeout}})
}

// writeInput creates both sets, and the chain that records the ports after the firewalls.
func (t *table) writeInput() {
	for _, set := range []string{offeredPorts, passedPorts} {
		t.addSet(&nftables.Set{Name: set, KeyType: nftables.TypeInetService, Dynamic: true, HasTimeout: true, Size: 1<<16 - 1})
	}
	addRule := t.resetBaseChain("delivered", nftables.ChainTypeNAT, nftables.ChainHookInput, *nftables.ChainPriorityNATSource-10)
	addRule(t.recordPort(passedPorts))
	// Connections to local processes on virtual IP addresses (sharedSet) are not replicated to other hosts, so they need only the basic
	// conntrack events.
	t.addEventMaskRule(addRule, loggedEvents, inSet(t.loadIP(destination, regFirst), sharedSet))
}

// BlockedPorts returns the TCP ports that clients have recently tried, but on which no connection got past the firewalls. The address
// in each result is 0.0.0.0 or ::, and only indicates the family.
func BlockedPorts() ([]netip.AddrPort, error) {
	reader, err := nfnetlink.Open()
	if err != nil {
		return nil, err
	}
	defer reader.Close()
	var found []netip.AddrPort
	for _, f := range families() {
		t := table{family: f, yieldCPU: func() {}, reader: reader}
		blocked := map[uint64]bool{}
		err := errors.Join(
			t.listElements(offeredPorts, func(key, _ nfnetlink.Attributes) { blocked[key.Number()] = true }),
			t.listElements(passedPorts, func(key, _ nfnetlink.Attributes) { delete(blocked, key.Number()) }))
		if err != nil {
			return nil, fmt.Errorf("read the nftables sets: %w", err)
		}
		for _, number := range slices.Sorted(maps.Keys(blocked)) {
			found = append(found, netip.AddrPortFrom(f.unspecified, uint16(number)))
		}
	}
	return found, nil
}
