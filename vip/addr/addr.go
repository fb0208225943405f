// Package addr keeps the VIPs of this host in the kernel. It turns a desired set of addresses into netlink requests, refreshes their
// lifetimes, and signals when another program changes an address or a link. It does not decide who owns a VIP, announces nothing, and removes
// only the addresses in its state file. daemon/vipd runs it, and [Cleanup] is for after a crash.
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

// ErrNoLink says that this host has no interface of the name.
var ErrNoLink = errors.New("no such interface")

// ErrForeign says that the interface has the address already and this package did not put it there.
var ErrForeign = errors.New("the address is there already and is not ours")

// Address is one address on one interface.
type Address struct {
	IP        netip.Addr    // unicast, without zone; an IPv4-mapped one counts as IPv4
	Bits      int           // prefix length, 1 to 32 or 128; 0 stands for the full length, which is usual for a VIP
	Interface string        // the kernel's name
	Lifetime  time.Duration // how long the kernel keeps it unless it is refreshed, rounded up to seconds; 0: for ever
}

// String writes the address as ip(8) has it, with the interface.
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
	Index        int  // changes when the interface is made again
	Up           bool // set up, and the carrier is there
	HardwareAddr net.HardwareAddr
	MTU          int // bytes
}

// Config is what a Set needs.
type Config struct {
	StateFile string       // names what is ours; its folder must exist, best on a tmpfs: it is synced before each addition
	Log       *slog.Logger // required
	// Rest is called between the steps of long work, so that a real-time process can yield the CPU. It may be nil.
	Rest func()
}

// Set manages our addresses. Its methods may be called from any goroutine.
type Set struct {
	path    string
	log     *slog.Logger
	rest    func()
	kernel  *netlink.Handle
	bulk    *bulk
	events  *listener
	changes chan struct{} // capacity 1: one token is enough to look again
	closed  atomic.Bool   // the events are

	mu    sync.Mutex      // guards what follows
	owned ledger          // as in the state file
	given map[entry]term  // what the kernel was given last
	links map[string]Link // what was last reported on the interfaces that somebody asked for; Index 0: not there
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

// term is a lifetime and when it began.
type term struct {
	lifetime time.Duration
	began    time.Time
}

// refreshDivisor is the divisor for the first part of a lifetime, in which an address is not refreshed. Without it, each of many VIPs that are added in
// turn would refresh all earlier ones.
const refreshDivisor = 10

// Close closes the sockets. It leaves the addresses where they are: [Cleanup] and Apply(nil) remove them.
// Run ends with it.
func (s *Set) Close() {
	s.closeEvents()
	s.kernel.Close()
	s.bulk.close()
}

func (s *Set) closeEvents() {
	s.closed.Store(true)
	_ = s.events.Close() // nothing was written
}

// Apply makes the kernel's addresses of ours equal to the desired ones: it adds (noprefixroute, and nodad for
// IPv6), refreshes lifetimes and removes what is ours and not desired. It may be called again and again; an
// address that is as desired and lives for ever, or was refreshed in the last tenth of its lifetime, costs nothing. A
// network that VIPs alone bring to an interface gets a route. IPv6 addresses are deprecated from the start
// (preferred lifetime 0), so that the host opens no connections of its own from a VIP.
//
// Each address costs itself only: the others are still applied, and the errors are joined. They wrap
// [ErrNoLink] for an interface that is not there and [ErrForeign] for an address that somebody else put there.
// While the state file cannot be written nothing new is added; refreshing and removing go on.
func (s *Set) Apply(desired []Address) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.rest() // a stretch of work begins here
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

// await waits until the kernel accepts packets for new addresses. It adds the local route of an IPv6 address asynchronously, and packets that
// an announcement attracts before then are lost.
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
			return // its link may be down
		}
	}
}

// unreachable are those to which the kernel takes no packets yet.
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

// Add adds or refreshes addresses, and leaves our others alone. It does not list the kernel's addresses, so it is cheap to call many times.
// The errors are those of Apply.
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

// added handles the result of an addition. It lists the kernel's addresses only if this one exists already.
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

// disclaim removes a foreign address from the state file again.
func (s *Set) disclaim(e entry) error {
	left := s.owned.copy()
	left.remove(e)
	if err := store(s.path, left); err != nil {
		return err
	}
	s.owned = left
	return nil
}

// changes is what one Apply did, for the log.
type changes struct {
	added, removed []string
	fresh          []placed // what added names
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

// Held lists those of ours that the kernel has, with the interface's present name and the lifetime that is left
// (at least a nanosecond, so that it is not taken for "for ever").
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

// Changes gets a token when somebody else removed an address of ours, when one expired, and when an interface
// that an Address named or Link was asked for came, went, lost an IPv4 address, or changed its carrier, name, MTU or hardware address.
// Run must run.
func (s *Set) Changes() <-chan struct{} { return s.changes }

// Link returns the state of an interface now. The error wraps [ErrNoLink] if there is none.
func (s *Set) Link(name string) (Link, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.link(name)
}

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
	// The kernel sets IFF_RUNNING by the carrier and, where there is one, the supplicant (RFC 2863).
	const up = unix.IFF_UP | unix.IFF_RUNNING
	return Link{Name: a.Name, Index: a.Index, Up: a.RawFlags&up == up, HardwareAddr: a.HardwareAddr, MTU: a.MTU}
}

