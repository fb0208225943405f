// Package addr configures the virtual IP addresses (VIPs) of this host on its network interfaces. It turns a desired set of addresses
// into netlink requests, refreshes their lifetimes, and signals when another program changes an address or a link.
//
// Each address is recorded in a state file before it is added. A recorded address is "owned", and any other address is "foreign". The
// package never removes a foreign address. It neither elects the host that gets a VIP nor announces VIPs to the network. The VIP
// process (daemon/vipd) runs a [Set], and [Cleanup] removes the owned addresses after a crash.
package addr

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math"
	"net"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netlink/nl"
	"golang.org/x/sys/unix"

	"headgate/internal/statefile"
)

// ErrNoLink means that this host has no interface with the given name.
var ErrNoLink = errors.New("no such interface")

// ErrForeign says that the interface has the address already and this package did not put it there.
var ErrForeign = errors.New("the address is there already and is not ours")

// Address is one address on one interface.
type Address struct {
	IP        netip.Addr    // unicast, without zone; an IPv4-mapped one counts as IPv4
	Bits      int           // prefix length; 0 means /32 or /128, which is usual for a VIP
	Interface string        // for example "eth0"
	Lifetime  time.Duration // time until the address expires unless it is refreshed, rounded up to seconds; 0 means never
}

// String formats the address, for example as "192.0.2.10/32 on eth0".
func (a Address) String() string {
	bits := a.Bits
	if bits == 0 {
		bits = a.IP.BitLen()
	}
	return netip.PrefixFrom(a.IP, bits).String() + " on " + a.Interface
}

// Link is the state of an interface.
type Link struct {
	Name         string
	Index        int  // changes when the interface is recreated
	Up           bool // the interface is administratively up and has a carrier
	HardwareAddr net.HardwareAddr
	MTU          int // bytes
}

// Config holds the options of a Set.
type Config struct {
	// records the owned addresses; its folder must exist, preferably on a tmpfs, because the file is synced before each addition
	StateFile string
	Log       *slog.Logger // required
	// Yield is called between the steps of a long operation, so that a real-time process can give up the CPU. It may be nil.
	Rest func()
}

// Set manages the owned addresses. It is safe for concurrent use.
type Set struct {
	path    string
	log     *slog.Logger
	rest    func()
	kernel  *netlink.Handle
	bulk    *bulk
	events  *listener
	changes chan struct{} // has capacity 1, so several changes coalesce into one signal
	closed  atomic.Bool   // set when the event socket is closed

	mu    sync.Mutex      // guards the fields below
	owned ledger          // the contents of the state file
	given map[entry]term  // the lifetime that was last sent to the kernel for each address
	links map[string]Link // the last known state of each watched interface; Index is 0 if it is missing
}

// New reads the state file, and opens the netlink sockets in the network namespace of the calling thread. A damaged state file is logged and
// set aside; its addresses then count as foreign until they expire. The caller closes the Set.
func New(c Config) (*Set, error) {
	owned, err := loadOrRefuse(c.StateFile, c.Log)
	if err != nil {
		return nil, err
	}
	kernel, err := netlink.NewHandle(unix.NETLINK_ROUTE)
	if err != nil {
		return nil, fmt.Errorf("open a netlink socket: %w", err)
	}
	bulk, err := openBulk()
	if err != nil {
		kernel.Close()
		return nil, err
	}
	events, err := subscribe()
	if err != nil {
		kernel.Close()
		bulk.close()
		return nil, err
	}
	if c.Rest == nil {
		c.Rest = func() {}
	}
	return &Set{
		path: c.StateFile, log: c.Log, rest: c.Rest, kernel: kernel, bulk: bulk, events: events,
		changes: make(chan struct{}, 1), owned: owned, given: map[entry]term{}, links: map[string]Link{},
	}, nil
}

// refreshRecord records which lifetime an address was given, and when.
type term struct {
	lifetime time.Duration
	began    time.Time
}

// refreshDivisor throttles refreshes: an address is not refreshed during the first 1/refreshDivisor of its lifetime. Otherwise, when
// many VIPs are added one by one, each call of Apply would refresh all earlier VIPs.
const refreshDivisor = 10

