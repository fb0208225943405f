package nat

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/google/nftables"
	"github.com/mdlayher/netlink"
	"golang.org/x/sys/unix"

	"headgate/gateway/forward"
	"headgate/vip/dsr"
	"headgate/vip/nfnetlink"
)

const (
	// chunk is how many elements go into one message, whose attributes are at most 64 KiB.
	chunk = 512
	// A transaction is committed once it weighs as much as maxWeight elements: the kernel works on it without a pause.
	maxWeight, ruleWeight = 4000, 10
	// answerLimit ends the wait for answers that never come, as after some errors.
	answerLimit = 10 * time.Second
)

// table is the nftables table of one address family.
type table struct {
	family
	rest         func()
	reader       *nfnetlink.Socket
	limitsEvents bool

	conn     *nftables.Conn // nil: what the kernel has is unknown
	socket   *netlink.Conn
	weight   int
	remember func(...part) // not nil while that chain is empty
	err      error         // of the transaction that is being built

	handle   uint64
	loading  bool // the frame is there, but not yet all services
	services map[forward.Key]installed
	members  map[string]map[string]bool // of the sets of addresses
	// kept fills keptSet. It never shrinks: connections are kept for a while after their service has gone.
	kept    map[string]bool
	guard   guard
	returns []Return
	// routed, spread and unanswered are those of the Network. ports is this host's range of source ports on spread addresses.
	routed, spread, unanswered []run
	ports                      [2]uint16
	// sourceRouted are the networks whose packets are marked.
	sourceRouted []netip.Prefix
	passage      passage

	pins   map[forward.Key]*dsr.Pins // as desired
	direct map[forward.Key]*directState
	// directChanged is set when ports have got or lost direct return, and directUnhooked while its base chains are missing.
	directChanged, directUnhooked bool
}

// open takes over what the kernel has, and begins the transaction that writes the frame.
func (t *table) open() error {
	t.services = map[forward.Key]installed{}
	t.members = map[string]map[string]bool{}
	t.direct = map[forward.Key]*directState{}
	t.directChanged = false
	t.directUnhooked = false
	err := errors.Join(
		t.list(unix.NFT_MSG_GETCHAIN, func(a nfnetlink.Attributes) {
			if key, _, ok := parseName(a.At(unix.NFTA_CHAIN_NAME).Text()); ok {
				t.services[key] = installed{}
			}
		}),
		t.list(unix.NFT_MSG_GETSET, func(a nfnetlink.Attributes) {
			set := a.At(unix.NFTA_SET_NAME).Text()
			if key, _, ok := parseName(set); ok {
				t.services[key] = installed{sets: append(t.services[key].sets, set)}
			}
		}))
	if err != nil {
		return err
	}
	if t.conn, err = nftables.New(nftables.AsLasting(), nftables.WithSockOptions(t.enlarge)); err != nil {
		return err
	}
	t.loading = true
	t.writeFrame()
	return nil
}

// enlarge makes room for a transaction and its acknowledgements.
func (t *table) enlarge(c *netlink.Conn) error {
	const size = 16 << 20
	t.socket = c
	return errors.Join(c.SetWriteBuffer(size), c.SetReadBuffer(size))
}

func (t *table) close() {
	if t.conn != nil {
		_ = t.conn.CloseLasting() // nothing is buffered
	}
	t.conn = nil
	t.weight = 0
	t.err = nil
	t.remember = nil
}

// tableAttribute names the table in all kinds of messages, and tableHandle is NFTA_TABLE_HANDLE.
const tableAttribute, tableHandle = 1, 4

func (t *table) request(kind, flags uint16, more ...byte) nfnetlink.Message {
	return nfnetlink.Message{
		Type: unix.NFNL_SUBSYS_NFTABLES<<8 | kind, Flags: flags, Family: uint8(t.table.Family), Attributes: append(nfnetlink.Text(tableAttribute, TableName), more...),
	}
}

// list hands out the table's objects of one kind. A missing table has none.
func (t *table) list(kind uint16, each func(nfnetlink.Attributes), filter ...byte) error {
	err := t.reader.Do(t.request(kind, unix.NLM_F_DUMP, filter...), func(m nfnetlink.Message) {
		t.rest()
		if m.Attributes.At(tableAttribute).Text() == TableName {
			each(m.Attributes)
		}
	})
	if errors.Is(err, unix.ENOENT) {
		return nil
	}
	return err
}

