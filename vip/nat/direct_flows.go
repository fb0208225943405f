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
)

// With direct server return (DSR), this host forwards a client's packets to a Kubernetes node, and the node responds to the client
// directly. Normally the hash of a flow selects the node. A "pin" overrides that choice, so that an existing flow stays on its node
// when the list of nodes changes.
//
// The methods of table add changes to a pending nftables transaction, and record the first error in t.err.

// Each service port with DSR has these nftables maps, which say to which Kubernetes node a flow goes. The maps represent a node by a
// number. That number is called the node's mark, because the rules store it in the packet mark. The maps survive rule changes and restarts.
const (
	flowsMap = "flows" // flow hash to mark; filled by the rules as packets pass
	pinsMap  = "pins"  // flow hash to mark; overrides that vip/dsr shares between the hosts
	nodesMap = "nodes" // mark to node address; never shrinks, because removed nodes may still have connections
)

// directState mirrors what the kernel has in a port's nodesMap (marks) and pinsMap (pins).
type directState struct {
	marks map[netip.Addr]uint32
	pins  *dsr.Pins
}

// SetPins sets the pins that the next Apply writes.
func (r *Rules) SetPins(pins map[forward.Key]*dsr.Pins) {
	for _, t := range r.tables {
		t.pins = pins
	}
}

// writePins updates the service's pinsMap, and assigns a mark to each node. It must run before the service's rules are written.
func (t *table) writePins(s *forward.Service) {
	if s.Direct == nil { // the service does not use DSR
		return
	}
	wantedPins := t.pins[s.Key] // from SetPins
	name := serviceObjectName(s.Key, pinsMap)
	state := t.dsrStateByPort[s.Key] // what the kernel has
	if state == nil {
		state = t.initDirectState(s.Key)
	}
	for _, n := range s.Direct.Nodes {
		t.ensureMark(s.Key, n.Address.Addr())
	}
	// The same pointer means that the pins are unchanged. Otherwise write only the difference.
	if wantedPins == state.pins {
		return
	}
	old := cmp.Or(state.pins, &dsr.Pins{}).Nodes
	next := cmp.Or(wantedPins, &dsr.Pins{}).Nodes
	var deleted, added []nftables.SetElement
	for hash, node := range old {
		if next[hash] != node {
			deleted = append(deleted, nftables.SetElement{Key: nativeEndian(hash)})
		}
	}
	for hash, node := range next {
		if old[hash] != node {
			added = append(added, nftables.SetElement{Key: nativeEndian(hash), Val: nativeEndian(t.ensureMark(s.Key, node))})
		}
	}
	t.deleteElements(name, deleted...)
	// Many pins need several transactions, so commit whenever one is full. The exception is a port that is new to DSR, because its maps must
	// be committed in the same transaction as its chains.
	written := t.services[s.Key] // the version of the service that is in the kernel
	mayCommitEarly := written.Service != nil && written.Direct != nil
	for batch := range slices.Chunk(added, maxWeight) { // maxWeight is the size limit of one transaction
		t.addElements(name, batch...)
		if mayCommitEarly {
			t.err = cmp.Or(t.err, t.commitIfFull())
		}
	}
	state.pins = wantedPins
}

// initDirectState creates a port's nodesMap and an empty pinsMap. It adopts the marks that are already in the kernel.
func (t *table) initDirectState(k forward.Key) *directState {
	state := &directState{marks: map[netip.Addr]uint32{}}
	nodes, err := t.readNodes(k)
	for mark, node := range nodes {
		state.marks[node] = mark
	}
	t.dsrStateByPort[k] = state
	t.err = cmp.Or(t.err, err) // the next commit reports the first error
	t.addSet(&nftables.Set{
		Name: serviceObjectName(k, nodesMap), KeyType: nftables.TypeMark, KeyByteOrder: binaryutil.NativeEndian,
		IsMap: true, DataType: t.addressType,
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
// Each mark is a palindrome of 4 bytes: node 1 gets 0x01000001, and node 2 gets 0x02000002. The reason is that the nftables library cannot
// declare the byte order of a map's values. If an administrator saves the rule set with nft and loads it again, the bytes of each value are
// reversed, which leaves a palindrome unchanged.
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
	t.addElements(serviceObjectName(k, nodesMap), nftables.SetElement{Key: nativeEndian(marks[node]), Val: node.AsSlice()})
	return marks[node]
}

// elementValue returns the raw bytes of a map element's value. At selects a nested netlink attribute.
func elementValue(element nfnetlink.Attributes) nfnetlink.Attributes {
	return element.At(unix.NFTA_SET_ELEM_DATA).At(unix.NFTA_DATA_VALUE)
}

// readNodes reads a port's nodesMap from the kernel.
func (t *table) readNodes(k forward.Key) (map[uint32]netip.Addr, error) {
	nodes := map[uint32]netip.Addr{}
	err := t.listElements(serviceObjectName(k, nodesMap), func(key, element nfnetlink.Attributes) {
		mark := binary.NativeEndian.Uint32(key)
		nodes[mark], _ = netip.AddrFromSlice(elementValue(element))
	})
	return nodes, err
}

// readFlowMap reads flowsMap or pinsMap.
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

// DirectFlows reads the flow table of a DSR port. It calls the given function regularly, so that the caller can let other goroutines run.
// It may run concurrently with the methods of Rules.
func DirectFlows(k forward.Key, yieldCPU func()) ([]dsr.Flow, error) {
	reader, err := nfnetlink.Open()
	if err != nil {
		return nil, err
	}
	defer reader.Close()
	t := table{family: familyOf(&forward.Service{Key: k}), yieldCPU: yieldCPU, reader: reader} // a table that is only read
	return t.readFlowMap(k, flowsMap)
}

// IsOpen reports whether an entry of the flow table is an established TCP connection or a UDP flow.
func IsOpen(k forward.Key, f dsr.Flow) bool {
	// With session affinity, the flow table also has an entry for each client IP. Such an entry has ClientBit in its hash, and is not a flow.
	isUDPFlow := k.Transport == model.UDP && f.Hash&dsr.ClientBit == 0
	return f.Established() || isUDPFlow
}

// DirectPorts lists the ports that have DSR rules in the kernel, each with its pins.
func (r *Rules) DirectPorts() (map[forward.Key]*dsr.Pins, error) {
	ports := map[forward.Key]*dsr.Pins{}
	var errs []error
	for _, t := range r.tables {
		// Each DSR port has a pinsMap, so find the ports by the names of the table's sets and maps.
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

// CheckDupSupport returns an error if the kernel lacks the nftables statement dup, which DSR needs, for the family of an address. It
// tests this in a temporary table.
func CheckDupSupport(address netip.Addr) error {
	f := familyOf(&forward.Service{Key: forward.Key{Address: netip.AddrPortFrom(address, 0)}})
	conn := new(nftables.Conn)
	t := conn.AddTable(&nftables.Table{Family: f.table.Family, Name: "headgate_trial"})
	// The rule is "dup to ADDRESS": it loads the address into the register regFirst, from which dup reads it.
	conn.AddRule(&nftables.Rule{
		Table: t, Chain: conn.AddChain(&nftables.Chain{Table: t, Name: "trial"}),
		Exprs: append(constant(address.AsSlice()...), &expr.Dup{RegAddr: regFirst}),
	})
	conn.DelTable(t) // All changes form one transaction, so the kernel checks the rule, but nothing remains of it.
	if err := conn.Flush(); err != nil {
		return fmt.Errorf("nftables has no statement dup: %w", err)
	}
	return nil
}