// Close closes the sockets, which makes Run return. The addresses stay configured; [Cleanup] and Apply(nil) remove them.
func (s *Set) Close() {
	s.closeEvents()
	s.kernel.Close()
	s.bulk.close()
}

func (s *Set) closeEvents() {
	s.closed.Store(true)
	_ = s.events.Close() // the socket is only read, so no data can be lost
}

// Apply reconciles the owned addresses in the kernel with desired. It adds missing addresses (with noprefixroute, and nodad for IPv6),
// refreshes lifetimes, and removes owned addresses that are no longer desired. Repeated calls are cheap, because Apply skips an
// unchanged address that never expires or was refreshed less than a tenth of its lifetime ago.
//
// If the interface has no foreign address in the subnet of a VIP, Apply adds a route to that subnet. IPv6 addresses are deprecated
// from the start (preferred lifetime 0), so that the host does not use a VIP as the source of outgoing connections.
//
// If one address fails, the others are still applied, and the errors are joined. They wrap [ErrNoLink] for a missing interface and
// [ErrForeign] for an address that another program has added. While the state file cannot be written, Apply adds no new addresses, but
// still refreshes and removes existing ones.
func (s *Set) Apply(desired []Address) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.rest() // yield first, because listing all addresses can take a while
	have, err := present(s.kernel)
	if err != nil {
		return err
	}
	s.rest()
	wanted, faults := s.place(desired, have)
	s.rest()
	wanted, err = s.claim(wanted)
	faults = append(faults, err)
	s.rest()
	there := s.others(have)
	held := map[int]bool{}
	for _, w := range wanted {
		if w.IP.Is4() && !held[w.index] {
			held[w.index] = true
			faults = append(faults, s.hold(s.links[w.Interface], there))
		}
	}
	var changed changes
	faults = append(faults, s.put(wanted, have, &changed))
	s.await(changed.fresh)
	s.rest()
	faults = append(faults, s.dropAllBut(wanted, have, &changed), s.connect(wanted, there))
	changed.tell(s.log)
	return errors.Join(faults...)
}

const (
	// routeTimeout bounds the wait until the kernel accepts packets for new IPv6 addresses, and routePoll is the polling period. The wait is
	// usually shorter than that; beside 8 busy processes it was 2.7 ms.
	routeTimeout = 50 * time.Millisecond
	routePoll    = 300 * time.Microsecond
)

// waitUntilReachable waits until the kernel accepts packets for newly added addresses. The kernel adds the local route of an IPv6
// address asynchronously. If the caller announced the address before that, the first packets would be lost.
func (s *Set) await(fresh []placed) {
	var left []placed
	for _, w := range fresh {
		if w.IP.Is6() {
			left = append(left, w)
		}
	}
	if left = s.unreachable(left); len(left) == 0 {
		return
	}
	timer := time.NewTimer(routeTimeout)
	defer timer.Stop()
	look := time.NewTicker(routePoll)
	defer look.Stop()
	for len(left) > 0 {
		select {
		case <-look.C:
			left = s.unreachable(left)
		case <-timer.C:
			s.log.Debug("the kernel takes no packets to a new address yet", "address", left[0].IP, "iface", left[0].Interface)
			return // the interface may be down
		}
	}
}

// unreachable returns the addresses for which the kernel has no local route yet.
func (s *Set) unreachable(some []placed) []placed {
	questions := make([]*nl.NetlinkRequest, len(some))
	for i, w := range some {
		questions[i] = routeQuestion(w.IP, w.index)
	}
	var left []placed
	for i, a := range s.bulk.do(questions, s.rest) {
		if !a.isLocal() {
			left = append(left, some[i])
		}
	}
	return left
}

// Add adds or refreshes the given addresses, and leaves other owned addresses alone. It normally does not list the kernel's addresses,
// so it is cheap to call many times. It returns the same errors as Apply.
func (s *Set) Add(some []Address) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	before := s.owned
	wanted, faults := s.place(some, inventory{})
	wanted, err := s.claim(wanted)
	faults = append(faults, err)
	var changed changes
	requests := make([]*nl.NetlinkRequest, len(wanted))
	for i, w := range wanted {
		requests[i] = addressRequest(unix.RTM_NEWADDR, unix.NLM_F_CREATE|unix.NLM_F_EXCL, request(w))
	}
	for i, a := range s.bulk.do(requests, s.rest) {
		w := wanted[i]
		err := s.added(w, a.err, before, &changed)
		if errors.Is(err, ErrForeign) && !before.has(w.entry()) {
			err = errors.Join(err, s.disclaim(w.entry()))
		}
		faults = append(faults, err)
	}
	s.await(changed.fresh)
	changed.tell(s.log)
	return errors.Join(faults...)
}

