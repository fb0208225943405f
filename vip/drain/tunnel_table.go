package drain

import (
	"bytes"
	"crypto/rand"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strconv"
	"time"

	"github.com/google/nftables"
	"github.com/google/nftables/userdata"
	"golang.org/x/sys/unix"
)

// ringTable is the name of the tunnel's table in both families.
const ringTable = "headgate_ring"

// The sets of the table. The last two are filled by packets, and keyed by flow. So is openedName, with the TCP connections that began
// here since the last rehash.
const (
	membersSet   = "members"
	routedSet    = "routed"
	spreadSet    = "spread"
	unsettledSet = "unsettled" // the protocols for which a rehash is recent
	strangersSet = "strangers" // flows that were found at another host lately
	deliveredSet = "delivered" // UDP flows of this host's processes, where connection tracking does not know them
)

// foundSet names the set of the flows that were found so many steps ahead. nft 1.0.6 cannot load a rule that fills one map instead.
func foundSet(steps int) string { return "found" + strconv.Itoa(steps) }

// The counters of the table.
const (
	searchedCounter  = "searched"  // sent round the ring
	forwardedCounter = "forwarded" // sent straight to one host
	unclaimedCounter = "unclaimed" // back from a whole round
	limitedCounter   = "limited"   // dropped, because there were too many searches
	refusedCounter   = "refused"   // sent to the tunnel's port by something else than a member
)

// PacketResults are the keys of [TunnelStatus.Packets].
func PacketResults() []string {
	return []string{searchedCounter, forwardedCounter, unclaimedCounter, limitedCounter, refusedCounter}
}

const (
	// foundLasts is how long a host is taken for that of a flow. Then it is searched again.
	foundLasts = time.Minute
	// udpLasts is how long a UDP flow may pause. It is the longest default of connection tracking.
	udpLasts = 3 * time.Minute
	// timeWaitLasts is how long the kernel remembers a closed connection, and a little more.
	timeWaitLasts = 70 * time.Second
	// stampChain has one rule, whose comment differs with each write.
	stampChain = "stamp"
)

// ringTables are the tables of both families.
type ringTables struct {
	socket
	stamp []byte
}

func (fam family) ringTable() *nftables.Table {
	return &nftables.Table{Family: fam.table, Name: ringTable}
}

// among returns the addresses of the family as elements of a set.
func (fam family) among(all []netip.Addr) (some []nftables.SetElement) {
	for _, a := range all {
		if a.Is4() == fam.isIPv4() {
			some = append(some, nftables.SetElement{Key: a.AsSlice()})
		}
	}
	return some
}

func (fam family) ringSets(hosts int) []*nftables.Set {
	flow := nftables.MustConcatSetType(fam.key, fam.key, nftables.TypeInetProto, nftables.TypeInetService, nftables.TypeInetService)
	sets := []*nftables.Set{
		{Name: membersSet, KeyType: fam.key}, {Name: routedSet, KeyType: fam.key}, {Name: spreadSet, KeyType: fam.key},
		{Name: unsettledSet, KeyType: nftables.TypeInetProto, HasTimeout: true},
	}
	filled := []string{strangersSet, openedName, deliveredSet}
	for steps := 1; steps < hosts; steps++ {
		filled = append(filled, foundSet(steps))
	}
	for _, name := range filled {
		sets = append(sets, &nftables.Set{Name: name, KeyType: flow, Dynamic: true, HasTimeout: true, Size: openedMost})
	}
	for _, s := range sets {
		s.Table, s.ID = fam.ringTable(), 1 // rules find sets by name; without an ID the library counts in a global variable
	}
	return sets
}

// change carries out one transaction on both tables.
func (r *ringTables) change(build func(*nftables.Conn, family) error) error {
	conn, err := r.open()
	for _, fam := range families() {
		if err == nil {
			err = build(conn, fam)
		}
	}
	if err == nil {
		err = conn.Flush()
	}
	if err != nil {
		r.close() // it may hold the rest of the transaction, or answers to it
		return fmt.Errorf("change the nftables tables %s (kernel modules nft_socket, nft_dup_ipv4, nft_dup_ipv6): %w", ringTable, err)
	}
	return nil
}

