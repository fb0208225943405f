package drain

import (
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"time"

	"github.com/google/nftables"

	"headgate/vip/nft"
)

// This package owns the whole table.
const (
	tableName            = "headgate_flows"
	featureTestTableName = "headgate_flows_probe" // a temporary table for feature tests
	keptSetName          = "kept"                 // VIPs that have moved away, but still have connections on this host
	openedSet            = "opened"               // connections that began since this host took over their VIP
)

// Rules use these IDs to refer to a map or set that is created in the same transaction.
const (
	targetMapID = 1
	keptSetID   = 2
	openedSetID = 3
)

const (
	// openedTimeout is how long a connection stays in the set "opened". That is longer than its handshake, and than most connections.
	openedTimeout  = 30 * time.Second
	maxFlowsPerSet = 1 << 18
)

// elementsPerMessage limits the set elements in one netlink message, because an attribute holds at most 64 KiB.
const elementsPerMessage = 256

type family struct {
	nft.Family
	name             string // as in nft syntax: "ip" or "ip6"
	label            string // for messages: "IPv4" or "IPv6"
	dupModule        string // the kernel's module for dup expressions
	hopLimitOffset   uint32 // in the IP header
	maxICMPErrorType byte   // with minICMPErrorType, the range of ICMP types that report errors
	minICMPErrorType byte
}

func families() []family { return []family{ipv4(), ipv6()} }

func ipv4() family {
	return family{
		Family: nft.IPv4(), name: "ip", label: "IPv4", dupModule: "nft_dup_ipv4", hopLimitOffset: 8,
		// Type 3 is "destination unreachable" (RFC 792), which includes "fragmentation needed".
		minICMPErrorType: 3, maxICMPErrorType: 3,
	}
}

func ipv6() family {
	return family{
		Family: nft.IPv6(), name: "ip6", label: "IPv6", dupModule: "nft_dup_ipv6", hopLimitOffset: 7,
		// Types 1 to 4 are the error messages of RFC 4443, including "packet too big".
		minICMPErrorType: 1, maxICMPErrorType: 4,
	}
}

func familyOf(ip netip.Addr) (family, error) {
	ip = ip.Unmap()
	switch {
	case ip.Is4():
		return ipv4(), nil
	case ip.Is6():
		return ipv6(), nil
	}
	return family{}, errors.New("flows cannot be kept, because no address was given")
}

func (fam family) defineKeptSet(table *nftables.Table) *nftables.Set {
	return &nftables.Set{Table: table, ID: keptSetID, Name: keptSetName, HasTimeout: true, KeyType: fam.AddressType}
}

// defineOpenedSet defines the set "opened". Its key consists of a connection's two addresses, its two ports, and a takeover ID. Each
// move of a VIP to this host has its own ID. So if the VIP leaves and comes back, the entries from its earlier stay do not match.
func (fam family) defineOpenedSet(table *nftables.Table) (*nftables.Set, error) {
	port, takeoverID := nftables.TypeInetService, nftables.TypeMark // TypeMark merely stands for a 32-bit word.
	flow, err := nftables.ConcatSetType(fam.AddressType, fam.AddressType, port, port, takeoverID)
	if err != nil {
		return nil, err
	}
	return &nftables.Set{
		Table: table, ID: openedSetID, Name: openedSet, HasTimeout: true, Timeout: openedTimeout,
		Dynamic: true, Size: maxFlowsPerSet, KeyType: flow,
	}, nil
}

// writeTable atomically replaces the table with a new one that holds the given targets and kept VIPs. If both are empty, it only
// removes the table.
func (fam family) writeTable(targets map[netip.Addr]target, keptUntil map[netip.Addr]time.Time, now time.Time) error {
	conn, err := nftables.New()
	if err != nil {
		return fmt.Errorf("nftables: %w", err)
	}
	table := &nftables.Table{Family: fam.TableFamily, Name: tableName}
	// Removing a missing table is an error. A removal also delays the kernel's next transaction by about 10 ms, which matters in a failover,
	// so it is done only if needed.
	if fam.tableExists() {
		conn.DelTable(table)
	}
	if len(targets)+len(keptUntil) > 0 {
		if err := fam.populateTable(conn, conn.AddTable(table), targets, keptUntil, now); err != nil {
			return err
		}
	}
	return fam.flush(conn)
}

func (fam family) flush(conn *nftables.Conn) error {
	if err := conn.Flush(); err != nil {
		return fmt.Errorf("change nftables table %s %s: %w", fam.name, tableName, err)
	}
	return nil
}

func (fam family) populateTable(
	conn *nftables.Conn, table *nftables.Table, targets map[netip.Addr]target, keptUntil map[netip.Addr]time.Time, now time.Time,
) error {
	targetMap, err := fam.defineTargetMap(table)
	if err != nil {
		return err
	}
	keptVIPs := fam.defineKeptSet(table)
	opened, err := fam.defineOpenedSet(table)
	if err != nil {
		return err
	}
	for _, s := range []*nftables.Set{targetMap, keptVIPs, opened} {
		if err := conn.AddSet(s, nil); err != nil {
			return fmt.Errorf("nftables set %s: %w", s.Name, err)
		}
	}
	if err := changeInChunks(conn.SetAddElements, targetMap, targetElements(targets, now)); err != nil {
		return err
	}
	if err := changeInChunks(conn.SetAddElements, keptVIPs, keptSetElements(keptUntil, now)); err != nil {
		return err
	}
	fam.addRules(conn, table)
	return nil
}

func changeInChunks(change func(*nftables.Set, []nftables.SetElement) error, set *nftables.Set, all []nftables.SetElement) error {
	for part := range slices.Chunk(all, elementsPerMessage) {
		if err := change(set, part); err != nil {
			return fmt.Errorf("nftables set %s: %w", set.Name, err)
		}
	}
	return nil
}

