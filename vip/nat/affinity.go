package nat

import (
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"

	"headgate/gateway/forward"
	"headgate/vip/nft"
)

// A "binding" records which backend a client IP has reached.

// HasAffinity reports whether the kernel keeps session affinity for a service, so that a client IP always reaches the same backend. s may
// be nil.
func HasAffinity(s *forward.Service) bool { return s != nil && s.AffinityTimeout > 0 && !s.Local }

// affinityMaps returns the names of a service's two nftables maps from client IP to backend: one for the address and one for the port.
// There are two because nft 1.0.6 cannot load a rule that stores both in one map.
func affinityMaps(s *forward.Service) [2]string {
	return [2]string{serviceObjectName(s.Key, "affinity_address"), serviceObjectName(s.Key, "affinity_port")}
}

// clearAffinityChain empties the chain "remember", which records each client's backend.
//
// The kernel cannot delete a map that a rule uses. So an update first clears the chain, then changes the maps, and finally calls
// refillAffinityChain.
func (t *table) clearAffinityChain() {
	if alreadyCleared := t.addAffinityRule != nil; alreadyCleared {
		return
	}
	priority := *nftables.ChainPriorityNATSource - 20 // before source NAT, while the packet still has the client's IP
	t.addAffinityRule = t.resetBaseChain("remember", nftables.ChainTypeNAT, nftables.ChainHookPostrouting, priority)
}

// The chain "remember" runs after DNAT, and reads the chosen backend from the packet. It cannot copy the backend from another map, because
// "nft list" crashes on such a rule.
func (t *table) refillAffinityChain() {
	addRule := t.addAffinityRule
	t.addAffinityRule = nil
	if addRule == nil {
		return
	}

	dnatBit := first.Masked(ct(expr.CtKeySTATUS), nft.NativeEndian(destinationNAT), nft.NativeEndian(0))
	notTranslated := first.Compare(dnatBit, expr.CmpOpEq, nft.NativeEndian(0)...)
	addRule(notTranslated, nft.Accept())
	// A wildcard service listens on all addresses, such as 0.0.0.0:53. Its rules test only the protocol and the port, so they would also
	// record the clients of a service on 192.0.2.10:53. To prevent that, the rules for specific addresses come first.
	wildcardsByPort := map[uint16][]*forward.Service{}
	for key, s := range t.services {
		if key.Address.Addr().IsUnspecified() && HasAffinity(s.Service) {
			wildcardsByPort[key.Address.Port()] = append(wildcardsByPort[key.Address.Port()], s.Service)
		}
	}
	for key, s := range t.services {
		ip := key.Address.Addr()
		if ip.IsUnspecified() {
			continue
		}
		// A service without affinity needs its accept rule too, if a wildcard service with affinity has the same port.
		if HasAffinity(s.Service) || wildcardsByPort[key.Address.Port()] != nil {
			hasAddress := first.Compare(ct(expr.CtKeyDST), expr.CmpOpEq, ip.AsSlice()...) // the connection's destination before DNAT
			t.addRulesToRememberBackend(addRule, s.Service, hasAddress)
		}
	}
	for _, list := range wildcardsByPort {
		for _, s := range list {
			t.addRulesToRememberBackend(addRule, s, nil)
		}
	}
}

// addressMatch tests the service's address, and is nil for a wildcard service.
func (t *table) addRulesToRememberBackend(addRule func(...part), s *forward.Service, addressMatch part) {
	hasProtocol := first.Compare(ct(expr.CtKeyPROTOCOL), expr.CmpOpEq, protocolOf(s.Key))
	hasPort := first.Compare(ct(expr.CtKeyPROTODST), expr.CmpOpEq, nft.BigEndian(s.Address.Port())...)
	isForService := slices.Concat(hasProtocol, hasPort, addressMatch)
	if HasAffinity(s) {
		// storeForClient stores a value in a map under the client's IP, and renews the entry's timeout. The IP goes into the register regFirst,
		// so loadValue must use the register regSpare.
		storeForClient := func(mapName string, loadValue part) part {
			return slices.Concat(first.Address(t.Family, source), loadValue, part{
				&expr.Dynset{
					SrcRegKey: regFirst, SrcRegData: regSpare, SetName: mapName, Operation: unix.NFT_DYNSET_OP_UPDATE, Timeout: s.AffinityTimeout,
				},
			})
		}
		mapNames := affinityMaps(s)
		addressMap, portMap := mapNames[0], mapNames[1]
		// After DNAT, the packet's destination is the backend.
		storeAddress := storeForClient(addressMap, nft.Register(regSpare).Address(t.Family, destination))
		storePort := storeForClient(portMap, nft.Register(regSpare).Port(destination))
		translatedByHeadgate := isServiceFlow()
		// isForService has already tested the protocol. The second test only serves the output of "nft list". That command hides a protocol
		// test that comes right before a port is loaded, so it hides the second test, and still prints the first.
		hasProtocolAgain := first.Protocol(protocolOf(s.Key))
		addRule(isForService, translatedByHeadgate, storeAddress, hasProtocolAgain, storePort)
	}
	// End the chain for this service's connections, so that they do not reach the later rules of a wildcard service. This is a separate rule,
	// because the rule above stops early if a map is full.
	addRule(isForService, nft.Accept())
}

// The service's new backends must already be in the kernel.
func (t *table) removeStaleBindings(s *forward.Service) error {
	var elements [2][]nftables.SetElement // of the address map and of the port map
	backendByClient := map[string]string{}
	isValidBackend := map[string]bool{}
	// A client's backend is represented by the bytes of the address, followed by the bytes of the port.
	for i, mapName := range affinityMaps(s) {
		var err error
		elements[i], err = t.conn.GetSetElements(t.set(mapName))
		if err != nil {
			return err
		}
		for _, e := range elements[i] {
			backendByClient[string(e.Key)] += string(e.Val)
		}
	}
	for _, p := range s.Peers {
		ip := string(p.Address.Addr().AsSlice())
		port := string(nft.BigEndian(p.Address.Port()))
		isValidBackend[ip+port] = true
		// A client that arrived between the two reads above is only in the port map, so its backendByClient is just a port. Keep its entry too.
		isValidBackend[port] = true
	}
	hasValidBackend := func(e nftables.SetElement) bool {
		backend := backendByClient[string(e.Key)]
		return isValidBackend[backend]
	}
	for i, mapName := range affinityMaps(s) {
		stale := slices.DeleteFunc(elements[i], hasValidBackend)
		for batch := range slices.Chunk(stale, elementsPerMessage) {
			// Deleting an element that has expired in the meantime would fail. So add the elements again first.
			t.addElements(mapName, batch...)
			for j := range batch {
				batch[j].Val = nil // a deletion names only the key
			}
			t.deleteElements(mapName, batch...)
		}
	}
	return t.commit()
}