// write replaces rules and addresses. Counters and what packets have filled in stay. old is nil if it is unknown.
func (r *ringTables) write(l, old *layout) error {
	r.stamp = userdata.AppendString(nil, userdata.TypeComment, rand.Text())
	build := func(conn *nftables.Conn, fam family) error {
		table := conn.AddTable(fam.ringTable())
		var faults []error
		for _, s := range fam.ringSets(len(l.ring)) {
			faults = append(faults, conn.AddSet(s, nil))
		}
		for _, name := range PacketResults() {
			conn.AddObj(&nftables.CounterObj{Table: table, Name: name})
		}
		var members []netip.Addr
		for _, a := range l.members {
			members = append(members, a)
		}
		for name, addresses := range map[string][]netip.Addr{membersSet: members, routedSet: l.routed, spreadSet: l.spread} {
			set := &nftables.Set{Table: table, Name: name}
			conn.FlushSet(set)
			faults = append(faults, put(conn.SetAddElements, set, fam.among(addresses)))
		}
		for steps := 1; steps < len(l.ring) && (old == nil || !slices.Equal(old.ring, l.ring)); steps++ {
			conn.FlushSet(&nftables.Set{Table: table, Name: foundSet(steps)})
		}
		conn.FlushTable(table)
		conn.AddRule(&nftables.Rule{
			Table: table, Chain: conn.AddChain(&nftables.Chain{Table: table, Name: stampChain}), Exprs: accept(), UserData: r.stamp,
		})
		ringRules{family: fam, layout: l, conn: conn}.write()
		return errors.Join(faults...)
	}
	err := r.change(build)
	if err != nil && old == nil && removeRingTables() == nil { // they may be those of another release
		return r.change(build)
	}
	return err
}

// unsettle begins the time after a rehash.
func (r *ringTables) unsettle() error {
	return r.change(func(conn *nftables.Conn, fam family) error {
		unsettled := &nftables.Set{Table: fam.ringTable(), Name: unsettledSet, HasTimeout: true}
		conn.FlushSet(&nftables.Set{Table: fam.ringTable(), Name: openedName})
		conn.FlushSet(unsettled)
		return conn.SetAddElements(unsettled, []nftables.SetElement{
			{Key: []byte{unix.IPPROTO_TCP}, Timeout: timeWaitLasts}, {Key: []byte{unix.IPPROTO_UDP}, Timeout: udpLasts},
		})
	})
}

// intact reports that nobody has deleted or flushed the tables, or loaded older ones.
func (r *ringTables) intact() bool {
	conn, err := r.open()
	return err == nil && !slices.ContainsFunc(families(), func(fam family) bool {
		rules, err := conn.GetRules(fam.ringTable(), &nftables.Chain{Name: stampChain})
		return err != nil || len(rules) != 1 || !bytes.Equal(rules[0].UserData, r.stamp)
	})
}

// counters adds up the packets of both families. Those that cannot be read are left out.
func (r *ringTables) counters() map[string]uint64 {
	packets := map[string]uint64{}
	conn, err := r.open()
	if err != nil {
		return packets
	}
	for _, fam := range families() {
		objects, _ := conn.GetObjects(fam.ringTable())
		for _, o := range objects {
			if c, ok := o.(*nftables.CounterObj); ok {
				packets[c.Name] += c.Packets
			}
		}
	}
	return packets
}

func removeRingTables() error {
	conn := new(nftables.Conn)
	for _, fam := range families() {
		if table, err := conn.ListTableOfFamily(ringTable, fam.table); err == nil && table != nil {
			conn.DelTable(fam.ringTable())
		}
	}
	if err := conn.Flush(); err != nil {
		return fmt.Errorf("delete the nftables tables %s: %w", ringTable, err)
	}
	return nil
}
