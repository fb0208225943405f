package nat

import (
	"encoding/binary"
	"fmt"
	"net/netip"
	"slices"
	"strconv"
	"strings"

	"github.com/google/nftables"
	"github.com/google/nftables/binaryutil"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"

	"headgate/gateway/forward"
	"headgate/gateway/model"
	"headgate/vip/conntrack"
	"headgate/vip/drain"
	"headgate/vip/nft"
)

const (
	// hashSeed is the seed of the hash that chooses a backend. It must be the same on all hosts and in all releases, so that every host
	// chooses the same backend for a connection.
	hashSeed = 0x68676c34
	// firstSlot is the number of a service's first slot. A slot is a hash bucket that maps to one backend. The rules keep a packet's slot
	// number in the field "meta priority", which Linux traffic control (tc) also reads, as a class ID. The high start value avoids the class
	// IDs that a host is likely to use.
	firstSlot = 0x68670000
	// maxClients limits the session affinity entries of a service. Further clients get a backend by the hash of their address.
	maxClients = 1 << 16
)

// serviceObjectName returns the name of a service's chain, set or counter, such as "tcp/192.0.2.10/5432/pick". The colons of an IPv6
// address become underscores, because nft allows no colons in names.
func serviceObjectName(k forward.Key, objectKind string) string {
	return fmt.Sprintf("%s/%s/%d/%s", k.Transport, strings.ReplaceAll(k.Address.Addr().String(), ":", "_"), k.Address.Port(), objectKind)
}

func parseServiceObjectName(text string) (k forward.Key, objectKind string, ok bool) {
	words := strings.Split(text, "/")
	if len(words) != 4 {
		return k, "", false
	}
	transport, ipText, portText, objectKind := words[0], words[1], words[2], words[3]
	ip, ipErr := netip.ParseAddr(strings.ReplaceAll(ipText, "_", ":"))
	number, err := strconv.ParseUint(portText, 10, 16)
	k = forward.Key{Address: netip.AddrPortFrom(ip, uint16(number)), Transport: model.Transport(transport)}
	return k, objectKind, ipErr == nil && err == nil
}

// slotMapName returns the name of the map from slots to backends. It includes the size, because the size of a map cannot change.
func slotMapName(s *forward.Service) string {
	return serviceObjectName(s.Key, "slots"+strconv.Itoa(s.SlotCount()))
}

func serviceCounters() []string { return []string{"connections", "in", "out", "denied", "refused"} }

func protocolOf(k forward.Key) byte {
	if k.Transport == model.UDP {
		return unix.IPPROTO_UDP
	}
	return unix.IPPROTO_TCP
}

// serviceSetKey returns a service's key in the table's shared sets and maps: address, protocol and port, each padded to a multiple of 4
// bytes. A service on the wildcard address, such as 0.0.0.0, has no address in its key, and belongs in separate sets and maps. Append
// suffix to the name of a set or map to get the right one.
func serviceSetKey(k forward.Key) (key []byte, suffix string) {
	key = slices.Concat([]byte{protocolOf(k), 0, 0, 0}, nft.BigEndian(k.Address.Port()), []byte{0, 0})
	if k.Address.Addr().IsUnspecified() {
		return key, wildcardSuffix
	}
	return append(k.Address.Addr().AsSlice(), key...), ""
}

// slotMapValue encodes a backend as a value of the map from slots to backends: the address, and the port padded to 4 bytes.
func slotMapValue(p netip.AddrPort) []byte {
	return slices.Concat(p.Addr().AsSlice(), nft.BigEndian(p.Port()), []byte{0, 0})
}

func parseSlotMapValue(value []byte) netip.AddrPort {
	const portAndPadding = 4
	addressBytes := len(value) - portAndPadding
	ip, _ := netip.AddrFromSlice(value[:addressBytes])
	return netip.AddrPortFrom(ip, binary.BigEndian.Uint16(value[addressBytes:]))
}

// installedService is a service whose rules are in the kernel, with the names of the sets that they use.
type installedService struct {
	*forward.Service // nil if a previous process has written the rules
	sets             []string
}

// writeService keeps the service's counters and session affinity entries.
func (t *table) writeService(s *forward.Service) {
	t.writeBackends(s)
	old := t.services[s.Key]
	onlyBackendsDiffer := s.EqualExceptPeers(old.Service)
	if onlyBackendsDiffer && s.SlotCount() == old.SlotCount() { // The rules can stay, so update only the slots.
		t.writeSlots(s, old.Slots())
		t.services[s.Key] = installedService{Service: s, sets: old.sets}
		return
	}
	// One chain stores the session affinity entries of all services. Its rules refer to this service's maps, which may be deleted below, so
	// empty that chain first. It is refilled after the last service has been written.
	t.clearAffinityChain()
	for _, objectKind := range serviceCounters() {
		t.conn.AddObj(&nftables.CounterObj{Table: t.nftTable, Name: serviceObjectName(s.Key, objectKind)})
	}
	sets := append(t.writeServiceScreen(s), t.writePick(s)...)
	for _, oldSet := range old.sets {
		if !slices.Contains(sets, oldSet) {
			t.conn.DelSet(t.set(oldSet))
		}
	}
	t.registerService(s.Key)
	// registerService has also added the service to kernelSet. That is wrong if a local process serves it, so take it out again.
	if s.Local {
		key, suffix := serviceSetKey(s.Key)
		t.deleteElements(kernelSet+suffix, nftables.SetElement{Key: key})
	}
	t.services[s.Key] = installedService{Service: s, sets: sets}
}

