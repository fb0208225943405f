// Package drain keeps established TCP connections alive after a planned move of a virtual IP address (VIP) between hosts. On the new
// owner, nftables forwards packets without a local socket to the old owner. The old owner keeps the VIP on its loopback interface, and
// responds to the clients directly. All kernel state expires by itself. The caller, daemon/vipd, decides when to drain.
//
// In detail, a prerouting rule on the new owner matches TCP packets, other than an initial SYN, that belong to no local connection. It
// sends a duplicate to the old owner's hardware address, changing only the hop limit, and drops the original. The old owner finds the
// socket, because it still has the VIP. It neither replies to ARP for the VIP (arp_ignore) nor uses the VIP in ARP requests
// (arp_announce). IPv6 behaves like this by default. If several hosts may have the connection, they form a [Ring].
//
// The hosts must be on one Ethernet segment. nginx must listen on the wildcard address, because the rule cannot distinguish a listener
// on the VIP from a connection. nftables needs the socket and dup expressions, and the new owner's firewall must let untracked packets
// out.
//
// If an address is announced over BGP, routers may send its packets to any host at any time. The ring for such addresses uses a [Tunnel].
package drain

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"headgate/internal/wakeup"
	"headgate/vip/addr"
)

// MaxKeep is the longest time for which connections are drained.
const MaxKeep = 24 * time.Hour

// loopback is the interface on which the old owner keeps a VIP.
const loopback = "lo"

// ErrNotOnLink is returned if the old owner is not on a directly connected network.
var ErrElsewhere = errors.New("the old owner is not on the same Ethernet")

// Config configures a Drainer.
type Config struct {
	StateFile  string       // records the addresses added to the loopback; must not be shared with another addr.Set
	Interfaces []string     // the interfaces of the VIPs, whose ARP sysctls Keep corrects
	Log        *slog.Logger // required
	Rest       func()       // called during bulk work, so that more urgent goroutines can run
}

// Drainer manages this host's connection draining in both roles: forwarding packets as a new owner, and keeping VIPs as an old owner.
// It is safe for concurrent use, but must be called from the network namespace in which New ran.
type Flows struct {
	log        *slog.Logger
	interfaces []string
	routes     *netlink.Handle
	loopback   *addr.Set
	wake       chan struct{} // capacity 1; makes Run recompute the next deadline

	mu        sync.Mutex // guards the fields below
	socket    socket
	kept      map[netip.Addr]time.Time // the VIPs on the loopback, with their deadlines
	guards    map[netip.Addr]time.Time // the elements of the nftables set "kept", with their expiry
	forwarded map[netip.Addr]target
	tables    map[string]bool // by family: whether the table exists and this process has written it
}

// target is the host to which the packets of a VIP are forwarded.
type target struct {
	host  netip.Addr // without zone
	index int
	ring  Ring
	until time.Time
}

// New returns a Drainer that takes over the kernel state of a previous process, with its deadlines. The caller must call Close, which
// leaves the kernel state in place.
func New(c Config) (*Flows, error) {
	routes, err := netlink.NewHandle(unix.NETLINK_ROUTE)
	if err != nil {
		return nil, fmt.Errorf("open a netlink socket: %w", err)
	}
	set, err := addr.New(addr.Config{StateFile: c.StateFile, Log: c.Log, Rest: c.Rest})
	if err != nil {
		routes.Close()
		return nil, err
	}
	f := &Flows{
		log: c.Log, interfaces: slices.Clone(c.Interfaces), routes: routes, loopback: set, wake: make(chan struct{}, 1),
		kept: map[netip.Addr]time.Time{}, guards: map[netip.Addr]time.Time{}, forwarded: map[netip.Addr]target{}, tables: map[string]bool{},
	}
	if err := f.adopt(); err != nil {
		f.Close()
		return nil, err
	}
	return f, nil
}

// Close closes the sockets.
func (f *Flows) Close() {
	f.loopback.Close()
	f.routes.Close()
	f.mu.Lock()
	defer f.mu.Unlock()
	f.socket.close()
}