// placed is a desired address with the link that it belongs on.
type placed struct {
	Address
	index int
}

func (p placed) entry() entry {
	return entry{Interface: p.Interface, Index: p.index, IP: p.IP, Bits: p.Bits}
}

// spot identifies an address on an interface, where the kernel allows an IPv6 address only once.
type spot struct {
	index int
	ip    netip.Addr
}

// place checks the desired addresses and finds their links.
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

// claim writes into the state file what will be added. What cannot be claimed is left out of the result.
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

// put adds the addresses, or refreshes them.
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

// lasts says that the kernel has the address as it is wanted.
func (s *Set) lasts(w placed, have inventory) bool {
	there, ok := have.find(w)
	if !ok || w.Lifetime == 0 || there.lifetime == 0 {
		return ok && w.Lifetime == there.lifetime
	}
	last := s.given[w.entry()]
	age := time.Since(last.began)
	// The kernel counts whole seconds. A lifetime that another program shortened is refreshed.
	return last.lifetime == w.Lifetime && age < w.Lifetime/refreshDivisor && there.lifetime >= w.Lifetime-age-time.Second
}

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

// addError describes the kernel's refusal; nil stays nil.
func addError(w placed, err error) error {
	switch {
	case err == nil:
		return nil
	case errors.Is(err, unix.EACCES) && w.IP.Is6():
		return fmt.Errorf("add %s: IPv6 is off on the interface (%s): %w", w, command("net/ipv6/conf/"+w.Interface+"/disable_ipv6", "0"), err)
	}
	return fmt.Errorf("add %s: %w", w, err)
}

// makeRoom takes an IPv6 address of ours off that has another prefix length: the kernel has an IPv6 address
// only once on an interface, whatever its prefix length.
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

// dropAllBut removes what is ours and not wanted, from the kernel first and then from the state file.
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
	// A state file that names too much is harmless: what it names is looked up in the kernel.
	return errors.Join(append(faults, store(s.path, left))...)
}

// drop removes what the entries name, and gives an error for each, nil where all is gone.
func (s *Set) drop(old []entry, keep map[entry]bool, have inventory, changed *changes) []error {
	var listed, unlisted []kernelAddress
	var ofListed, ofUnlisted []int // the entries that they belong to
	for i, e := range old {
		for _, p := range have.byIP[e.IP] {
			if e.names(p) && !keep[p.entry()] {
				listed = append(listed, p)
				ofListed = append(ofListed, i)
			}
		}
		if have.partial && !keepsAt(keep, e) {
			// It may exist without being listed. Removing a missing one is not an error.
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

// remove gives an error for each, nil where it is gone.
func (s *Set) remove(some []kernelAddress, changed *changes) []error {
	faults := removeAll(s.bulk, some, s.rest)
	for i, err := range faults {
		if err == nil {
			changed.removed = append(changed.removed, some[i].String())
		}
	}
	return faults
}

// Cleanup removes all addresses that the state file names, and then the file. It is for systemd's ExecStopPost
// and needs no Set. Without a state file there is nothing to do. What fails stays in the file.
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

// removeAll gives an error for each, nil where it is gone.
func removeAll(b *bulk, some []kernelAddress, rest func()) []error {
	requests := make([]*nl.NetlinkRequest, len(some))
	for i, p := range some {
		requests[i] = addressRequest(unix.RTM_DELADDR, 0, &netlink.Addr{IPNet: p.ipNet(), LinkIndex: p.index})
	}
	faults := make([]error, len(some))
	for i, a := range b.do(requests, rest) {
		// It went by itself in the meantime, or its link did.
		if a.err != nil && !errors.Is(a.err, unix.EADDRNOTAVAIL) && !errors.Is(a.err, unix.ENODEV) {
			faults[i] = fmt.Errorf("remove %s: %w", some[i], a.err)
		}
	}
	return faults
}

// maxLifetime is the kernel's: seconds in 32 bits, the highest of which means for ever.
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
	// For IPv4 "deprecated" changes nothing but what ip addr shows.
	a.PreferedLft = a.ValidLft
	if w.Interface == loopback {
		// Otherwise an interface without an address would use it in ARP requests (inet_select_addr), and neighbours would take this host for
		// the owner.
		a.Scope = unix.RT_SCOPE_HOST
	}
	return a
}

// Run reads what the kernel reports on addresses and links, until ctx ends or the Set is closed. It returns nil
// then, and an error if the socket breaks.
func (s *Set) Run(ctx context.Context) error {
	stop := context.AfterFunc(ctx, s.closeEvents)
	defer stop()
	return s.listen()
}