// Adding an existing element is harmless, but deleting a missing one fails, so callers also use registerService before they delete the
// elements.
func (t *table) registerService(k forward.Key) {
	key, suffix := serviceSetKey(k)
	t.addElements(serviceSet+suffix, nftables.SetElement{Key: key})
	t.addElements(kernelSet+suffix, nftables.SetElement{Key: key})
	t.addElements(screenMap+suffix, nftables.SetElement{
		Key: key, VerdictData: &expr.Verdict{Kind: expr.VerdictGoto, Chain: serviceObjectName(k, "screen")},
	})
	t.addElements(pickMap+suffix, nftables.SetElement{
		Key: key, VerdictData: &expr.Verdict{Kind: expr.VerdictGoto, Chain: serviceObjectName(k, "pick")},
	})
}

// deleteService removes each reference before the object that it refers to.
func (t *table) deleteService(k forward.Key) {
	t.clearAffinityChain()
	t.registerService(k)
	key, suffix := serviceSetKey(k)
	for _, set := range []string{serviceSet, kernelSet, screenMap, pickMap} {
		t.deleteElements(set+suffix, nftables.SetElement{Key: key})
	}
	for _, objectKind := range []string{"screen", "pick"} {
		t.conn.DelChain(&nftables.Chain{Table: t.nftTable, Name: serviceObjectName(k, objectKind)})
	}
	t.eraseDirect(k)
	for _, set := range t.services[k].sets {
		t.conn.DelSet(t.set(set))
	}
	for _, objectKind := range serviceCounters() {
		t.conn.DeleteObject(&nftables.CounterObj{Table: t.nftTable, Name: serviceObjectName(k, objectKind)})
	}
	t.transactionWeight += 10 * ruleWeight
	delete(t.services, k)
}

// writeServiceScreen returns the names of the sets that the chain uses.
func (t *table) writeServiceScreen(s *forward.Service) (sets []string) {
	addRule := t.resetChain(&nftables.Chain{Name: serviceObjectName(s.Key, "screen")})
	addRule(isReply(), nft.Count(serviceObjectName(s.Key, "out")), nft.Accept())
	if s.Restricted {
		set := serviceObjectName(s.Key, "sources")
		t.addSet(&nftables.Set{Name: set, KeyType: t.AddressType, Interval: true})
		t.conn.FlushSet(t.set(set))
		t.addElements(set, intervalElements(s.Sources)...)
		addRule(first.NotInSet(first.Address(t.Family, source), set), nft.Count(serviceObjectName(s.Key, "denied")), nft.Drop())
		sets = append(sets, set)
	}
	sets = append(sets, t.writeDirect(s, addRule)...)
	if !s.Local {
		// Invalid and untracked packets are not translated, and would reach the host itself, so drop them. The exception is a TCP packet
		// that is marked as UnknownFlow. It may belong to a connection of another gateway host, and vip/drain passes it on.
		untranslated := ctState(expr.CtStateBitINVALID | expr.CtStateBitUNTRACKED)
		addRule(untranslated, first.Protocol(unix.IPPROTO_TCP), hasDrainMark(drain.UnknownFlow), nft.Accept())
		addRule(untranslated, nft.Drop())
	}
	addRule(nft.Count(serviceObjectName(s.Key, "in")), nft.Accept())
	return sets
}

// intervalElements encodes networks for an nftables interval set. Each interval has its first address, and the address after its end.
func intervalElements(networks []netip.Prefix) []nftables.SetElement {
	var list []nftables.SetElement
	for _, p := range networks {
		list = append(list, nftables.SetElement{Key: p.Addr().AsSlice()})
		if after := lastAddress(p).Next(); after.IsValid() {
			list = append(list, nftables.SetElement{Key: after.AsSlice(), IntervalEnd: true})
		}
	}
	return list
}

func lastAddress(p netip.Prefix) netip.Addr {
	b := p.Addr().AsSlice()
	for bit := p.Bits(); bit < 8*len(b); bit++ {
		b[bit/8] |= 0x80 >> (bit % 8) // bits are counted from the most significant one
	}
	a, _ := netip.AddrFromSlice(b)
	return a
}

