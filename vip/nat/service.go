package nat

import (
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
)

const (
	// seed must be the same on all hosts and in all releases.
	seed = 0x68676c34
	// firstSlot is a class of traffic control that nobody is likely to have.
	firstSlot = 0x68670000
	// maxClients bounds the clients whose affinity a service remembers. Further ones follow the hash of their address.
	maxClients = 1 << 16
)

// name is that of a chain, set or counter of a service: "tcp/192.0.2.10/5432/pick". nft allows no colons in it.
func name(k forward.Key, what string) string {
	return fmt.Sprintf("%s/%s/%d/%s", k.Transport, strings.ReplaceAll(k.Address.Addr().String(), ":", "_"), k.Address.Port(), what)
}

func parseName(text string) (k forward.Key, what string, ok bool) {
	words := strings.Split(text, "/")
	if len(words) != 4 {
		return k, "", false
	}
	ip, ipErr := netip.ParseAddr(strings.ReplaceAll(words[1], "_", ":"))
	number, err := strconv.ParseUint(words[2], 10, 16)
	return forward.Key{Address: netip.AddrPortFrom(ip, uint16(number)), Transport: model.Transport(words[0])}, words[3], ipErr == nil && err == nil
}

func slotsName(s *forward.Service) string { return name(s.Key, "slots"+strconv.Itoa(s.SlotCount())) }

func counters() []string { return []string{"connections", "in", "out", "denied", "refused"} }

func protocolOf(k forward.Key) byte {
	if k.Transport == model.UDP {
		return unix.IPPROTO_UDP
	}
	return unix.IPPROTO_TCP
}

// element returns the key of a service in the table's sets, and the suffix of their names. Each field fills whole registers.
func element(k forward.Key) (key []byte, suffix string) {
	key = slices.Concat([]byte{protocolOf(k), 0, 0, 0}, bigEndian(k.Address.Port()), []byte{0, 0})
	if k.Address.Addr().IsUnspecified() {
		return key, anyAddress
	}
	return append(k.Address.Addr().AsSlice(), key...), ""
}

func peerBytes(p netip.AddrPort) []byte {
	return slices.Concat(p.Addr().AsSlice(), bigEndian(p.Port()), []byte{0, 0})
}

// installed is a service in the kernel.
type installed struct {
	*forward.Service // nil if a previous run wrote it
	sets             []string
}

// write brings a service into the kernel, over what is there. Counters and remembered clients stay.
func (t *table) write(s *forward.Service) {
	old := t.services[s.Key]
	if s.EqualButPeers(old.Service) && s.SlotCount() == old.SlotCount() {
		t.writeSlots(s, old.Slots())
		t.services[s.Key] = installed{s, old.sets}
		return
	}
	t.beginRemember()
	for _, what := range counters() {
		t.conn.AddObj(&nftables.CounterObj{Table: t.table, Name: name(s.Key, what)})
	}
	sets := append(t.writeServiceScreen(s), t.writePick(s)...)
	for _, unused := range old.sets {
		if !slices.Contains(sets, unused) {
			t.conn.DelSet(t.set(unused))
		}
	}
	t.link(s.Key)
	if key, suffix := element(s.Key); s.Local {
		t.delete(kernelSet+suffix, nftables.SetElement{Key: key})
	}
	t.services[s.Key] = installed{s, sets}
}

// link adds a service to the table's sets. Adding an element twice is no error, but deleting a missing one is.
func (t *table) link(k forward.Key) {
	key, suffix := element(k)
	t.add(serviceSet+suffix, nftables.SetElement{Key: key})
	t.add(kernelSet+suffix, nftables.SetElement{Key: key})
	t.add(screenMap+suffix, nftables.SetElement{Key: key, VerdictData: &expr.Verdict{Kind: expr.VerdictGoto, Chain: name(k, "screen")}})
	t.add(pickMap+suffix, nftables.SetElement{Key: key, VerdictData: &expr.Verdict{Kind: expr.VerdictGoto, Chain: name(k, "pick")}})
}

func (t *table) erase(k forward.Key) {
	t.beginRemember()
	t.link(k)
	key, suffix := element(k)
	for _, set := range []string{serviceSet, kernelSet, screenMap, pickMap} {
		t.delete(set+suffix, nftables.SetElement{Key: key})
	}
	for _, what := range []string{"screen", "pick"} {
		t.conn.DelChain(&nftables.Chain{Table: t.table, Name: name(k, what)})
	}
	t.eraseDirect(k)
	for _, set := range t.services[k].sets {
		t.conn.DelSet(t.set(set))
	}
	for _, what := range counters() {
		t.conn.DeleteObject(&nftables.CounterObj{Table: t.table, Name: name(k, what)})
	}
	t.weight += 10 * ruleWeight
	delete(t.services, k)
}

