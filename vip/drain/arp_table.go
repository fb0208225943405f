package drain

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"time"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"

	"headgate/vip/addr"
	"headgate/vip/nft"
)

// arpFilter hides the kept VIPs from ARP on the interfaces whose sysctls do not hide them, such as a second port on the VIPs' network.
// Changing those sysctls would also hide the addresses of other programs.
//
// The interfaces of the VIPs have the sysctls, so no rule names them. That makes an outdated element harmless, even in a saved ruleset.
type arpFilter struct {
	expiries map[netip.Addr]time.Time // of the elements that were last written; nil until the first write
}

// These are the offsets of the IPv4 addresses in an ARP packet for Ethernet (RFC 826).
const senderIPOffset, targetIPOffset = 14, 24

// update rewrites the table unless it already covers exactly the IPv4 VIPs of deadlines.
func (f *arpFilter) update(deadlines map[netip.Addr]time.Time) error {
	expiries := map[netip.Addr]time.Time{}
	isCovered := f.expiries != nil
	for vip, deadline := range deadlines {
		if vip.Is4() && deadline.After(time.Now()) {
			expiries[vip] = keptElementExpiry(deadline)
			isCovered = isCovered && f.expiries[vip].After(deadline.Add(expiryMargin))
		}
	}
	if isCovered && len(expiries) == len(f.expiries) {
		return nil
	}
	f.expiries = expiries // also after a failure, so that a kernel without the family arp causes only one warning for each move
	if err := writeARPTable(expiries); err != nil {
		return fmt.Errorf("change nftables table arp %s: %w", tableName, err)
	}
	return nil
}

func writeARPTable(expiries map[netip.Addr]time.Time) error {
	conn := new(nftables.Conn)
	table := &nftables.Table{Family: nftables.TableFamilyARP, Name: tableName}
	if existing, err := conn.ListTableOfFamily(tableName, table.Family); err == nil && existing != nil {
		conn.DelTable(table)
	}
	if len(expiries) == 0 {
		return conn.Flush()
	}
	answering, announcing, err := addr.InterfacesThatRevealLoopback()
	if err != nil || len(answering)+len(announcing) == 0 {
		return errors.Join(err, conn.Flush())
	}
	kept := ipv4().defineKeptSet(conn.AddTable(table))
	if err := conn.AddSet(kept, nil); err != nil {
		return err
	}
	if err := changeInChunks(conn.SetAddElements, kept, keptSetElements(expiries, time.Now())); err != nil {
		return err
	}
	addChain := func(name string, hook nftables.ChainHook) *nftables.Chain {
		return conn.AddChain(&nftables.Chain{
			Table: table, Name: name, Type: nftables.ChainTypeFilter, Hooknum: &hook, Priority: nftables.ChainPriorityFilter,
		})
	}
	const inputHook, outputHook = 0, 1 // NF_ARP_IN and NF_ARP_OUT
	input, output := addChain("asked", inputHook), addChain("asking", outputHook)
	for _, name := range answering {
		rule := slices.Concat(key.CompareName(expr.MetaKeyIIFNAME, expr.CmpOpEq, name),
			arpAddressIsKept(targetIPOffset), isARPRequest(), nft.Drop())
		conn.AddRule(&nftables.Rule{Table: table, Chain: input, Exprs: rule})
	}
	// With the sender 0.0.0.0, a request is still answered, but changes no neighbour's cache (RFC 5227 section 2.1.1).
	clearSender := []expr.Any{
		&expr.Immediate{Register: regValue, Data: make([]byte, net.IPv4len)},
		&expr.Payload{
			OperationType: expr.PayloadWrite, SourceRegister: regValue, Base: expr.PayloadBaseNetworkHeader, Offset: senderIPOffset,
			Len: net.IPv4len,
		},
	}
	for _, name := range announcing {
		rule := slices.Concat(key.CompareName(expr.MetaKeyOIFNAME, expr.CmpOpEq, name),
			arpAddressIsKept(senderIPOffset), isARPRequest(), clearSender)
		conn.AddRule(&nftables.Rule{Table: table, Chain: output, Exprs: rule})
	}
	return conn.Flush()
}

func arpAddressIsKept(offset uint32) []expr.Any {
	return []expr.Any{
		&expr.Payload{DestRegister: regVIP, Base: expr.PayloadBaseNetworkHeader, Offset: offset, Len: net.IPv4len},
		&expr.Lookup{SourceRegister: regVIP, SetName: keptSetName, SetID: keptSetID},
	}
}

func isARPRequest() []expr.Any {
	const operationOffset, request = 6, 1
	return scratch.Compare(scratch.Payload(expr.PayloadBaseNetworkHeader, operationOffset, 2), expr.CmpOpEq, 0, request)
}
