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
	portsBeforeFirewall = "ports_before_firewall"
	portsAfterFirewall  = "ports_after_firewall"
	portRecordTimeout   = 5 * time.Minute
)

// recordPort returns a rule that adds the destination port of an incoming TCP connection to a set. It is meant for chains of the type
// nat, which see only the first packet of a connection.
func (t *table) recordPort(set string) part {
	toPoolAddress := first.InSet(first.Address(t.Family, destination), pooledSet)
	isFirstSYN := syn(expr.CmpOpEq)
	fromOtherHost := first.IsLocal(source, expr.CmpOpNeq)
	addToSet := part{&expr.Dynset{SrcRegKey: regFirst, SetName: set, Operation: unix.NFT_DYNSET_OP_UPDATE, Timeout: portRecordTimeout}}
	return slices.Concat(toPoolAddress, isFirstSYN, fromOtherHost, first.Port(destination), addToSet)
}

func (t *table) writeInput() {
	const portCount = 65535
	for _, set := range []string{portsBeforeFirewall, portsAfterFirewall} {
		t.addSet(&nftables.Set{Name: set, KeyType: nftables.TypeInetService, Dynamic: true, HasTimeout: true, Size: portCount})
	}
	// This priority puts the chain after the firewalls' filter chains, and just before the usual source NAT chains.
	addRule := t.resetBaseChain("delivered", nftables.ChainTypeNAT, nftables.ChainHookInput, *nftables.ChainPriorityNATSource-10)
	addRule(t.recordPort(portsAfterFirewall))
	// Connections to local processes are not replicated to other hosts, so the kernel only has to report the events that flow loggers use.
	t.addEventMaskRule(addRule, loggedEvents, first.InSet(first.Address(t.Family, destination), allVIPsSet))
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
		t := table{family: f, reader: reader}
		blocked := map[uint64]bool{} // the ports seen before the firewalls, minus the ports seen after them
		err := errors.Join(
			t.listElements(portsBeforeFirewall, func(key, _ nfnetlink.Attributes) { blocked[key.Number()] = true }),
			t.listElements(portsAfterFirewall, func(key, _ nfnetlink.Attributes) { delete(blocked, key.Number()) }))
		if err != nil {
			return nil, fmt.Errorf("read the nftables sets: %w", err)
		}
		for _, number := range slices.Sorted(maps.Keys(blocked)) {
			found = append(found, netip.AddrPortFrom(f.unspecified, uint16(number)))
		}
	}
	return found, nil
}