// writeServiceScreen writes the chain that sees each packet, and returns the sets that it uses.
func (t *table) writeServiceScreen(s *forward.Service) (sets []string) {
	rule := t.chain(&nftables.Chain{Name: name(s.Key, "screen")})
	rule(reply(), count(name(s.Key, "out")), accept())
	if s.Restricted {
		set := name(s.Key, "sources")
		t.addSet(&nftables.Set{Name: set, KeyType: t.address, Interval: true})
		t.conn.FlushSet(t.set(set))
		t.add(set, intervals(s.Sources)...)
		rule(notIn(t.ip(source, first), set), count(name(s.Key, "denied")), drop())
		sets = append(sets, set)
	}
	sets = append(sets, t.writeDirect(s, rule)...)
	if !s.Local { // such packets are not translated, and would reach the host itself
		untranslated := state(expr.CtStateBitINVALID | expr.CtStateBitUNTRACKED)
		rule(untranslated, protocol(unix.IPPROTO_TCP), sorted(drain.Stranger), accept()) // vip/drain sends it to other hosts
		rule(untranslated, drop())
	}
	rule(count(name(s.Key, "in")), accept())
	return sets
}

// intervals gives each network its first address, and the one after its last.
func intervals(networks []netip.Prefix) []nftables.SetElement {
	var list []nftables.SetElement
	for _, p := range networks {
		list = append(list, nftables.SetElement{Key: p.Addr().AsSlice()})
		if after := last(p).Next(); after.IsValid() {
			list = append(list, nftables.SetElement{Key: after.AsSlice(), IntervalEnd: true})
		}
	}
	return list
}

func last(p netip.Prefix) netip.Addr {
	b := p.Addr().AsSlice()
	for bit := p.Bits(); bit < 8*len(b); bit++ {
		b[bit/8] |= 0x80 >> (bit % 8)
	}
	a, _ := netip.AddrFromSlice(b)
	return a
}

// writePick writes the chain that sees the first packet of each flow, and returns the sets that it uses.
func (t *table) writePick(s *forward.Service) []string {
	rule := t.chain(&nftables.Chain{Name: name(s.Key, "pick")})
	if s.Local {
		rule(t.notePort(offeredPorts))
		rule(count(name(s.Key, "connections")), accept())
		return nil
	}
	slots := slotsName(s)
	peer := nftables.MustConcatSetType(t.address, nftables.TypeInetService)
	sets := []string{slots}
	t.addSet(&nftables.Set{Name: slots, KeyType: nftables.TypeClassID, KeyByteOrder: binaryutil.NativeEndian, IsMap: true, DataType: peer, Size: 2 * uint32(s.SlotCount())})
	t.conn.FlushSet(t.set(slots))
	t.writeSlots(s, nil)

	client := t.ip(source, first)
	hash := append(t.slotHash(s, t.sender(), s.SlotCount()), meta(expr.MetaKeyPRIORITY, first)...)
	transport := protocol(protocolOf(s.Key))
	dnat := part{&expr.NAT{Type: expr.NATTypeDestNAT, Family: uint32(t.table.Family), RegAddrMin: first, RegProtoMin: t.second()}}
	rule(count(name(s.Key, "connections")), markFlow(conntrack.Mark))
	if !s.Masquerade { // writeSource masquerades the flows that lack this mark
		rule(in(t.ip(destination, first), sharedSet), markFlow(conntrack.Active))
	}
	if s.Affinity > 0 {
		clients := affinityMaps(s)
		for i, value := range []nftables.SetDatatype{t.address, nftables.TypeInetService} {
			t.addSet(&nftables.Set{Name: clients[i], KeyType: t.address, IsMap: true, DataType: value, Dynamic: true, HasTimeout: true, Size: maxClients})
		}
		sets = append(sets, clients[:]...)
		rule(transport, mapped(client, clients[1], spare), mapped(client, clients[0], first),
			part{&expr.NAT{Type: expr.NATTypeDestNAT, Family: uint32(t.table.Family), RegAddrMin: first, RegProtoMin: spare}})
	}
	rule(transport, mapped(hash, slots, first), dnat)
	refuse := reset()
	if s.Transport == model.UDP {
		refuse = part{&expr.Reject{Type: unix.NFT_REJECT_ICMP_UNREACH, Code: t.unreachable}}
	}
	rule(transport, count(name(s.Key, "refused")), refuse)
	return sets
}

// writeSlots changes the slots whose peer is not the old one. A slot that refuses has no element.
func (t *table) writeSlots(s *forward.Service, old []netip.AddrPort) {
	var deleted, added []nftables.SetElement
	next := s.Slots()
	for i := range s.SlotCount() {
		if old != nil && next != nil && old[i] == next[i] {
			continue
		}
		if old != nil && old[i].IsValid() {
			deleted = append(deleted, nftables.SetElement{Key: native(firstSlot + uint32(i))})
		}
		if next != nil && next[i].IsValid() {
			added = append(added, nftables.SetElement{Key: native(firstSlot + uint32(i)), Val: peerBytes(next[i])})
		}
	}
	t.delete(slotsName(s), deleted...)
	t.add(slotsName(s), added...)
}
