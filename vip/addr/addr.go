// Package addr configures the virtual IP addresses (VIPs) of this host on its network interfaces. It turns a desired set of addresses
// into netlink requests, refreshes their lifetimes, and signals when another program changes an address or a link.
//
// Each address is recorded in a state file before it is added. A recorded address is "owned", and any other address is "foreign". The
// package never removes a foreign address. It neither elects the host that gets a VIP nor announces VIPs to the network.
package addr

import (
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"sync"
	"sync/atomic"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"headgate/internal/realtime"
)

// ErrForeign means that the interface already has the address, and that this package did not add it.
var ErrForeign = errors.New("the address already exists, and headgate did not add it")

// Address is one address on one interface.
type Address struct {
	IP        netip.Addr // unicast, without zone; an IPv4-mapped one counts as IPv4
	Bits      int        // prefix length; 0 means /32 or /128, which is usual for a VIP
	Interface string
	Lifetime  time.Duration // time until the address expires unless it is refreshed, rounded up to seconds; 0 means never
}

func (a Address) String() string {
	bits := a.Bits
	if bits == 0 {
		bits = a.IP.BitLen()
	}
	return netip.PrefixFrom(a.IP, bits).String() + " on " + a.Interface
}

// Config holds the options of a Set.
type Config struct {
	// StateFile records the owned addresses. Its folder must exist. A tmpfs is best, because the file is synced before each addition.
	StateFile string
	// InterfacesFile lists the interfaces that have had an address of the host's own, and must survive a reboot. Run writes it. Without it,
	// no interface counts as bare.
	InterfacesFile string
	VIPs           []netip.Addr // these never count as the host's own, even if another program has added them
	Log            *slog.Logger // required
}

// Set manages the owned addresses. It is safe for concurrent use.
//
// Its methods compare three lists of addresses: the caller's (wanted), the state file's (owned) and the kernel's (existing).
type Set struct {
	statePath string
	log       *slog.Logger
	kernel    *netlink.Handle
	batch     *batchSocket
	events    *eventSocket
	changes   chan struct{}
	closed    atomic.Bool
	history   *interfaceHistory

	mu            sync.Mutex // guards the fields below
	owned         ownedAddresses
	lastRefresh   map[stateEntry]refreshRecord // the lifetime that was last sent to the kernel for each address
	links         map[string]Link              // the last known state of each watched interface; Index is 0 if it is missing
	hostAddresses map[addressKey]bool          // the host's own addresses in the last listing
	bare          map[int]bool                 // by interface index
}

// New reads the state file, and opens the netlink sockets in the network namespace of the calling thread. A damaged state file is logged
// and set aside; its addresses then count as foreign until they expire. The caller closes the Set.
func New(c Config) (*Set, error) {
	owned, err := loadOrSetAside(c.StateFile, c.Log)
	if err != nil {
		return nil, err
	}
	kernel, err := netlink.NewHandle(unix.NETLINK_ROUTE)
	if err != nil {
		return nil, fmt.Errorf("open a netlink socket: %w", err)
	}
	batch, err := openBatchSocket()
	if err != nil {
		kernel.Close()
		return nil, err
	}
	events, err := subscribe()
	if err != nil {
		kernel.Close()
		batch.close()
		return nil, err
	}
	return &Set{
		statePath: c.StateFile, log: c.Log, kernel: kernel, batch: batch, events: events,
		changes: make(chan struct{}, 1), owned: owned, lastRefresh: map[stateEntry]refreshRecord{}, links: map[string]Link{},
		history: loadInterfaceHistory(c.InterfacesFile, c.VIPs, c.Log), hostAddresses: map[addressKey]bool{},
	}, nil
}

// Close closes the sockets, which makes Run return. The addresses stay configured; [Cleanup] and Apply(nil) remove them.
func (s *Set) Close() {
	s.closeEvents()
	s.kernel.Close()
	s.batch.close()
}

// Apply reconciles the owned addresses in the kernel with desired. Repeated calls are cheap, because Apply skips an unchanged address that
// never expires or was refreshed less than a tenth of its lifetime ago.
//
// The kernel adds no subnet route for a VIP (noprefixroute). Apply adds that route itself, unless the interface has a foreign address in
// the subnet. An IPv6 VIP skips duplicate address detection (nodad), so it works at once. It is also marked as deprecated, so that the host
// does not use it as the source of outgoing connections.
//
// If one address fails, the others are still applied, and the errors are joined. They wrap [ErrNoLink] for a missing interface and
// [ErrForeign] for an address that another program has added. While the state file cannot be written, Apply adds no new addresses, but
// still refreshes and removes existing ones. The same holds for a bare interface (see IsBare), but without an error.
func (s *Set) Apply(desired []Address) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	realtime.Yield() // yield first, because listing all addresses can take a while
	existing, err := listAddresses(s.kernel)
	if err != nil {
		return err
	}
	realtime.Yield()
	wanted, errs := s.resolveAll(desired, existing)
	s.findBareInterfaces(existing)
	wanted = s.withoutAdditionsToBare(wanted, existing)
	realtime.Yield()
	// Write the state file first, so that a crash cannot leave an unrecorded address behind.
	wanted, err = s.recordOwnership(wanted)
	errs = append(errs, err)
	realtime.Yield()
	foreign := s.findForeign(existing)
	errs = append(errs, s.syncPlaceholders(wanted, foreign)...)
	// Add the new addresses before removing the old ones.
	var changed changeLog
	errs = append(errs, s.addOrRefresh(wanted, existing, &changed))
	s.waitForLocalRoutes(changed.addedAddresses)
	realtime.Yield()
	errs = append(errs, s.removeUnwanted(wanted, existing, &changed))
	errs = append(errs, s.addSubnetRoutes(wanted, foreign))
	changed.logTo(s.log)
	return errors.Join(errs...)
}

type changeLog struct {
	added, removed []string
	addedAddresses []resolvedAddress
}

func (c *changeLog) add(target resolvedAddress) {
	c.added = append(c.added, target.String())
	c.addedAddresses = append(c.addedAddresses, target)
}

func (c changeLog) logTo(log *slog.Logger) {
	if len(c.added)+len(c.removed) > 0 {
		log.Info("changed addresses", "added", c.added, "removed", c.removed)
	}
}

// Held returns the owned addresses that exist in the kernel, each with the current name of its interface and its remaining lifetime.
// An address that is about to expire has a lifetime of at least a nanosecond, because 0 means that it never expires.
func (s *Set) Held() ([]Address, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	existing, err := listAddresses(s.kernel)
	if err != nil {
		return nil, err
	}
	var held []Address
	for _, actual := range existing.list {
		if s.owned.owns(actual) {
			held = append(held, Address{IP: actual.ip, Bits: actual.bits, Interface: actual.iface, Lifetime: actual.lifetime})
		}
	}
	return held, nil
}