// handleAddResult handles err, the kernel's response to adding target. If the address already exists, it is refreshed if it is in
// ownedBefore, and reported as foreign otherwise. Only this case may need a listing of the kernel's addresses.
func (s *Set) added(w placed, err error, before ledger, changed *changes) error {
	if err == nil {
		s.remember(w)
		changed.add(w)
		return nil
	}
	if !errors.Is(err, unix.EEXIST) {
		return addError(w, err)
	}
	if before.has(w.entry()) && w.IP.Is4() {
		return s.replace([]placed{w}, inventory{}, &changes{})
	}
	have, err := present(s.kernel)
	if err != nil {
		return err
	}
	if err := before.foreign(w, have); err != nil {
		return err
	}
	return s.put([]placed{w}, have, changed)
}

// releaseOwnership removes an address from the state file after it has turned out to be foreign.
func (s *Set) disclaim(e entry) error {
	left := s.owned.copy()
	left.remove(e)
	if err := store(s.path, left); err != nil {
		return err
	}
	s.owned = left
	return nil
}

// changeLog collects the addresses that one call of Apply or Add has added and removed.
type changes struct {
	added, removed []string
	fresh          []placed // the same addresses as in added
}

func (c *changes) add(w placed) {
	c.added = append(c.added, w.String())
	c.fresh = append(c.fresh, w)
}

func (c changes) tell(log *slog.Logger) {
	if len(c.added)+len(c.removed) > 0 {
		log.Info("changed addresses", "added", c.added, "removed", c.removed)
	}
}

// Held returns the owned addresses that exist in the kernel, each with the current name of its interface and its remaining lifetime.
// An address that is about to expire has a lifetime of at least a nanosecond, because 0 means that it never expires.
func (s *Set) Held() ([]Address, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	have, err := present(s.kernel)
	if err != nil {
		return nil, err
	}
	var held []Address
	for _, p := range have.list {
		if s.owned.owns(p) {
			held = append(held, Address{IP: p.ip, Bits: p.bits, Interface: p.iface, Lifetime: p.lifetime})
		}
	}
	return held, nil
}

// Changes returns a channel that is signalled, while Run is running, when:
//   - an owned address expires or is removed by another program;
//   - a watched interface appears, disappears, loses an IPv4 address, or changes its carrier, name, MTU or hardware address.
//
// An interface is watched once its name has been used in an Address or passed to Link.
func (s *Set) Changes() <-chan struct{} { return s.changes }

// Link returns the state of an interface now. The error wraps [ErrNoLink] if there is none.
func (s *Set) Link(name string) (Link, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.link(name)
}

// link looks up an interface and starts watching it. The caller holds s.mu.
func (s *Set) link(name string) (Link, error) {
	found, err := s.kernel.LinkByName(name)
	var missing netlink.LinkNotFoundError
	if errors.As(err, &missing) {
		s.links[name] = Link{Name: name}
		return Link{}, fmt.Errorf("interface %s: %w", name, ErrNoLink)
	}
	if err != nil {
		return Link{}, fmt.Errorf("interface %s: %w", name, err)
	}
	l := linkOf(found.Attrs())
	s.links[name] = l
	return l, nil
}

func linkOf(a *netlink.LinkAttrs) Link {
	// IFF_RUNNING is the operational state of RFC 2863. It reflects the carrier and, if one is used, the 802.1X supplicant.
	const up = unix.IFF_UP | unix.IFF_RUNNING
	return Link{Name: a.Name, Index: a.Index, Up: a.RawFlags&up == up, HardwareAddr: a.HardwareAddr, MTU: a.MTU}
}

// resolvedAddress is a desired address together with the index of its interface.
type placed struct {
	Address
	index int
}

func (p placed) entry() entry {
	return entry{Interface: p.Interface, Index: p.index, IP: p.IP, Bits: p.Bits}
}

