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

	"headgate/vip/nft"
)

// ringTable names the nftables table, one for each IP family, that passes misdirected packets around the ring of gateway hosts.
const ringTable = "headgate_ring"

// headgate fills these sets of the table.
const (
	membersSet = "members"
	routedSet  = "routed"
	spreadSet  = "spread"
	// recentRehashSet tells the rules whether a rehash was recent. At each rehash, markRehash adds the protocol numbers of TCP and UDP, each
	// with a timeout. The rehash counts as recent for as long as a packet's protocol is in the set.
	recentRehashSet = "unsettled"
)

// The rules themselves fill these sets with flows.
const (
	remoteFlowsSet   = "strangers" // flows that were recently found on another host
	localUDPFlowsSet = "delivered" // UDP flows of local processes that connection tracking does not know
)

// foundSet returns the name of the set of flows that were found on the host that is the given number of steps ahead in the ring. A single
// map from flow to host would be simpler than a set for each host, but nft 1.0.6 cannot load a rule that fills such a map.
func foundSet(steps int) string { return "found" + strconv.Itoa(steps) }

const (
	searchedCounter  = "searched"
	forwardedCounter = "forwarded"
	unclaimedCounter = "unclaimed"
	limitedCounter   = "limited"
	refusedCounter   = "refused"
)

// PacketResults returns the keys of [TunnelStatus.Packets].
func PacketResults() []string {
	return []string{searchedCounter, forwardedCounter, unclaimedCounter, limitedCounter, refusedCounter}
}

const (
	// foundTimeout is how long the host of a flow is cached. After that, the flow is searched for again.
	foundTimeout = time.Minute
	// udpIdleTimeout is how long a UDP flow may be idle. It equals the longest default timeout of connection tracking for UDP.
	udpIdleTimeout = 3 * time.Minute
	// timeWaitTimeout is slightly longer than a socket stays in TIME_WAIT.
	timeWaitTimeout = 70 * time.Second
)

// stampChain holds one rule with a random comment that changes with each write. It shows whether another program has replaced the table.
const stampChain = "stamp"

// ringTables manages the IPv4 and the IPv6 table together.
type ringTables struct {
	socket
	stamp []byte // the comment that was last written to stampChain
}

func (fam family) tableOfRing() *nftables.Table {
	return &nftables.Table{Family: fam.TableFamily, Name: ringTable}
}

func (fam family) addressElements(addresses []netip.Addr) (matching []nftables.SetElement) {
	for _, a := range addresses {
		if a.Is4() == fam.IsIPv4() {
			matching = append(matching, nftables.SetElement{Key: a.AsSlice()})
		}
	}
	return matching
}

func (fam family) ringSets(hosts int) []*nftables.Set {
	flow := nftables.MustConcatSetType(fam.AddressType, fam.AddressType, nftables.TypeInetProto, nftables.TypeInetService,
		nftables.TypeInetService)
	sets := []*nftables.Set{
		{Name: membersSet, KeyType: fam.AddressType}, {Name: routedSet, KeyType: fam.AddressType}, {Name: spreadSet, KeyType: fam.AddressType},
		{Name: recentRehashSet, KeyType: nftables.TypeInetProto, HasTimeout: true},
	}
	dynamicSets := []string{remoteFlowsSet, openedSet, localUDPFlowsSet}
	for steps := 1; steps < hosts; steps++ {
		dynamicSets = append(dynamicSets, foundSet(steps))
	}
	for _, name := range dynamicSets {
		sets = append(sets, &nftables.Set{Name: name, KeyType: flow, Dynamic: true, HasTimeout: true, Size: maxFlowsPerSet})
	}
	for _, s := range sets {
		// Rules refer to the sets by name, so the ID is arbitrary. Without one, the library would take it from a global counter.
		s.ID = 1
		s.Table = fam.tableOfRing()
	}
	return sets
}

func (tables *ringTables) transact(build func(*nftables.Conn, family) error) error {
	if err := tables.buildAndFlush(build); err != nil {
		tables.close() // it may still hold unsent messages or unread responses
		return fmt.Errorf("change the nftables tables %s (kernel modules nft_socket, nft_dup_ipv4, nft_dup_ipv6): %w", ringTable, err)
	}
	return nil
}

