package nat

import (
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"

	"headgate/gateway/forward"
)

// Sticky reports whether the kernel keeps session affinity for a service, which may be nil.
func Sticky(s *forward.Service) bool { return s != nil && s.Affinity > 0 && !s.Local }

// affinityMaps lead from a client to the address and to the port of its peer. nft 1.0.6 cannot load a rule that stores both at once.
func affinityMaps(s *forward.Service) [2]string {
	return [2]string{name(s.Key, "affinity_address"), name(s.Key, "affinity_port")}
}

// beginRemember empties the chain that records each client's peer, so that the sets of its rules can be deleted.
func (t *table) beginRemember() {
	if t.remember == nil {
		t.remember = t.hook("remember", nftables.ChainTypeNAT, nftables.ChainHookPostrouting, *nftables.ChainPriorityNATSource-20)
	}
}

// endRemember fills it again. It runs after the translation, because "nft list" crashes on a rule that updates one map from another.
func (t *table) endRemember() {
	rule := t.remember
	if t.remember = nil; rule == nil {
		return
	}
	write := func(s *forward.Service, address part) {
		update := func(set string, value part) part {
			return slices.Concat(t.ip(source, first), value, part{&expr.Dynset{SrcRegKey: first, SrcRegData: spare, SetName: set, Operation: unix.NFT_DYNSET_OP_UPDATE, Timeout: s.Affinity}})
		}
		match := slices.Concat(compare(ct(expr.CtKeyPROTOCOL), expr.CmpOpEq, protocolOf(s.Key)), compare(ct(expr.CtKeyPROTODST), expr.CmpOpEq, bigEndian(s.Address.Port())...), address)
		if clients := affinityMaps(s); Sticky(s) { // the protocol comes twice: nft does not list the match before a port
			rule(match, ours(), update(clients[0], t.ip(destination, spare)), protocol(protocolOf(s.Key)), update(clients[1], port(destination, spare)))
		}
		rule(match, accept()) // also if the set is full
	}
	rule(compare(masked(ct(expr.CtKeySTATUS), native(destinationNAT), native(0)), expr.CmpOpEq, native(0)...), accept())
	wildcards := map[uint16][]*forward.Service{}
	for key, s := range t.services {
		if key.Address.Addr().IsUnspecified() && Sticky(s.Service) {
			wildcards[key.Address.Port()] = append(wildcards[key.Address.Port()], s.Service)
		}
	}
	for key, s := range t.services {
		if ip := key.Address.Addr(); !ip.IsUnspecified() && (Sticky(s.Service) || wildcards[key.Address.Port()] != nil) {
			write(s.Service, compare(ct(expr.CtKeyDST), expr.CmpOpEq, ip.AsSlice()...))
		}
	}
	for _, list := range wildcards {
		for _, s := range list {
			write(s, nil)
		}
	}
}

// unbind forgets the clients of peers that the service no longer has. The slots must be in the kernel already.
func (t *table) unbind(s *forward.Service) error {
	var elements [2][]nftables.SetElement
	peerOf := map[string]string{}
	peers := map[string]bool{}
	for i, set := range affinityMaps(s) {
		var err error
		if elements[i], err = t.conn.GetSetElements(t.set(set)); err != nil {
			return err
		}
		for _, e := range elements[i] {
			peerOf[string(e.Key)] += string(e.Val)
		}
	}
	for _, p := range s.Peers {
		ip := string(p.Address.Addr().AsSlice())
		port := string(bigEndian(p.Address.Port()))
		peers[ip+port], peers[port] = true, true // a client may come between the two listings
	}
	for i, set := range affinityMaps(s) {
		stale := slices.DeleteFunc(elements[i], func(e nftables.SetElement) bool { return peers[peerOf[string(e.Key)]] })
		for some := range slices.Chunk(stale, chunk) {
			t.add(set, some...) // one may have expired meanwhile
			for j := range some {
				some[j].Val = nil
			}
			t.delete(set, some...)
		}
	}
	return t.commit()
}