// addressKey identifies an IP on an interface. It has no prefix length, because the kernel allows an IPv6 address only once per interface.
type spot struct {
	index int
	ip    netip.Addr
}

// resolveAll validates the desired addresses and looks up their interfaces. Invalid, foreign and duplicate addresses yield errors.
func (s *Set) place(desired []Address, have inventory) ([]placed, []error) {
	var wanted []placed
	var faults []error
	links := map[string]Link{}
	taken := map[spot]int{}
	for _, a := range desired {
		w, err := s.placeOne(a, links)
		if err == nil {
			err = s.owned.foreign(w, have)
		}
		if bits, twice := taken[spot{w.index, w.IP}]; err == nil && twice {
			err = fmt.Errorf("address %s on %s is asked for twice (prefix lengths %d and %d): leave one out", w.IP, w.Interface, bits, w.Bits)
		}
		if err != nil {
			faults = append(faults, err)
			continue
		}
		taken[spot{w.index, w.IP}] = w.Bits
		wanted = append(wanted, w)
	}
	return wanted, faults
}

func (s *Set) placeOne(a Address, links map[string]Link) (placed, error) {
	a, err := canonical(a)
	if err != nil {
		return placed{}, err
	}
	l, known := links[a.Interface]
	if !known {
		if l, err = s.link(a.Interface); err != nil {
			return placed{}, fmt.Errorf("address %s: %w", a.IP, err)
		}
		links[a.Interface] = l
	}
	return placed{Address: a, index: l.Index}, nil
}

// normalize validates an address, unmaps an IPv4-mapped IP, and fills in the default prefix length.
func canonical(a Address) (Address, error) {
	a.IP = a.IP.Unmap()
	switch {
	case !a.IP.IsValid():
		return a, errors.New("an address without an IP was asked for")
	case a.IP.Zone() != "":
		return a, fmt.Errorf("address %s: name the interface apart from the address, without %%%s", a.IP, a.IP.Zone())
	case a.IP.IsUnspecified() || a.IP.IsMulticast() || a.IP.IsLoopback():
		return a, fmt.Errorf("address %s: a VIP is a unicast address that other hosts can reach", a.IP)
	case a.Bits < 0 || a.Bits > a.IP.BitLen():
		return a, fmt.Errorf("address %s: prefix length %d, want 1 to %d, or none", a.IP, a.Bits, a.IP.BitLen())
	case a.Lifetime < 0 || a.Lifetime > maxLifetime:
		return a, fmt.Errorf("address %s: lifetime %s, want 0 to %s", a.IP, a.Lifetime, maxLifetime)
	case a.Bits == 0:
		a.Bits = a.IP.BitLen()
	}
	return a, nil
}

// recordOwnership writes new addresses to the state file, and returns the addresses that may now be sent to the kernel. If the write
// fails, it returns only the addresses that were already owned.
func (s *Set) claim(wanted []placed) ([]placed, error) {
	var old, fresh []placed
	for _, w := range wanted {
		if s.owned.has(w.entry()) {
			old = append(old, w)
		} else {
			fresh = append(fresh, w)
		}
	}
	if len(fresh) == 0 {
		return wanted, nil
	}
	claimed := s.owned.copy()
	for _, w := range fresh {
		claimed.add(w.entry())
	}
	s.rest()
	if err := store(s.path, claimed); err != nil {
		return old, fmt.Errorf("nothing is added while the state file cannot be written: %w", err)
	}
	s.owned = claimed
	return wanted, nil
}

// addOrRefresh sends each wanted address to the kernel, unless it is up to date.
func (s *Set) put(wanted []placed, have inventory, changed *changes) error {
	var due []placed
	var faults []error
	for _, w := range wanted {
		if s.lasts(w, have) {
			continue
		}
		if err := s.makeRoom(w, have, changed); err != nil {
			faults = append(faults, err)
			continue
		}
		due = append(due, w)
	}
	return errors.Join(append(faults, s.replace(due, have, changed))...)
}

