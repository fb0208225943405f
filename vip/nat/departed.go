package nat

import (
	"net/netip"
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"

	"headgate/gateway/forward"
	"headgate/gateway/model"
	"headgate/vip/nfnetlink"
	"headgate/vip/nft"
)

// A conntrack entry outlives a connection whose end this host has not seen, by up to five days. It leads a new connection from the same
// client port to the old backend's address, which a stranger's pod may have by then. So the rules reset a SYN that meets such an entry,
// unless the backend still belongs to the service. The entry itself must stay, because a pod that has left may still serve it.

const (
	departedChain = "departed"
	// backendSet has keys of the form "service address . port . backend address . port". Its wildcard counterpart lacks the first field.
	backendSet = "backends"
)

// seenReply is IPS_SEEN_REPLY in a flow's status. A connection attempt without a reply needs no reset, because the VIP process deletes its
// entry, and the next SYN then gets another backend.
const seenReply = 1 << 1

// addDepartedObjects leaves the chain and the sets of a previous process as they are, so that a restart opens no gap.
func (t *table) addDepartedObjects() {
	address, port := t.AddressType, nftables.TypeInetService
	t.addSet(&nftables.Set{Name: backendSet, KeyType: nftables.MustConcatSetType(address, port, address, port)})
	t.addSet(&nftables.Set{Name: backendSet + wildcardSuffix, KeyType: nftables.MustConcatSetType(port, address, port)})
	t.conn.AddChain(&nftables.Chain{Table: t.nftTable, Name: departedChain})
}

func checkReusedEntries(addRule func(...part)) {
	addRule(opensTCP(), isServiceFlow(), first.AnyBit(ct(expr.CtKeySTATUS), seenReply), nft.Jump(departedChain))
}

// commitDepartedRule must wait until the sets have the backends of all services.
func (t *table) commitDepartedRule() error {
	var rule rawRule
	addLookup := func(set string, loadService part, register uint32) {
		rule.add(t.family, loadService)
		rule.addBackend(t.family, register)
		rule.add(t.family, first.NotInSet(nil, set))
	}
	afterPort := t.regAfterAddress() + 1
	rule.add(t.family, first.Protocol(unix.IPPROTO_TCP))
	addLookup(backendSet, append(first.Address(t.Family, destination), nft.Register(t.regAfterAddress()).Port(destination)...), afterPort)
	addLookup(backendSet+wildcardSuffix, first.Port(destination), regFirst+1)
	rule.add(t.family, reset())
	if rule.err != nil {
		return rule.err
	}
	return t.commitRaw(flushChainMessage(departedChain), rule.message(departedChain))
}

// addBackend loads "ct reply ip saddr . ct reply proto-src". The nftables library has only a key for both address families, whose lookup
// crashes "nft list".
func (r *rawRule) addBackend(f family, register uint32) {
	const replyDirection = 1 // IP_CT_DIR_REPLY
	load := func(key, register uint32) {
		r.addEncoded("ct", number(unix.NFTA_CT_KEY, key), number(unix.NFTA_CT_DREG, register),
			nfnetlink.Attribute(unix.NFTA_CT_DIRECTION, replyDirection))
	}
	addressKey := uint32(unix.NFT_CT_SRC_IP6)
	if f.IsIPv4() {
		addressKey = unix.NFT_CT_SRC_IP
	}
	load(addressKey, register)
	load(unix.NFT_CT_PROTO_SRC, register+f.AddressType.Bytes/4)
}

// readBackends finds the elements that a previous process has left in the kernel.
func (t *table) readBackends() error {
	t.backends = map[netip.AddrPort]map[netip.AddrPort]bool{}
	// The fields of a key are encoded like the values of a slot map.
	size := len(slotMapValue(netip.AddrPortFrom(t.unspecified, 0)))
	for suffix, missingAddress := range map[string][]byte{"": nil, wildcardSuffix: t.unspecified.AsSlice()} {
		err := t.listElements(backendSet+suffix, func(key, _ nfnetlink.Attributes) {
			fields := slices.Concat(missingAddress, key)
			service := parseSlotMapValue(fields[:size])
			if t.backends[service] == nil {
				t.backends[service] = map[netip.AddrPort]bool{}
			}
			t.backends[service][parseSlotMapValue(fields[size:])] = true
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// writeBackends adds the changes of a service's backends to the transaction that has the service's other changes.
func (t *table) writeBackends(s *forward.Service) {
	if s.Transport != model.TCP {
		return
	}
	backends := make(map[netip.AddrPort]bool, len(s.Peers)+len(s.Lingering))
	for _, p := range s.Peers {
		backends[p.Address] = true
	}
	for _, address := range s.Lingering {
		if t.hasFamilyOf(address.Addr()) {
			backends[address] = true
		}
	}
	t.replaceBackends(s.Address, backends)
}

func (t *table) deleteBackendsExceptOf(services map[forward.Key]*forward.Service) error {
	for service := range t.backends {
		if services[forward.Key{Address: service, Transport: model.TCP}] == nil {
			t.replaceBackends(service, nil)
			delete(t.backends, service)
		}
		if err := t.commitIfFull(); err != nil {
			return err
		}
	}
	return nil
}

func (t *table) replaceBackends(service netip.AddrPort, next map[netip.AddrPort]bool) {
	set, prefix := backendSet, slotMapValue(service)
	if service.Addr().IsUnspecified() {
		set, prefix = set+wildcardSuffix, prefix[t.AddressType.Bytes:]
	}
	onlyIn := func(these, others map[netip.AddrPort]bool) (elements []nftables.SetElement) {
		for backend := range these {
			if !others[backend] {
				elements = append(elements, nftables.SetElement{Key: slices.Concat(prefix, slotMapValue(backend))})
			}
		}
		return elements
	}
	t.deleteElements(set, onlyIn(t.backends[service], next)...)
	t.addElements(set, onlyIn(next, t.backends[service])...)
	t.backends[service] = next
}
