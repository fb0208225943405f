package nat

import (
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"math"
	"math/bits"
	"net/netip"
	"slices"
	"time"

	"github.com/google/nftables"
	"github.com/google/nftables/binaryutil"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"

	"headgate/gateway/forward"
	"headgate/gateway/model"
	"headgate/vip/dsr"
	"headgate/vip/nfnetlink"
	"headgate/vip/nft"
)

// Each service port with DSR has these three nftables maps, which survive rule changes and restarts. The first two give a flow's node as a
// number, and the third turns that number into an address. The number is called the node's "mark", because it travels in the packet mark.
const (
	flowsMap = "flows" // flow hash to mark; filled by the rules as packets pass
	pinsMap  = "pins"  // flow hash to mark; overrides that vip/dsr shares between the hosts
	nodesMap = "nodes" // mark to node address; never shrinks, because removed nodes may still have connections
)

// directState is a copy of what the kernel has in the maps of one port.
type directState struct {
	marks map[netip.Addr]uint32 // the contents of nodesMap, inverted: the mark of each node
	pins  *dsr.Pins             // the contents of pinsMap
}

func (r *Rules) SetPins(pins map[forward.Key]*dsr.Pins) {
	for _, t := range r.tables {
		t.pins = pins
	}
}

// writePins must run before the service's rules are written.
func (t *table) writePins(s *forward.Service) {
	if s.Direct == nil {
		return
	}
	wantedPins := t.pins[s.Key]
	mapName := serviceObjectName(s.Key, pinsMap)
	inKernel := t.dsrStateByPort[s.Key]
	if inKernel == nil {
		inKernel = t.initDirectState(s.Key)
	}
	for _, n := range s.Direct.Nodes {
		t.ensureMark(s.Key, n.Address.Addr())
	}
	for _, node := range s.Direct.Lingering {
		t.ensureMark(s.Key, node)
	}
	// The same pointer means that the pins are unchanged. Otherwise write only the difference.
	if wantedPins == inKernel.pins {
		return
	}
	oldNodes := cmp.Or(inKernel.pins, &dsr.Pins{}).Nodes
	newNodes := cmp.Or(wantedPins, &dsr.Pins{}).Nodes
	var deleted, added []nftables.SetElement
	for hash, node := range oldNodes {
		if newNodes[hash] != node {
			deleted = append(deleted, nftables.SetElement{Key: nft.NativeEndian(hash)})
		}
	}
	for hash, node := range newNodes {
		if oldNodes[hash] != node {
			added = append(added, nftables.SetElement{Key: nft.NativeEndian(hash), Val: nft.NativeEndian(t.ensureMark(s.Key, node))})
		}
	}
	t.deleteElements(mapName, deleted...)
	// A transaction has a size limit, so many pins need several commits. But a port that is only now switching to DSR must not be committed
	// halfway: its new maps must reach the kernel together with its chains, which are written later.
	installed := t.services[s.Key]
	alreadyUsesDSR := installed.Service != nil && installed.Direct != nil
	for batch := range slices.Chunk(added, maxWeight) { // maxWeight elements fill one transaction
		t.addElements(mapName, batch...)
		if alreadyUsesDSR {
			t.err = cmp.Or(t.err, t.commitIfFull())
		}
	}
	inKernel.pins = wantedPins
}

func (t *table) initDirectState(k forward.Key) *directState {
	state := &directState{marks: map[netip.Addr]uint32{}}
	nodes, err := t.readNodes(k)
	for mark, node := range nodes {
		state.marks[node] = mark
	}
	t.dsrStateByPort[k] = state
	t.err = cmp.Or(t.err, err)
	t.addSet(&nftables.Set{
		Name: serviceObjectName(k, nodesMap), KeyType: nftables.TypeMark, KeyByteOrder: binaryutil.NativeEndian,
		IsMap: true, DataType: t.AddressType,
	})
	// The rules keep the flow hash in the packet's priority field, so the key has the type of that field (TypeClassID).
	t.addSet(&nftables.Set{
		Name: serviceObjectName(k, pinsMap), KeyType: nftables.TypeClassID, KeyByteOrder: binaryutil.NativeEndian, IsMap: true,
		DataType: nftables.TypeMark,
	})
	t.conn.FlushSet(t.set(serviceObjectName(k, pinsMap)))
	return state
}