func (f *Flows) adopt() error {
	held, err := f.loopback.Held()
	if err != nil {
		return err
	}
	now := time.Now()
	for _, a := range held {
		f.kept[a.IP] = now.Add(a.Lifetime)
	}
	for _, fam := range families() {
		found, err := fam.read(now)
		if err != nil {
			// Without nftables there is nothing to adopt; Available says why.
			f.log.Debug("read no forwarded flows", "family", fam.name, "err", err)
		}
		maps.Copy(f.forwarded, found)
		if len(f.guardsOf(fam)) == 0 {
			continue
		}
		// Rewrite the table, because an older release may have written it without the rules for packet copies (see Ring.Copies).
		if err := f.install(fam, f.of(fam)); err != nil {
			f.log.Debug("copies of packets cannot be distinguished from others", "family", fam.name, "err", err)
		}
	}
	return nil
}

// Available returns nil if the kernel can forward packets for the VIP's address family, and otherwise an error that names the missing
// feature. It tests this with a temporary nftables table.
func (f *Flows) Available(vip netip.Addr) error {
	fam, err := familyOf(vip)
	if err != nil {
		return err
	}
	return fam.available()
}

// Ring describes the forwarding ring: the hosts that may hold connections of a VIP, each of which forwards to the next. The zero value is a
// chain instead, in which each host forwards to the previous owner, over at most [MaxHops] hosts.
type Ring struct {
	Hosts int // the number of hosts including this one, at most [MaxHosts]
	// Copies allows packet copies. A host that is unsure whether a packet is its own then processes the packet, and also sends a marked
	// copy around the ring. Set it only if all hosts except the owner have called Keep, because other hosts would reset the connection.
	Copies bool
	// TakeoverID is a new number for each planned move to this host. It distinguishes the connections opened since that move from older
	// ones in TIME_WAIT. It is 0 if this host does not own the VIPs, or did not receive them from another host.
	Take uint32
}

// Forward calls ForwardInRing with the zero Ring, so that packets follow the chain of previous owners.
func (f *Flows) Forward(vips []netip.Addr, old netip.Addr, until time.Time) error {
	return f.Pass(vips, old, Ring{}, until)
}