// isUpToDate reports whether the kernel has the address, and its lifetime needs no refresh yet.
func (s *Set) lasts(w placed, have inventory) bool {
	there, ok := have.find(w)
	if !ok || w.Lifetime == 0 || there.lifetime == 0 {
		return ok && w.Lifetime == there.lifetime
	}
	last := s.given[w.entry()]
	age := time.Since(last.began)
	// The last condition detects a lifetime that another program has shortened. It allows one second, because the kernel rounds.
	return last.lifetime == w.Lifetime && age < w.Lifetime/refreshDivisor && there.lifetime >= w.Lifetime-age-time.Second
}

// replace does the equivalent of "ip addr replace" for each address.
func (s *Set) replace(due []placed, have inventory, changed *changes) error {
	var faults []error
	for part := range slices.Chunk(due, bulkSize) {
		requests := make([]*nl.NetlinkRequest, len(part))
		for i, w := range part {
			requests[i] = addressRequest(unix.RTM_NEWADDR, unix.NLM_F_CREATE|unix.NLM_F_REPLACE, request(w))
		}
		for i, a := range s.bulk.do(requests, s.rest) {
			if a.err != nil {
				faults = append(faults, addError(part[i], a.err))
				continue
			}
			s.remember(part[i])
			if _, there := have.find(part[i]); !there {
				changed.add(part[i])
			}
		}
	}
	return errors.Join(faults...)
}

func (s *Set) remember(w placed) { s.given[w.entry()] = term{w.Lifetime, time.Now()} }

// addError wraps the kernel's error from adding an address. It returns nil if err is nil.
func addError(w placed, err error) error {
	switch {
	case err == nil:
		return nil
	case errors.Is(err, unix.EACCES) && w.IP.Is6():
		return fmt.Errorf("add %s: IPv6 is off on the interface (%s): %w", w, command("net/ipv6/conf/"+w.Interface+"/disable_ipv6", "0"), err)
	}
	return fmt.Errorf("add %s: %w", w, err)
}

// removeOtherPrefix removes the IPv6 address of target if the interface has it with another prefix length. The kernel allows an IPv6
// address only once per interface, whatever its prefix length.
func (s *Set) makeRoom(w placed, have inventory, changed *changes) error {
	if w.IP.Is4() {
		return nil
	}
	var faults []error
	for _, p := range have.byIP[w.IP] {
		if p.index == w.index && p.bits != w.Bits {
			faults = append(faults, s.remove([]kernelAddress{p}, changed)...)
		}
	}
	return errors.Join(faults...)
}

// removeUnwanted removes the owned addresses that are not in wanted, first from the kernel and then from the state file.
func (s *Set) dropAllBut(wanted []placed, have inventory, changed *changes) error {
	keep := map[entry]bool{}
	for _, w := range wanted {
		keep[w.entry()] = true
	}
	if !s.owned.exceeds(keep) {
		return nil
	}
	var old []entry
	left := ledger{}
	for _, e := range s.owned.list() {
		if keep[e] {
			left.add(e)
		} else {
			old = append(old, e)
		}
	}
	var faults []error
	for i, err := range s.drop(old, keep, have, changed) {
		if err != nil {
			left.add(old[i])
			faults = append(faults, err)
			continue
		}
		delete(s.given, old[i])
	}
	s.owned = left
	// If this write fails, the stale entries in the file are harmless, because entries are always checked against the kernel.
	return errors.Join(append(faults, store(s.path, left))...)
}

// removeEntries removes the addresses of the stale entries from the kernel. It returns one error per entry, which is nil on success.
func (s *Set) drop(old []entry, keep map[entry]bool, have inventory, changed *changes) []error {
	var listed, unlisted []kernelAddress
	var ofListed, ofUnlisted []int // for each address above, the index of its entry in stale
	for i, e := range old {
		for _, p := range have.byIP[e.IP] {
			if e.names(p) && !keep[p.entry()] {
				listed = append(listed, p)
				ofListed = append(ofListed, i)
			}
		}
		if have.partial && !keepsAt(keep, e) {
			// The kernel's listing is incomplete, so the address may exist without being listed. Removing a missing address is harmless.
			unlisted = append(unlisted, e.asKernel())
			ofUnlisted = append(ofUnlisted, i)
		}
	}
	faults := make([]error, len(old))
	for i, err := range s.remove(listed, changed) {
		faults[ofListed[i]] = errors.Join(faults[ofListed[i]], err)
	}
	for i, err := range removeAll(s.bulk, unlisted, s.rest) {
		faults[ofUnlisted[i]] = errors.Join(faults[ofUnlisted[i]], err)
	}
	return faults
}