// ensureMark returns the mark of a node, and assigns a new one if necessary. When all marks are taken it returns 0, which matches no node.
//
// Each mark reads the same in both byte orders: node 1 gets 0x01000001, and node 2 gets 0x02000002. The reason is that Go's nftables
// library cannot declare the byte order of a map's values. If an administrator saves the rule set with nft and loads it again, the bytes of
// each value get reversed. A symmetric mark survives that.
func (t *table) ensureMark(k forward.Key, node netip.Addr) uint32 {
	marks := t.dsrStateByPort[k].marks
	if marks[node] != 0 {
		return marks[node]
	}
	nodeNumber := len(marks) + 1
	if nodeNumber > math.MaxUint16 {
		return 0
	}
	mirrored := bits.ReverseBytes16(uint16(nodeNumber))
	marks[node] = uint32(mirrored)<<16 | uint32(nodeNumber)
	t.addElements(serviceObjectName(k, nodesMap), nftables.SetElement{Key: nft.NativeEndian(marks[node]), Val: node.AsSlice()})
	return marks[node]
}

func elementValue(element nfnetlink.Attributes) nfnetlink.Attributes {
	return element.At(unix.NFTA_SET_ELEM_DATA).At(unix.NFTA_DATA_VALUE)
}

func (t *table) readNodes(k forward.Key) (map[uint32]netip.Addr, error) {
	nodes := map[uint32]netip.Addr{}
	err := t.listElements(serviceObjectName(k, nodesMap), func(key, element nfnetlink.Attributes) {
		mark := binary.NativeEndian.Uint32(key)
		nodes[mark], _ = netip.AddrFromSlice(elementValue(element))
	})
	return nodes, err
}

func (t *table) readFlowMap(k forward.Key, mapName string) (list []dsr.Flow, err error) {
	nodes, err := t.readNodes(k)
	listErr := t.listElements(serviceObjectName(k, mapName), func(key, element nfnetlink.Attributes) {
		mark := binary.NativeEndian.Uint32(elementValue(element))
		if node := nodes[mark]; node.IsValid() {
			expiresIn := time.Duration(element.At(unix.NFTA_SET_ELEM_EXPIRATION).Number()) * time.Millisecond
			list = append(list, dsr.Flow{Hash: binary.NativeEndian.Uint32(key), Node: node, ExpiresIn: expiresIn})
		}
	})
	return list, errors.Join(err, listErr)
}

// DirectFlows reads the flowsMap of a DSR port. It may run concurrently with the methods of Rules.
func DirectFlows(k forward.Key) ([]dsr.Flow, error) {
	reader, err := nfnetlink.Open()
	if err != nil {
		return nil, err
	}
	defer reader.Close()
	t := table{family: familyOf(&forward.Service{Key: k}), reader: reader}
	return t.readFlowMap(k, flowsMap)
}

// IsOpen reports whether an entry of flowsMap is an established TCP connection or a UDP flow.
func IsOpen(k forward.Key, f dsr.Flow) bool {
	// With session affinity, flowsMap also remembers the node of each client IP. Such an entry is not a flow, and has ClientBit in its hash.
	isUDPFlow := k.Transport == model.UDP && f.Hash&dsr.ClientBit == 0
	return f.Established() || isUDPFlow
}

// DirectPorts lists the ports that have DSR rules in the kernel, each with its pins.
func (r *Rules) DirectPorts() (map[forward.Key]*dsr.Pins, error) {
	ports := map[forward.Key]*dsr.Pins{}
	var errs []error
	for _, t := range r.tables {
		var keys []forward.Key
		errs = append(errs, t.list(unix.NFT_MSG_GETSET, func(a nfnetlink.Attributes) {
			if key, mapName, ok := parseServiceObjectName(a.At(unix.NFTA_SET_NAME).Text()); ok && mapName == pinsMap {
				keys = append(keys, key)
			}
		}))
		for _, key := range keys {
			pins, err := t.readFlowMap(key, pinsMap)
			ports[key] = &dsr.Pins{Nodes: map[uint32]netip.Addr{}}
			errs = append(errs, err)
			for _, p := range pins {
				ports[key].Nodes[p.Hash] = p.Node
			}
		}
	}
	return ports, errors.Join(errs...)
}

// CheckDupSupport returns an error if the kernel lacks the nftables statement "dup", which DSR needs to send a packet to a node. It tries
// the statement in a temporary table. The address only selects IPv4 or IPv6.
func CheckDupSupport(address netip.Addr) error {
	f := familyOf(&forward.Service{Key: forward.Key{Address: netip.AddrPortFrom(address, 0)}})
	conn := new(nftables.Conn)
	t := conn.AddTable(&nftables.Table{Family: f.TableFamily, Name: "headgate_trial"})
	conn.AddRule(&nftables.Rule{
		Table: t, Chain: conn.AddChain(&nftables.Chain{Table: t, Name: "trial"}),
		Exprs: append(constant(address.AsSlice()...), &expr.Dup{RegAddr: regFirst}),
	})
	conn.DelTable(t) // All changes form one transaction, so the kernel checks the rule, but nothing remains of it.
	if err := conn.Flush(); err != nil {
		return fmt.Errorf("the kernel does not support the nftables statement dup: %w", err)
	}
	return nil
}