// ForwardInRing forwards the VIPs' TCP packets that have no local socket to another host. The deadline may be at most [MaxKeep] away.
// A further call replaces the host and the deadline atomically.
//
// oldOwner is the other host's address on a shared network, in the same family as the VIPs. A link-local address needs this host's
// interface as its zone, so a link-local IPv4 address must be IPv4-mapped. The error wraps [ErrNotOnLink] if the host is behind a
// router.
//
// A packet that no host of the ring recognizes returns to the first host, which then processes it normally.
func (f *Flows) Pass(vips []netip.Addr, old netip.Addr, c Ring, until time.Time) error {
	if c.Hosts > MaxHosts {
		return fmt.Errorf("flows cannot be at %d hosts: want at most %d", c.Hosts, MaxHosts)
	}
	fam, err := familyOf(old)
	if err != nil {
		return err
	}
	for _, vip := range vips {
		if err := f.check(vip, old); err != nil {
			return err
		}
	}
	if err := checkDeadline(until); err != nil {
		return err
	}
	index, err := f.link(old)
	if err != nil {
		return err
	}
	some := map[netip.Addr]target{}
	for _, vip := range vips {
		some[vip.Unmap()] = target{host: old.WithZone("").Unmap(), index: index, ring: c, until: until}
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.put(fam, some) {
		return nil
	}
	next := f.of(fam)
	maps.Copy(next, some)
	return f.install(fam, next)
}

// updateTargets changes the targets of some VIPs in the existing table, without touching the other entries. If it returns false, the
// caller must rewrite the whole table.
func (f *Flows) put(fam family, some map[netip.Addr]target) bool {
	if !f.tables[fam.name] && len(f.of(fam)) == 0 {
		return false
	}
	old := map[netip.Addr]target{}
	now := time.Now()
	for vip := range some {
		if t := f.forwarded[vip]; t.until.After(now) {
			old[vip] = t
		}
	}
	if err := fam.replace(&f.socket, old, some, now); err != nil {
		f.log.Debug("rewrite the table", "family", fam.name, "err", err)
		return false
	}
	maps.Copy(f.forwarded, some)
	f.wakeUp()
	return true
}

func (f *Flows) check(vip, old netip.Addr) error {
	fam, err := familyOf(vip)
	if err != nil {
		return err
	}
	if other, _ := familyOf(old); other.name != fam.name {
		return fmt.Errorf("flows of %s cannot go to %s: name the old owner by an %s address on the VIP's network", vip, old, fam.label)
	}
	if vip.Unmap() == old.Unmap() {
		return fmt.Errorf("flows of %s cannot go to itself: name the old owner by an address of its own", vip)
	}
	return nil
}

func checkDeadline(until time.Time) error {
	if left := time.Until(until); left <= 0 || left > MaxKeep {
		return fmt.Errorf("keep flows for %s: want more than 0 and at most %s", left.Round(time.Second), MaxKeep)
	}
	return nil
}

// of returns the unexpired targets of a family.
func (f *Flows) of(fam family) map[netip.Addr]target {
	now := time.Now()
	found := map[netip.Addr]target{}
	for vip, t := range f.forwarded {
		if vip.Is4() == fam.isIPv4() && t.until.After(now) {
			found[vip] = t
		}
	}
	return found
}

// install rewrites the family's table with these targets and the kept VIPs. If there are none, it removes the table.
func (f *Flows) install(fam family, next map[netip.Addr]target) error {
	guards := f.guardsOf(fam)
	if err := fam.write(next, guards, time.Now()); err != nil {
		return err
	}
	f.tables[fam.name] = len(next)+len(guards) > 0
	maps.DeleteFunc(f.guards, func(vip netip.Addr, _ time.Time) bool { return vip.Is4() == fam.isIPv4() })
	maps.Copy(f.guards, guards)
	maps.DeleteFunc(f.forwarded, func(vip netip.Addr, _ target) bool { return vip.Is4() == fam.isIPv4() })
	maps.Copy(f.forwarded, next)
	f.wakeUp()
	return nil
}

// interfaceTo returns the index of the interface that leads to the old owner.
func (f *Flows) link(old netip.Addr) (int, error) {
	if zone := old.Zone(); zone != "" {
		l, err := f.routes.LinkByName(zone)
		if err != nil {
			return 0, fmt.Errorf("interface of the old owner %s: %w", old, err)
		}
		if ip := old.Unmap(); ip.Is4() { // without an on-link route, packets would go to the default gateway
			route := &netlink.Route{LinkIndex: l.Attrs().Index, Scope: netlink.SCOPE_LINK, Dst: netlink.NewIPNet(ip.AsSlice())}
			if err := f.routes.RouteReplace(route); err != nil {
				return 0, fmt.Errorf("route to the old owner %s: %w", old, err)
			}
		}
		return l.Attrs().Index, nil
	}
	if old.IsLinkLocalUnicast() && old.Is6() {
		return 0, fmt.Errorf("the old owner %s needs the interface behind it, as in %s%%eth0", old, old)
	}
	found, err := f.routes.RouteGet(old.AsSlice())
	if err != nil {
		return 0, fmt.Errorf("route to the old owner %s: %w", old, err)
	}
	for _, r := range found {
		if r.Type == unix.RTN_LOCAL {
			return 0, fmt.Errorf("the old owner %s is this host", old)
		}
		if len(r.Gw) == 0 && r.Via == nil && r.LinkIndex > 0 {
			return r.LinkIndex, nil
		}
	}
	return 0, fmt.Errorf("old owner %s: %w: it is behind a gateway", old, ErrElsewhere)
}

// LocalAddresses returns the addresses at which other hosts reach this host on an interface. It returns the zero address for a family
// that has none. For IPv4 it prefers an address that is not link-local, and for IPv6 the link-local address, without a zone. It skips
// VIPs and tentative, temporary or deprecated addresses. If the link has just come up, call it again a moment later.
func (f *Flows) Own(iface string, vips []netip.Addr) (v4, v6 netip.Addr, err error) {
	link, err := f.routes.LinkByName(iface)
	if err != nil {
		return v4, v6, fmt.Errorf("interface %s: %w", iface, err)
	}
	list, err := f.routes.AddrList(link, netlink.FAMILY_ALL)
	if err != nil {
		return v4, v6, fmt.Errorf("addresses of %s: %w", iface, err)
	}
	moves := map[netip.Addr]bool{} // a set, because there may be a thousand VIPs
	for _, vip := range vips {
		moves[vip] = true
	}
	for _, a := range list {
		ip, ok := netip.AddrFromSlice(a.IP)
		if ip = ip.Unmap(); !ok || a.Flags&unusable != 0 || moves[ip] {
			continue
		}
		switch {
		case ip.Is4() && (!v4.IsValid() || v4.IsLinkLocalUnicast()):
			v4 = ip
		case ip.Is6() && (!v6.IsValid() || ip.IsLinkLocalUnicast() && !v6.IsLinkLocalUnicast()):
			v6 = ip
		}
	}
	return v4, v6, nil
}

// unusableAddressFlags marks the addresses that do not work yet, or that will soon disappear.
const unusable = unix.IFA_F_TENTATIVE | unix.IFA_F_DADFAILED | unix.IFA_F_TEMPORARY | unix.IFA_F_DEPRECATED

// Keep is called on the old owner, before the VIPs leave their interface. It adds them to the loopback until the deadline, which may
// be at most [MaxKeep] away and is rounded up to a second. A further call changes the deadline. A failure for one VIP does not affect
// the others.
//
// Keep first corrects the ARP sysctls of the interfaces. If that fails, it keeps no IPv4 VIP, because this host would reply to ARP for it.
//
// Existing forwarding for the VIPs continues. From now on, this host also recognizes packet copies (see Ring.Copies), instead of
// responding to them with a reset.
func (f *Flows) Keep(vips []netip.Addr, until time.Time) error {
	if err := checkDeadline(until); err != nil {
		return err
	}
	quiet := f.silenceARP(vips)
	f.mu.Lock()
	defer f.mu.Unlock()
	var some []addr.Address
	for _, vip := range vips {
		if vip = vip.Unmap(); vip.Is6() || quiet == nil {
			f.kept[vip] = until
			some = append(some, addr.Address{IP: vip, Interface: loopback, Lifetime: time.Until(until)})
		}
	}
	for _, fam := range families() {
		if err := f.guard(fam, some); err != nil {
			f.log.Debug("copies of packets cannot be distinguished from others", "family", fam.name, "err", err)
		}
	}
	f.wakeUp()
	return errors.Join(quiet, f.loopback.Add(some))
}

// desiredKeptElements returns the VIPs that belong in the nftables set "kept", with the expiry of each element.
func (f *Flows) guardsOf(fam family) map[netip.Addr]time.Time {
	list := map[netip.Addr]time.Time{}
	for vip, until := range f.kept {
		if vip.Is4() == fam.isIPv4() && until.After(time.Now()) {
			list[vip] = guardTill(until)
		}
	}
	return list
}

// keptElementExpiry returns a time well after the address expires, so that the next move need not update the set element.
func guardTill(until time.Time) time.Time { return until.Add(slack + time.Until(until)) }

// updateKeptSet makes sure that the nftables set "kept" contains the addresses for at least as long as they are on the loopback.
func (f *Flows) guard(fam family, some []addr.Address) error {
	old := map[netip.Addr]time.Time{}
	guards := map[netip.Addr]time.Time{}
	for _, a := range some {
		needed := f.kept[a.IP].Add(slack)
		if a.IP.Is4() != fam.isIPv4() || !f.guards[a.IP].Before(needed) {
			continue
		}
		guards[a.IP] = guardTill(f.kept[a.IP])
		if until, known := f.guards[a.IP]; known && until.After(time.Now()) {
			old[a.IP] = until
		}
	}
	if len(guards) == 0 {
		return nil
	}
	if f.tables[fam.name] {
		err := fam.keep(&f.socket, old, guards, time.Now())
		if err == nil {
			maps.Copy(f.guards, guards)
			return nil
		}
		f.log.Debug("rewrite the table", "family", fam.name, "err", err)
	}
	return f.install(fam, f.of(fam))
}

// silenceARP makes sure that no interface answers ARP for an address of the loopback.
func (f *Flows) silenceARP(vips []netip.Addr) error {
	if !slices.ContainsFunc(vips, func(vip netip.Addr) bool { return vip.Unmap().Is4() }) {
		return nil
	}
	var complaints []error
	for _, iface := range f.interfaces {
		all, err := addr.Sysctls(iface)
		complaints = append(complaints, err)
		for _, s := range all {
			if s.Err != nil && s.AboutARP() {
				complaints = append(complaints, fmt.Errorf("flows are not kept: %s", s.Complaint()))
			}
		}
	}
	return errors.Join(complaints...)
}

// syncLoopback makes the addresses on the loopback match the kept VIPs that have not expired.
func (f *Flows) apply() error {
	now := time.Now()
	var desired []addr.Address
	for vip, until := range f.kept {
		if until.After(now) {
			desired = append(desired, addr.Address{IP: vip, Interface: loopback, Lifetime: until.Sub(now)})
		} else {
			delete(f.kept, vip)
		}
	}
	slices.SortFunc(desired, func(a, b addr.Address) int { return a.IP.Compare(b.IP) })
	return f.loopback.Apply(desired)
}

func (f *Flows) stop(vips []netip.Addr) error {
	var faults []error
	for _, fam := range families() {
		next := f.of(fam)
		before := len(next)
		for _, vip := range vips {
			delete(next, vip.Unmap())
		}
		if len(next) < before {
			faults = append(faults, f.install(fam, next))
		}
	}
	return errors.Join(faults...)
}

// Expire ends the draining of the VIPs now, in both roles.
func (f *Flows) Expire(vips []netip.Addr) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	for _, vip := range vips {
		delete(f.kept, vip.Unmap())
	}
	return errors.Join(f.stop(vips), f.apply())
}