// elements hands out those of a set, each with its key.
func (t *table) elements(set string, each func(key, element nfnetlink.Attributes)) error {
	return t.list(unix.NFT_MSG_GETSETELEM, func(a nfnetlink.Attributes) {
		for _, e := range a.At(unix.NFTA_SET_ELEM_LIST_ELEMENTS).All {
			each(e.At(unix.NFTA_SET_ELEM_KEY).At(unix.NFTA_DATA_VALUE), e)
		}
	}, nfnetlink.Text(unix.NFTA_SET_ELEM_LIST_SET, set)...)
}

// identity differs for each table that ever had our name; 0 means that there is none.
func (t *table) identity() (handle uint64) {
	_ = t.reader.Do(t.request(unix.NFT_MSG_GETTABLE, 0), func(m nfnetlink.Message) { handle = m.Attributes.At(tableHandle).Number() })
	return handle
}

// intact reports that nobody has deleted, replaced or flushed the table.
func (t *table) intact() bool {
	rules := 0
	err := t.list(unix.NFT_MSG_GETRULE, func(nfnetlink.Attributes) { rules++ }, nfnetlink.Text(unix.NFTA_RULE_CHAIN, forwardChain)...)
	return err == nil && rules > 0 && t.identity() == t.handle
}

func (t *table) set(name string) *nftables.Set { return &nftables.Set{Table: t.table, Name: name} }

func (t *table) addSet(s *nftables.Set) {
	s.Table, s.ID = t.table, 1 // rules find sets by name; without an ID the library counts in a global variable
	t.err = cmp.Or(t.err, t.conn.AddSet(s, nil))
}

func (t *table) add(set string, elements ...nftables.SetElement) {
	t.change(t.conn.SetAddElements, set, elements)
}

func (t *table) delete(set string, elements ...nftables.SetElement) {
	t.change(t.conn.SetDeleteElements, set, elements)
}

func (t *table) change(how func(*nftables.Set, []nftables.SetElement) error, set string, elements []nftables.SetElement) {
	t.weight += len(elements)
	for some := range slices.Chunk(elements, chunk) {
		t.rest()
		t.err = cmp.Or(t.err, how(t.set(set), some))
	}
}

// fill makes a set hold exactly these keys.
func (t *table) fill(set string, keys map[string]bool) {
	if old := t.members[set]; old != nil && maps.Equal(old, keys) {
		return
	}
	var elements []nftables.SetElement
	for key := range keys {
		elements = append(elements, nftables.SetElement{Key: []byte(key)})
	}
	t.conn.FlushSet(t.set(set))
	t.add(set, elements...)
	t.members[set] = maps.Clone(keys)
}

func (t *table) commit() error {
	defer t.rest()
	t.weight = 0
	if t.err != nil {
		return t.err
	}
	if err := errors.Join(t.socket.SetDeadline(time.Now().Add(answerLimit)), t.conn.Flush()); err != nil {
		cause, _, _ := strings.Cut(err.Error(), "\n") // the others follow from it
		return errors.New(cause)
	}
	return t.socket.SetDeadline(time.Time{})
}

func (t *table) commitIfFull() error {
	if t.weight < maxWeight {
		return nil
	}
	return t.commit()
}

// update makes the table serve these services. Each service changes in one transaction.
func (t *table) update(services map[forward.Key]*forward.Service) error {
	var bound []*forward.Service
	for key, s := range services {
		old, known := t.services[key]
		if !t.has(key.Address.Addr()) {
			continue
		}
		if t.writePins(s); s.Equal(old.Service) {
			continue
		}
		if t.write(s); known && Sticky(s) {
			bound = append(bound, s)
		}
		if err := t.commitIfFull(); err != nil {
			return err
		}
	}
	for key := range t.services {
		if services[key] == nil {
			t.erase(key)
		}
		if err := t.commitIfFull(); err != nil {
			return err
		}
	}
	t.endRemember()
	t.writeDirectHooks()
	if t.loading {
		t.loading = false
		t.writeClosed()
	}
	err := t.commit()
	for ; err == nil && len(bound) > 0; bound = bound[1:] {
		_ = t.unbind(bound[0]) // a packet in flight may bind its client again, so the second round counts
		err = t.unbind(bound[0])
	}
	return err
}

func (t *table) remove() error {
	t.close()
	if t.identity() == 0 {
		return nil
	}
	conn := new(nftables.Conn)
	conn.DelTable(t.table)
	if err := conn.Flush(); err != nil {
		return fmt.Errorf("delete the table: %w", err)
	}
	return nil
}