// replaceTargets replaces the old targets of some VIPs in an existing table, atomically. It fails if there is no table, or if an old
// target has just expired.
func (fam family) replaceTargets(nftSocket *socket, toDelete, toAdd map[netip.Addr]target, now time.Time) error {
	targetMap, err := fam.defineTargetMap(&nftables.Table{Family: fam.TableFamily, Name: tableName})
	if err != nil {
		return err
	}
	return fam.replaceElements(nftSocket, targetMap, targetElements(toDelete, now), targetElements(toAdd, now))
}

// replaceKept atomically replaces some elements of the set "kept", under the same conditions as replaceTargets.
func (fam family) replaceKept(nftSocket *socket, toDelete, toAdd map[netip.Addr]time.Time, now time.Time) error {
	set := fam.defineKeptSet(&nftables.Table{Family: fam.TableFamily, Name: tableName})
	return fam.replaceElements(nftSocket, set, keptSetElements(toDelete, now), keptSetElements(toAdd, now))
}

func (fam family) replaceElements(nftSocket *socket, set *nftables.Set, toDelete, toAdd []nftables.SetElement) (err error) {
	conn, err := nftSocket.open()
	if err != nil {
		return err
	}
	defer func() {
		if err != nil {
			nftSocket.close() // it may still hold unsent messages or unread responses
		}
	}()
	set.ID = 0 // the set already exists, so it is identified by its name
	if err := changeInChunks(conn.SetDeleteElements, set, toDelete); err != nil {
		return err
	}
	if err := changeInChunks(conn.SetAddElements, set, toAdd); err != nil {
		return err
	}
	return fam.flush(conn)
}

func keptSetElements(keptUntil map[netip.Addr]time.Time, now time.Time) []nftables.SetElement {
	var all []nftables.SetElement
	for _, vip := range slices.SortedFunc(maps.Keys(keptUntil), netip.Addr.Compare) {
		if left := keptUntil[vip].Sub(now); left >= time.Millisecond {
			all = append(all, nftables.SetElement{Key: vip.AsSlice(), Timeout: left})
		}
	}
	return all
}

func targetElements(targets map[netip.Addr]target, now time.Time) []nftables.SetElement {
	var all []nftables.SetElement
	for _, vip := range slices.SortedFunc(maps.Keys(targets), netip.Addr.Compare) {
		t := targets[vip]
		left := t.until.Sub(now)
		if left < time.Millisecond {
			continue // a timeout of 0 would mean that the element never expires
		}
		all = append(all, nftables.SetElement{Key: vip.AsSlice(), Val: t.encode(), Timeout: left})
	}
	return all
}

func (fam family) readTargets(now time.Time) (map[netip.Addr]target, error) {
	table := &nftables.Table{Family: fam.TableFamily, Name: tableName}
	list, err := new(nftables.Conn).GetSetElements(&nftables.Set{Table: table, Name: targetMapName})
	if err != nil {
		return nil, fmt.Errorf("read the targets in nftables table %s %s: %w", fam.name, tableName, err)
	}
	found := map[netip.Addr]target{}
	for _, e := range list {
		vip, isValidKey := netip.AddrFromSlice(e.Key)
		addressBytes := vip.BitLen() / 8
		t, isValidValue := parseTarget(e.Val, addressBytes)
		// Expires is the element's remaining lifetime.
		if isValidValue && isValidKey && e.Expires > 0 {
			t.until = now.Add(e.Expires)
			found[vip] = t
		}
	}
	return found, nil
}

func (fam family) tableExists() bool {
	conn, err := nftables.New()
	if err != nil {
		return false
	}
	table, err := conn.ListTableOfFamily(tableName, fam.TableFamily)
	return err == nil && table != nil
}

func (fam family) checkKernelSupport() error {
	for _, feature := range []struct {
		missing string
		add     func(*nftables.Conn, *nftables.Table) error // adds objects that need the feature; nil tests an empty table
	}{
		{"the kernel has no nf_tables, or the process lacks CAP_NET_ADMIN", nil},
		{"the kernel does not support nftables maps with timeouts", func(c *nftables.Conn, t *nftables.Table) error {
			targetMap, err := fam.defineTargetMap(t)
			if err != nil {
				return err
			}
			return c.AddSet(targetMap, nil)
		}},
		{"the kernel does not support nftables socket expressions (module nft_socket)", func(c *nftables.Conn, t *nftables.Table) error {
			chain := c.AddChain(&nftables.Chain{Table: t, Name: "probe"})
			c.AddRule(&nftables.Rule{Table: t, Chain: chain, Exprs: onlyListener()})
			return nil
		}},
		{"nftables cannot send copies of packets (module " + fam.dupModule + ")", func(c *nftables.Conn, t *nftables.Table) error {
			// The real rules contain dup expressions, so add them, without any targets or kept VIPs.
			return fam.populateTable(c, t, nil, nil, time.Time{})
		}},
	} {
		if err := fam.tryInTemporaryTable(feature.add); err != nil {
			return fmt.Errorf("flows of %s VIPs cannot be kept after a move: %s: %w", fam.label, feature.missing, err)
		}
	}
	return nil
}

func (fam family) tryInTemporaryTable(add func(*nftables.Conn, *nftables.Table) error) error {
	conn, err := nftables.New()
	if err != nil {
		return err
	}
	table := conn.AddTable(&nftables.Table{Family: fam.TableFamily, Name: featureTestTableName})
	if add != nil {
		if err := add(conn, table); err != nil {
			return err
		}
	}
	conn.DelTable(table)
	return conn.Flush()
}