// writePick returns the names of the sets that the chain uses.
func (t *table) writePick(s *forward.Service) []string {
	addRule := t.resetChain(&nftables.Chain{Name: serviceObjectName(s.Key, "pick")})
	if s.Local { // a local process serves the port, so there is nothing to translate
		addRule(t.recordPort(portsBeforeFirewall))
		addRule(nft.Count(serviceObjectName(s.Key, "connections")), nft.Accept())
		return nil
	}
	slotMap := t.createSlotMap(s)
	sets := []string{slotMap}

	addRule(nft.Count(serviceObjectName(s.Key, "connections")), markFlow(conntrack.Mark))
	// A second bit, conntrack.Active, selects the source address that the backend sees. With the bit, that may be the virtual IP address.
	// Without it, source NAT uses the host's own address, which is what a service with Masquerade asks for.
	if !s.Masquerade {
		addRule(t.destinationIn(allVIPsSet), markFlow(conntrack.Active))
	}
	if s.AffinityTimeout > 0 {
		sets = append(sets, t.pickByAffinity(s, addRule)...)
	}

	clientAddressAndPort := t.sender()
	hashIntoPriority := t.slotHash(s, clientAddressAndPort, s.SlotCount())
	loadSlot := slices.Concat(hashIntoPriority, first.Meta(expr.MetaKeyPRIORITY))
	// The lookup leaves the backend's address in regFirst, and its port in the register after the address.
	loadBackend := lookupInMap(loadSlot, slotMap, regFirst)
	transport := first.Protocol(protocolOf(s.Key))
	addRule(transport, loadBackend, t.dnatFromRegisters(regFirst, t.regAfterAddress()))

	// The last rule is reached only if the slot has no backend.
	refuse := reset()
	if s.Transport == model.UDP {
		refuse = part{&expr.Reject{Type: unix.NFT_REJECT_ICMP_UNREACH, Code: t.portUnreachableCode}}
	}
	addRule(transport, nft.Count(serviceObjectName(s.Key, "refused")), refuse)
	return sets
}

func (t *table) createSlotMap(s *forward.Service) string {
	name := slotMapName(s)
	backendType := nftables.MustConcatSetType(t.AddressType, nftables.TypeInetService)
	t.addSet(&nftables.Set{
		Name: name, KeyType: nftables.TypeClassID, KeyByteOrder: binaryutil.NativeEndian, IsMap: true, DataType: backendType,
		Size: 2 * uint32(s.SlotCount()), // room for the old and the new element of every slot, which one transaction deletes and adds
	})
	t.conn.FlushSet(t.set(name))
	t.writeSlots(s, nil)
	return name
}

func (t *table) pickByAffinity(s *forward.Service, addRule func(...part)) []string {
	names := affinityMaps(s)
	addressMap, portMap := names[0], names[1]
	createMap := func(name string, valueType nftables.SetDatatype) {
		t.addSet(&nftables.Set{
			Name: name, KeyType: t.AddressType, IsMap: true, DataType: valueType, Dynamic: true, HasTimeout: true, Size: maxClients,
		})
	}
	createMap(addressMap, t.AddressType)
	createMap(portMap, nftables.TypeInetService)

	// Load the port first, because each lookup overwrites regFirst with the client IP.
	loadClientIP := first.Address(t.Family, source)
	loadBackendPort := lookupInMap(loadClientIP, portMap, regSpare)
	loadBackendIP := lookupInMap(loadClientIP, addressMap, regFirst)
	addRule(first.Protocol(protocolOf(s.Key)), loadBackendPort, loadBackendIP, t.dnatFromRegisters(regFirst, regSpare))
	return []string{addressMap, portMap}
}

func (t *table) dnatFromRegisters(addressRegister, portRegister uint32) part {
	return part{&expr.NAT{Type: expr.NATTypeDestNAT, Family: uint32(t.TableFamily), RegAddrMin: addressRegister, RegProtoMin: portRegister}}
}

// oldBackends has the previous backend of each slot, and is nil if the map is empty. A slot without a backend has no element in the map, so
// its connections are rejected.
func (t *table) writeSlots(s *forward.Service, oldBackends []netip.AddrPort) {
	var deleted, added []nftables.SetElement
	newBackends := s.Slots()
	for i := range s.SlotCount() {
		if oldBackends != nil && newBackends != nil && oldBackends[i] == newBackends[i] {
			continue
		}
		slotKey := nft.NativeEndian(firstSlot + uint32(i))
		if oldBackends != nil && oldBackends[i].IsValid() {
			deleted = append(deleted, nftables.SetElement{Key: slotKey})
		}
		if newBackends != nil && newBackends[i].IsValid() {
			added = append(added, nftables.SetElement{Key: slotKey, Val: slotMapValue(newBackends[i])})
		}
	}
	t.deleteElements(slotMapName(s), deleted...)
	t.addElements(slotMapName(s), added...)
}