// Sweep removes expired addresses and empty tables, including those left by a previous process. Call it at startup. It works even
// after a crash, because tables change atomically, and because an address is written to the state file before it is added to the
// kernel.
func (f *Flows) Sweep() error {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.sweep()
}

func (f *Flows) sweep() error {
	faults := []error{f.apply()}
	now := time.Now()
	maps.DeleteFunc(f.forwarded, func(_ netip.Addr, t target) bool { return !t.until.After(now) })
	for _, fam := range families() {
		next := f.of(fam)
		if len(next)+len(f.guardsOf(fam)) == 0 && fam.exists() {
			faults = append(faults, f.install(fam, next))
		}
	}
	return errors.Join(faults...)
}

// Clear ends all draining, in both roles, and removes everything.
func (f *Flows) Clear() error {
	f.mu.Lock()
	defer f.mu.Unlock()
	clear(f.kept)
	clear(f.forwarded)
	return f.sweep()
}

// expiryMargin allows for late expiry in the kernel, where an address can live up to a second longer than requested.
const slack = 2 * time.Second

// Run calls Sweep after each deadline until ctx is canceled, and always returns nil. It only cleans up: draining also ends on time
// without it.
func (f *Flows) Run(ctx context.Context) error {
	timer := time.NewTimer(0)
	defer timer.Stop()
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-f.wake:
		case <-timer.C:
			if err := f.Sweep(); err != nil {
				f.log.Warn("could not tidy up after forwarded flows", "err", err)
			}
		}
		if wait, pending := f.next(); pending {
			timer.Reset(wait + slack)
		}
	}
}

func (f *Flows) wakeUp() { wakeup.Send(f.wake) }

// untilNextDeadline returns the time until the earliest deadline, or false if nothing is being drained.
func (f *Flows) next() (time.Duration, bool) {
	f.mu.Lock()
	defer f.mu.Unlock()
	var first time.Time
	earlier := func(t time.Time) {
		if first.IsZero() || t.Before(first) {
			first = t
		}
	}
	for _, t := range f.forwarded {
		earlier(t.until)
	}
	for _, until := range f.kept {
		earlier(until)
	}
	if first.IsZero() {
		return 0, false
	}
	return max(time.Until(first), 0), true
}