// keepsAt reports whether the same kernel address is kept under another name of its interface.
func keepsAt(keep map[entry]bool, e entry) bool {
	for k := range keep {
		if k.Index == e.Index && k.IP == e.IP && k.Bits == e.Bits {
			return true
		}
	}
	return false
}

// remove calls removeAll, and records the removed addresses in changed.
func (s *Set) remove(some []kernelAddress, changed *changes) []error {
	faults := removeAll(s.bulk, some, s.rest)
	for i, err := range faults {
		if err == nil {
			changed.removed = append(changed.removed, some[i].String())
		}
	}
	return faults
}

// Cleanup removes all addresses that the state file lists, and then the file. It is meant for systemd's ExecStopPost, and needs no
// Set. A missing state file is not an error. If an address cannot be removed, the file stays.
func Cleanup(stateFile string) error {
	owned, err := load(stateFile)
	if err != nil {
		return err
	}
	kernel, err := netlink.NewHandle(unix.NETLINK_ROUTE)
	if err != nil {
		return fmt.Errorf("open a netlink socket: %w", err)
	}
	defer kernel.Close()
	have, err := present(kernel)
	if err != nil {
		return err
	}
	var old []kernelAddress
	for _, p := range have.list {
		if owned.owns(p) {
			old = append(old, p)
		}
	}
	for _, e := range owned.list() {
		if have.partial {
			old = append(old, e.asKernel())
		}
	}
	bulk, err := openBulk()
	if err != nil {
		return err
	}
	defer bulk.close()
	if err := errors.Join(removeAll(bulk, old, func() {})...); err != nil {
		return err
	}
	return statefile.Remove(stateFile)
}

// removeAll removes addresses from the kernel. It returns one error per address, which is nil if the address is gone.
func removeAll(b *bulk, some []kernelAddress, rest func()) []error {
	requests := make([]*nl.NetlinkRequest, len(some))
	for i, p := range some {
		requests[i] = addressRequest(unix.RTM_DELADDR, 0, &netlink.Addr{IPNet: p.ipNet(), LinkIndex: p.index})
	}
	faults := make([]error, len(some))
	for i, a := range b.do(requests, rest) {
		// These two errors mean that the address or its interface has already disappeared.
		if a.err != nil && !errors.Is(a.err, unix.EADDRNOTAVAIL) && !errors.Is(a.err, unix.ENODEV) {
			faults[i] = fmt.Errorf("remove %s: %w", some[i], a.err)
		}
	}
	return faults
}

// maxLifetime is the longest finite lifetime. The kernel stores seconds in 32 bits, and reserves the highest value for infinity.
const maxLifetime = (math.MaxUint32 - 1) * time.Second

// forever is the kernel's INFINITY_LIFE_TIME.
const forever = math.MaxUint32

func request(w placed) *netlink.Addr {
	a := &netlink.Addr{
		IPNet:     &net.IPNet{IP: w.IP.AsSlice(), Mask: net.CIDRMask(w.Bits, w.IP.BitLen())},
		LinkIndex: w.index,
		Flags:     unix.IFA_F_NOPREFIXROUTE,
		ValidLft:  forever,
	}
	if w.Lifetime > 0 {
		a.ValidLft = int((w.Lifetime + time.Second - 1) / time.Second)
	}
	if w.IP.Is6() {
		a.Flags |= unix.IFA_F_NODAD
		return a
	}
	// An IPv4 address is not marked as deprecated, because that would only change the output of "ip addr".
	a.PreferedLft = a.ValidLft
	if w.Interface == loopback {
		// With a wider scope, an interface without an address would use this VIP as the sender of its ARP requests (see the kernel's
		// inet_select_addr). Neighbours would then send the VIP's traffic to this host.
		a.Scope = unix.RT_SCOPE_HOST
	}
	return a
}

// Run reads the kernel's address and link events and signals Changes. It returns nil when ctx ends or the Set is closed, and an error
// if the socket fails.
func (s *Set) Run(ctx context.Context) error {
	stop := context.AfterFunc(ctx, s.closeEvents)
	defer stop()
	return s.listen()
}
