// Package drain drains established TCP connections after a planned move of a VIP. On the new owner, nftables forwards packets without a local
// socket to the old owner. The old owner keeps the VIP on its loopback interface and answers the clients directly. All kernel state expires by
// itself. The package decides nothing; daemon/vipd runs it.
//
// A client's packet reaches the new owner. A prerouting rule matches TCP packets, other than a first SYN, for which the socket lookup finds at
// most a listener. It sends a copy to another host's hardware address, changing only the hop limit, and drops the original. That host finds
// the socket, because it has the VIP on its loopback. It neither answers ARP for the VIP (arp_ignore) nor uses it in requests (arp_announce);
// IPv6 behaves so by default. If several hosts may have the connection, they form a [Ring].
//
// The hosts must be on one Ethernet. The proxy must listen on the wildcard address, because a listener on the VIP cannot be told from a
// connection. nftables needs the socket and dup expressions, and the new owner's firewall must let untracked packets out.
//
// Routers may send the packets of an address that BGP announces to any host, at any time. For those, the ring goes through a [Tunnel].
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

// loopback is where the old owner has the VIP.
const loopback = "lo"

// ErrElsewhere says that the old owner is not on a network of this host.
var ErrElsewhere = errors.New("the old owner is not on the same Ethernet")

// Config is what Flows need.
type Config struct {
	StateFile  string       // lists the addresses on the loopback; like that of addr.Config, but a separate file
	Interfaces []string     // the interfaces of the VIPs, whose ARP settings are set or reported
	Log        *slog.Logger // required
	Rest       func()       // as that of addr.Config
}

// Flows is this host's connection draining, in both roles. Its methods may be called from any goroutine. They act in the network namespace of
// the calling thread, which must be that of New.
type Flows struct {
	log        *slog.Logger
	interfaces []string
	routes     *netlink.Handle
	loopback   *addr.Set
	wake       chan struct{} // capacity 1: one token is enough to look again

	mu        sync.Mutex // guards what follows
	socket    socket
	kept      map[netip.Addr]time.Time
	guards    map[netip.Addr]time.Time // what the tables' sets of kept VIPs hold
	forwarded map[netip.Addr]target
	tables    map[string]bool // by family: the table is there, and this process has written it
}

// target is where the flows of a VIP are sent on.
type target struct {
	host  netip.Addr // without zone
	index int        // of the interface
	ring  Ring
	until time.Time
}

// New adopts what a previous process left, which lasts until its deadlines. The caller must call Close, which changes nothing in the kernel.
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
		// The table may be from a release without copies.
		if err := f.install(fam, f.of(fam)); err != nil {
			f.log.Debug("copies of packets cannot be distinguished from others", "family", fam.name, "err", err)
		}
	}
	return nil
}

// Available says whether this host could forward flows of such a VIP: nil, or the reason why not, with what is
// missing. It tries in the kernel and leaves nothing behind.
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
	Hosts int // this one included, at most [MaxHosts]
	// Copies means that all hosts but the owner have called Keep for the VIP, and so recognize a copy.
	Copies bool
	// Take is a new number for each planned move to this host. It tells connections that began since then from older ones in TIME_WAIT. It is
	// 0 if this host does not own the VIPs, or did not get them from another host.
	Take uint32
}

// Forward is Pass along a chain.
func (f *Flows) Forward(vips []netip.Addr, old netip.Addr, until time.Time) error {
	return f.Pass(vips, old, Ring{}, until)
}

// Pass forwards TCP packets for the VIPs that have no local socket to another host, until the deadline, at most [MaxKeep] from now. old is
// that host's address in a shared network, of the VIPs' family. A link-local one has this host's interface as its zone, and is written as
// IPv4-mapped if it is IPv4. Another call changes host and deadline atomically. The error wraps [ErrElsewhere] if the host is not on the link.
//
// A packet that no host of the ring knows returns to the first one, which answers it as usual.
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

// put replaces the targets of some VIPs in an existing table, at no cost for the others. If it returns false, the whole table must be written.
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

// link finds the interface that the old owner is on.
func (f *Flows) link(old netip.Addr) (int, error) {
	if zone := old.Zone(); zone != "" {
		l, err := f.routes.LinkByName(zone)
		if err != nil {
			return 0, fmt.Errorf("interface of the old owner %s: %w", old, err)
		}
		if ip := old.Unmap(); ip.Is4() { // the kernel would send it to the default gateway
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

// Own returns the addresses at which other hosts on the interface's network reach this one, or the zero address for a family without one. For
// IPv4 it prefers an address that is not link-local. For IPv6 it prefers the link-local one, without a zone. It skips VIPs and tentative,
// temporary or deprecated addresses, so ask again shortly after a link has come up.
func (f *Flows) Own(iface string, vips []netip.Addr) (v4, v6 netip.Addr, err error) {
	link, err := f.routes.LinkByName(iface)
	if err != nil {
		return v4, v6, fmt.Errorf("interface %s: %w", iface, err)
	}
	list, err := f.routes.AddrList(link, netlink.FAMILY_ALL)
	if err != nil {
		return v4, v6, fmt.Errorf("addresses of %s: %w", iface, err)
	}
	moves := map[netip.Addr]bool{} // there may be a thousand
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

// unusable are the flags of addresses that do not answer yet, or not for long.
const unusable = unix.IFA_F_TENTATIVE | unix.IFA_F_DADFAILED | unix.IFA_F_TEMPORARY | unix.IFA_F_DEPRECATED

// Keep makes the old owner keep the VIPs on the loopback until the deadline, at most [MaxKeep] from now and rounded up to a second. Call it
// before the VIPs leave their interface. It first corrects the ARP settings of the interfaces, and keeps no IPv4 VIP if that fails, because
// this host would answer ARP for it. Another call changes the deadline. A failure for one VIP does not affect the others.
//
// Forwarding for the VIPs goes on. From now on this host recognizes copies of packets that another host answers, which it would otherwise
// reset.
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

// guardsOf are the elements that the set of kept VIPs should have.
func (f *Flows) guardsOf(fam family) map[netip.Addr]time.Time {
	list := map[netip.Addr]time.Time{}
	for vip, until := range f.kept {
		if vip.Is4() == fam.isIPv4() && until.After(time.Now()) {
			list[vip] = guardTill(until)
		}
	}
	return list
}

// guardTill is well after the address expires, so that the next move need not change the element.
func guardTill(until time.Time) time.Time { return until.Add(slack + time.Until(until)) }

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

// apply makes the loopback hold what is kept.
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

// Sweep removes empty tables that a dead process left, and the entries of expired addresses. Call it at the start. It works however the
// previous process ended, because the table changes atomically, and an address is in the state file before it is in the kernel.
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

// slack is what the kernel may be late by: an address lives up to a second longer than asked for.
const slack = 2 * time.Second

// Run sweeps after each deadline until ctx ends, and returns nil. It only tidies up; nothing depends on it.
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

// next is how long it is to the next deadline.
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