func (tables *ringTables) buildAndFlush(build func(*nftables.Conn, family) error) error {
	conn, err := tables.open()
	if err != nil {
		return err
	}
	for _, fam := range families() {
		if err := build(conn, fam); err != nil {
			return err
		}
	}
	return conn.Flush()
}

// write keeps the counters and the sets of flows. previous is the last written layout, or nil if that is unknown after a restart or a
// failure.
func (tables *ringTables) write(desired, previous *layout) error {
	tables.stamp = userdata.AppendString(nil, userdata.TypeComment, rand.Text())
	build := func(conn *nftables.Conn, fam family) error {
		// An existing table, set or counter stays as it is.
		table := conn.AddTable(fam.tableOfRing())
		var errs []error
		for _, s := range fam.ringSets(len(desired.ring)) {
			errs = append(errs, conn.AddSet(s, nil))
		}
		for _, name := range PacketResults() {
			conn.AddObj(&nftables.CounterObj{Table: table, Name: name})
		}
		var members []netip.Addr
		for _, a := range desired.members {
			members = append(members, a)
		}
		addressesBySet := map[string][]netip.Addr{membersSet: members, routedSet: desired.routed, spreadSet: desired.spread}
		for name, addresses := range addressesBySet {
			set := &nftables.Set{Table: table, Name: name}
			conn.FlushSet(set)
			errs = append(errs, changeInChunks(conn.SetAddElements, set, fam.addressElements(addresses)))
		}
		// The sets foundSet(steps) identify a host by its distance in the ring, so they are invalid if the ring has changed.
		if previous == nil || !slices.Equal(previous.ring, desired.ring) {
			for steps := 1; steps < len(desired.ring); steps++ {
				conn.FlushSet(&nftables.Set{Table: table, Name: foundSet(steps)})
			}
		}
		// FlushTable deletes all rules, but leaves the sets alone.
		conn.FlushTable(table)
		conn.AddRule(&nftables.Rule{
			Table: table, Chain: conn.AddChain(&nftables.Chain{Table: table, Name: stampChain}), Exprs: nft.Accept(), UserData: tables.stamp,
		})
		ringRules{family: fam, layout: desired, conn: conn}.write()
		return errors.Join(errs...)
	}
	err := tables.transact(build)
	if err == nil || previous != nil {
		return err
	}
	// The write has failed, and the kernel's previous state is unknown. Another release may have left incompatible tables, so remove them, and
	// try again.
	if removeErr := removeRingTables(); removeErr != nil {
		return err
	}
	return tables.transact(build)
}

func (tables *ringTables) markRehash() error {
	return tables.transact(func(conn *nftables.Conn, fam family) error {
		recentRehash := &nftables.Set{Table: fam.tableOfRing(), Name: recentRehashSet, HasTimeout: true}
		// Connections that began before this rehash are no longer certain to be local, so forget them. The rehash counts as recent for as
		// long as a socket in TIME_WAIT, or an idle UDP flow, can last.
		conn.FlushSet(&nftables.Set{Table: fam.tableOfRing(), Name: openedSet})
		conn.FlushSet(recentRehash)
		return conn.SetAddElements(recentRehash, []nftables.SetElement{
			{Key: []byte{unix.IPPROTO_TCP}, Timeout: timeWaitTimeout}, {Key: []byte{unix.IPPROTO_UDP}, Timeout: udpIdleTimeout},
		})
	})
}

// intact reports whether both tables still have the last written stamp, so nobody has deleted, flushed or replaced them.
func (tables *ringTables) intact() bool {
	conn, err := tables.open()
	if err != nil {
		return false
	}
	for _, fam := range families() {
		rules, err := conn.GetRules(fam.tableOfRing(), &nftables.Chain{Name: stampChain})
		if err != nil || len(rules) != 1 || !bytes.Equal(rules[0].UserData, tables.stamp) {
			return false
		}
	}
	return true
}

func (tables *ringTables) counters() map[string]uint64 {
	packets := map[string]uint64{}
	conn, err := tables.open()
	if err != nil {
		return packets
	}
	for _, fam := range families() {
		objects, _ := conn.GetObjects(fam.tableOfRing())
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
		if table, err := conn.ListTableOfFamily(ringTable, fam.TableFamily); err == nil && table != nil {
			conn.DelTable(fam.tableOfRing())
		}
	}
	if err := conn.Flush(); err != nil {
		return fmt.Errorf("delete the nftables tables %s: %w", ringTable, err)
	}
	return nil
}
