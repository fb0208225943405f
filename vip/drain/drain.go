// Package drain keeps established TCP connections alive after a move of a virtual IP address (VIP) between hosts. On the new owner,
// nftables forwards packets without a local socket to the old owner. The old owner keeps the VIP on its loopback interface, and responds to
// the clients directly. All kernel state expires by itself.
//
// In detail, a prerouting rule on the new owner matches TCP packets, other than an initial SYN, that belong to no local connection. It
// sends a duplicate to the old owner's hardware address, changing only the hop limit, and drops the original. The old owner finds the
// socket, because it still has the VIP. If several hosts may have the connection, they form a [Ring].
//
// The old owner must not attract the VIP's traffic. So it neither replies to ARP for the VIP (arp_ignore), nor uses the VIP in ARP requests
// (arp_announce). On its other interfaces, nftables rules do the same. IPv6 behaves like this by default.
//
// The hosts must be on one Ethernet segment. nginx must listen on the wildcard address: if it listened on the VIP itself, the rule would
// mistake the listening socket for a connection. nftables needs the socket and dup expressions, and the new owner's firewall must let
// untracked packets out.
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

// MaxDuration is the longest time for which connections are drained.
const MaxDuration = 24 * time.Hour

const loopback = "lo"

// ErrNotOnLink is returned if the old owner is not on a directly connected network.
var ErrNotOnLink = errors.New("the old owner is not on the same Ethernet")

// Config configures a Drainer.
type Config struct {
	StateFile  string       // records the addresses added to the loopback; must not be shared with another addr.Set
	Interfaces []string     // the interfaces of the VIPs, whose ARP sysctls Keep corrects
	Log        *slog.Logger // required
}

// Drainer manages this host's connection draining in both roles: forwarding packets as a new owner, and keeping VIPs as an old owner. When
// a VIP moves from host A to host B, A calls Keep, which puts the VIP on its loopback interface (a "kept" VIP), and B calls Forward with
// A's address. Each IP family has one nftables table, with the forwarding targets and a set of the kept VIPs.
//
// It is safe for concurrent use, but must be called from the network namespace in which New ran.
type Drainer struct {
	log               *slog.Logger
	interfaces        []string
	netlinkHandle     *netlink.Handle
	loopbackAddresses *addr.Set
	wake              chan struct{}

	mu                sync.Mutex // guards the fields below
	nftSocket         socket
	arpFilter         arpFilter
	loopbackDeadlines map[netip.Addr]time.Time
	// The nftables rules learn which VIPs are kept from a set named "kept". keptElementExpiries says when each element of that set expires.
	// That is later than the VIP's loopback deadline, so that a longer deadline rarely needs a change in nftables.
	keptElementExpiries map[netip.Addr]time.Time
	targetsByVIP        map[netip.Addr]target // by VIP: where its packets are forwarded
	tableWritten        map[string]bool       // by IP family: whether the table exists and this process has written it
}

type target struct {
	host      netip.Addr // without zone
	linkIndex int        // the interface that leads to the host
	ring      Ring
	until     time.Time
}

// New returns a Drainer that takes over the kernel state of a previous process, with its deadlines. The caller must call Close, which
// leaves the kernel state in place.
func New(c Config) (*Drainer, error) {
	netlinkHandle, err := netlink.NewHandle(unix.NETLINK_ROUTE)
	if err != nil {
		return nil, fmt.Errorf("open a netlink socket: %w", err)
	}
	loopbackAddresses, err := addr.New(addr.Config{StateFile: c.StateFile, Log: c.Log})
	if err != nil {
		netlinkHandle.Close()
		return nil, err
	}
	d := &Drainer{
		log:                 c.Log,
		interfaces:          slices.Clone(c.Interfaces),
		netlinkHandle:       netlinkHandle,
		loopbackAddresses:   loopbackAddresses,
		wake:                make(chan struct{}, 1),
		loopbackDeadlines:   map[netip.Addr]time.Time{},
		keptElementExpiries: map[netip.Addr]time.Time{},
		targetsByVIP:        map[netip.Addr]target{},
		tableWritten:        map[string]bool{},
	}
	if err := d.adoptKernelState(); err != nil {
		d.Close()
		return nil, err
	}
	return d, nil
}

func (d *Drainer) Close() {
	d.loopbackAddresses.Close()
	d.netlinkHandle.Close()
	d.mu.Lock()
	defer d.mu.Unlock()
	d.nftSocket.close()
}

func (d *Drainer) adoptKernelState() error {
	held, err := d.loopbackAddresses.Held()
	if err != nil {
		return err
	}
	now := time.Now()
	for _, a := range held {
		d.loopbackDeadlines[a.IP] = now.Add(a.Lifetime)
	}
	for _, fam := range families() {
		found, err := fam.readTargets(now)
		if err != nil {
			// Without nftables there is nothing to adopt; Available says why.
			d.log.Debug("read no forwarded flows", "family", fam.name, "err", err)
		}
		maps.Copy(d.targetsByVIP, found)
		keepsVIPs := len(d.desiredKeptElements(fam)) > 0
		if !keepsVIPs {
			continue
		}
		// Rewrite the table, because a firewall may have flushed it while no process ran. A host that keeps VIPs needs
		// its rules: another host may process a packet, and still send a marked copy of it here (see Ring.Copies).
		if err := d.rewriteTable(fam, d.activeTargets(fam)); err != nil {
			d.log.Debug("copies of packets cannot be distinguished from others", "family", fam.name, "err", err)
		}
	}
	return nil
}

// Available returns nil if the kernel can forward packets for the VIP's address family, and otherwise an error that names the missing
// feature. It tests this with a temporary nftables table.
func (d *Drainer) Available(vip netip.Addr) error {
	fam, err := familyOf(vip)
	if err != nil {
		return err
	}
	return fam.checkKernelSupport()
}

// Ring describes how a packet finds its connection if several hosts may hold connections of a VIP. These hosts form a ring, in which each
// forwards to the next.
//
// The zero value means that there is no ring. Each host then forwards to the host from which it got the VIP, so a packet visits the
// previous owners from the newest to the oldest. At most [MaxHops] hosts forward it.
type Ring struct {
	Hosts int // the number of hosts including this one, at most [MaxHosts]
	// Copies lets a host process a packet itself, and also send a marked copy of it around the ring. A host needs that if the packet matches
	// a socket in TIME_WAIT: the packet may belong to that socket, or to a newer connection with the same ports on another host.
	//
	// Set Copies only if all hosts except the owner have called Keep. Keep installs the rules that recognize the mark. A host without those
	// rules would respond to a copy with a TCP reset.
	Copies bool
	// TakeoverID avoids needless copies. It numbers the moves of the VIPs to this host. The host records each new connection under the
	// current number. Such a connection began here after the move, so no other host can have it, and its packets need no copy.
	//
	// TakeoverID is 0 if this host does not own the VIPs, or has not recorded all connections that are being opened.
	TakeoverID uint32
}

func (d *Drainer) Forward(vips []netip.Addr, oldOwner netip.Addr, until time.Time) error {
	return d.ForwardInRing(vips, oldOwner, Ring{}, until)
}

// ForwardInRing forwards the VIPs' TCP packets that have no local socket to another host. The deadline may be at most [MaxDuration] away.
// A further call replaces the host and the deadline atomically.
//
// nextHost is the address of the host that gets the packets: the next host in the ring or, without a ring, the previous owner. Error
// messages call it "the old owner" in both cases. The address must be on a shared network, and in the same family as the VIPs. The error
// wraps [ErrNotOnLink] if the host is behind a router.
//
// If nextHost is link-local, its zone must name this host's interface, as in fe80::2%eth0. Only IPv6 addresses can have a zone, so write
// a link-local IPv4 address in its IPv4-mapped form, as in ::ffff:169.254.0.2%eth0.
//
// A packet that no host of the ring recognizes returns to the first host, which then processes it normally.
func (d *Drainer) ForwardInRing(vips []netip.Addr, nextHost netip.Addr, ring Ring, until time.Time) error {
	if ring.Hosts > MaxHosts {
		return fmt.Errorf("flows cannot be forwarded to %d hosts: the limit is %d", ring.Hosts, MaxHosts)
	}
	fam, err := familyOf(nextHost)
	if err != nil {
		return err
	}
	for _, vip := range vips {
		if err := d.validateTarget(vip, nextHost); err != nil {
			return err
		}
	}
	if err := checkDeadline(until); err != nil {
		return err
	}
	linkIndex, err := d.interfaceTo(nextHost)
	if err != nil {
		return err
	}
	targets := map[netip.Addr]target{}
	for _, vip := range vips {
		targets[vip.Unmap()] = target{host: nextHost.WithZone("").Unmap(), linkIndex: linkIndex, ring: ring, until: until}
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	// Try to update the existing table first, because that is faster than rewriting it.
	if updated := d.updateTargets(fam, targets); updated {
		return nil
	}
	allTargets := d.activeTargets(fam)
	maps.Copy(allTargets, targets)
	return d.rewriteTable(fam, allTargets)
}

// updateTargets changes the targets of some VIPs in the existing table, without touching the other entries. If it returns false, the
// caller must rewrite the whole table.
func (d *Drainer) updateTargets(fam family, targets map[netip.Addr]target) bool {
	// The table is known to exist only if this process has written it, or has found targets in it at startup.
	tableIsKnown := d.tableWritten[fam.name] || len(d.activeTargets(fam)) > 0
	if !tableIsKnown {
		return false
	}
	// The old entries of these VIPs must be deleted, except for expired entries, which the kernel has already removed.
	toDelete := map[netip.Addr]target{}
	now := time.Now()
	for vip := range targets {
		if t := d.targetsByVIP[vip]; t.until.After(now) {
			toDelete[vip] = t
		}
	}
	if err := fam.replaceTargets(&d.nftSocket, toDelete, targets, now); err != nil {
		d.log.Debug("rewrite the table", "family", fam.name, "err", err)
		return false
	}
	maps.Copy(d.targetsByVIP, targets)
	d.wakeUp()
	return true
}

func (d *Drainer) validateTarget(vip, nextHost netip.Addr) error {
	fam, err := familyOf(vip)
	if err != nil {
		return err
	}
	if other, _ := familyOf(nextHost); other.name != fam.name {
		return fmt.Errorf("flows of %s cannot go to %s: use the old owner's %s address on the VIP's network", vip, nextHost, fam.label)
	}
	if vip.Unmap() == nextHost.Unmap() {
		return fmt.Errorf("flows of %s cannot be forwarded to that same address: use the old owner's own address", vip)
	}
	return nil
}

func checkDeadline(until time.Time) error {
	if left := time.Until(until); left <= 0 || left > MaxDuration {
		return fmt.Errorf("cannot keep flows for %s: the time must be more than 0 and at most %s", left.Round(time.Second), MaxDuration)
	}
	return nil
}

func (d *Drainer) activeTargets(fam family) map[netip.Addr]target {
	now := time.Now()
	found := map[netip.Addr]target{}
	for vip, t := range d.targetsByVIP {
		if vip.Is4() == fam.IsIPv4() && t.until.After(now) {
			found[vip] = t
		}
	}
	return found
}

func (d *Drainer) rewriteTable(fam family, targets map[netip.Addr]target) error {
	keptElements := d.desiredKeptElements(fam)
	if err := fam.writeTable(targets, keptElements, time.Now()); err != nil {
		return err
	}
	d.tableWritten[fam.name] = len(targets)+len(keptElements) > 0
	maps.DeleteFunc(d.keptElementExpiries, func(vip netip.Addr, _ time.Time) bool { return vip.Is4() == fam.IsIPv4() })
	maps.Copy(d.keptElementExpiries, keptElements)
	maps.DeleteFunc(d.targetsByVIP, func(vip netip.Addr, _ target) bool { return vip.Is4() == fam.IsIPv4() })
	maps.Copy(d.targetsByVIP, targets)
	d.wakeUp()
	return nil
}

func (d *Drainer) interfaceTo(nextHost netip.Addr) (int, error) {
	if zone := nextHost.Zone(); zone != "" {
		l, err := d.netlinkHandle.LinkByName(zone)
		if err != nil {
			return 0, fmt.Errorf("interface of the old owner %s: %w", nextHost, err)
		}
		if ip := nextHost.Unmap(); ip.Is4() { // without an on-link route, packets would go to the default gateway
			route := &netlink.Route{LinkIndex: l.Attrs().Index, Scope: netlink.SCOPE_LINK, Dst: netlink.NewIPNet(ip.AsSlice())}
			if err := d.netlinkHandle.RouteReplace(route); err != nil {
				return 0, fmt.Errorf("route to the old owner %s: %w", nextHost, err)
			}
		}
		return l.Attrs().Index, nil
	}
	if nextHost.IsLinkLocalUnicast() && nextHost.Is6() {
		return 0, fmt.Errorf("the address %s of the old owner needs an interface as its zone, as in %s%%eth0", nextHost, nextHost)
	}
	found, err := d.netlinkHandle.RouteGet(nextHost.AsSlice())
	if err != nil {
		return 0, fmt.Errorf("route to the old owner %s: %w", nextHost, err)
	}
	for _, r := range found {
		if r.Type == unix.RTN_LOCAL {
			return 0, fmt.Errorf("the old owner %s is this host", nextHost)
		}
		if len(r.Gw) == 0 && r.Via == nil && r.LinkIndex > 0 {
			return r.LinkIndex, nil
		}
	}
	return 0, fmt.Errorf("old owner %s: %w: it is behind a gateway", nextHost, ErrNotOnLink)
}

// LocalAddresses returns the addresses at which other hosts reach this host on an interface. It returns the zero address for a family
// that has none. For IPv4 it prefers an address that is not link-local, and for IPv6 the link-local address, without a zone. It skips
// VIPs and tentative, temporary or deprecated addresses. If the link has just come up, call it again a moment later.
func (d *Drainer) LocalAddresses(iface string, vips []netip.Addr) (v4, v6 netip.Addr, err error) {
	link, err := d.netlinkHandle.LinkByName(iface)
	if err != nil {
		return v4, v6, fmt.Errorf("interface %s: %w", iface, err)
	}
	list, err := d.netlinkHandle.AddrList(link, netlink.FAMILY_ALL)
	if err != nil {
		return v4, v6, fmt.Errorf("addresses of %s: %w", iface, err)
	}
	isVIP := map[netip.Addr]bool{} // a set, because there may be a thousand VIPs
	for _, vip := range vips {
		isVIP[vip] = true
	}
	for _, a := range list {
		ip, ok := netip.AddrFromSlice(a.IP)
		ip = ip.Unmap()
		if !ok || a.Flags&unusableAddressFlags != 0 || isVIP[ip] {
			continue
		}
		if ip.Is4() {
			if !v4.IsValid() || v4.IsLinkLocalUnicast() {
				v4 = ip
			}
			continue
		}
		isFirstLinkLocal := ip.IsLinkLocalUnicast() && !v6.IsLinkLocalUnicast()
		if !v6.IsValid() || isFirstLinkLocal {
			v6 = ip
		}
	}
	return v4, v6, nil
}

const unusableAddressFlags = unix.IFA_F_TENTATIVE | unix.IFA_F_DADFAILED | unix.IFA_F_TEMPORARY | unix.IFA_F_DEPRECATED

// Keep is called on the old owner, before the VIPs leave their interface. It adds them to the loopback until the deadline, which may
// be at most [MaxDuration] away and is rounded up to a second. A further call changes the deadline. A failure for one VIP does not affect
// the others.
//
// Keep first corrects the ARP sysctls of the interfaces. If that fails, it keeps no IPv4 VIP, because this host would reply to ARP for it.
//
// Existing forwarding for the VIPs continues. From now on, this host also recognizes packet copies (see Ring.Copies), instead of
// responding to them with a reset.
func (d *Drainer) Keep(vips []netip.Addr, until time.Time) error {
	if err := checkDeadline(until); err != nil {
		return err
	}
	arpErr := d.silenceARP(vips)
	d.mu.Lock()
	defer d.mu.Unlock()
	var addresses []addr.Address
	for _, vip := range vips {
		vip = vip.Unmap()
		isSafeToKeep := vip.Is6() || arpErr == nil // IPv6 does not use ARP
		if isSafeToKeep {
			d.loopbackDeadlines[vip] = until
			addresses = append(addresses, addr.Address{IP: vip, Interface: loopback, Lifetime: time.Until(until)})
		}
	}
	// A failure is only logged, because the set "kept" is needed only to recognize packet copies.
	for _, fam := range families() {
		if err := d.updateKeptSet(fam, addresses); err != nil {
			d.log.Debug("copies of packets cannot be distinguished from others", "family", fam.name, "err", err)
		}
	}
	d.hideOnOtherPorts()
	d.wakeUp()
	return errors.Join(arpErr, d.loopbackAddresses.Add(addresses))
}

// A failure is only logged, because most hosts have no second port on the VIPs' network.
func (d *Drainer) hideOnOtherPorts() {
	if err := d.arpFilter.update(d.loopbackDeadlines); err != nil {
		d.log.Warn("a second port may answer ARP for a VIP that has moved away: set net.ipv4.conf.all.arp_ignore=1", "err", err)
	}
}

func (d *Drainer) desiredKeptElements(fam family) map[netip.Addr]time.Time {
	list := map[netip.Addr]time.Time{}
	for vip, until := range d.loopbackDeadlines {
		if vip.Is4() == fam.IsIPv4() && until.After(time.Now()) {
			list[vip] = keptElementExpiry(until)
		}
	}
	return list
}

// The set element lives twice as long as needed, plus expiryMargin, so that extending the deadline rarely needs a change in nftables.
func keptElementExpiry(deadline time.Time) time.Time {
	remaining := time.Until(deadline)
	return deadline.Add(remaining + expiryMargin)
}

func (d *Drainer) updateKeptSet(fam family, addresses []addr.Address) error {
	// An element is extended by deleting it and adding it again.
	toDelete := map[netip.Addr]time.Time{}
	toAdd := map[netip.Addr]time.Time{}
	for _, a := range addresses {
		if a.IP.Is4() != fam.IsIPv4() {
			continue
		}
		deadline := d.loopbackDeadlines[a.IP]
		currentExpiry := d.keptElementExpiries[a.IP] // the zero time if there is no element
		expiresTooEarly := currentExpiry.Before(deadline.Add(expiryMargin))
		if !expiresTooEarly {
			continue
		}
		toAdd[a.IP] = keptElementExpiry(deadline)
		if currentExpiry.After(time.Now()) {
			toDelete[a.IP] = currentExpiry
		}
	}
	if len(toAdd) == 0 {
		return nil
	}
	// Try to update the existing table first, because that is faster than rewriting it.
	if d.tableWritten[fam.name] {
		err := fam.replaceKept(&d.nftSocket, toDelete, toAdd, time.Now())
		if err == nil {
			maps.Copy(d.keptElementExpiries, toAdd)
			return nil
		}
		d.log.Debug("rewrite the table", "family", fam.name, "err", err)
	}
	return d.rewriteTable(fam, d.activeTargets(fam))
}

// silenceARP makes sure that no interface of a VIP answers ARP for an address of the loopback.
func (d *Drainer) silenceARP(vips []netip.Addr) error {
	if !slices.ContainsFunc(vips, func(vip netip.Addr) bool { return vip.Unmap().Is4() }) {
		return nil
	}
	var errs []error
	for _, iface := range d.interfaces {
		sysctls, err := addr.EnsureSysctls(iface)
		errs = append(errs, err)
		for _, s := range sysctls {
			if s.Err != nil && s.AffectsARP() {
				errs = append(errs, fmt.Errorf("open connections are not kept: %s", s.Warning()))
			}
		}
	}
	return errors.Join(errs...)
}

func (d *Drainer) syncLoopback() error {
	now := time.Now()
	var desired []addr.Address
	for vip, until := range d.loopbackDeadlines {
		if until.After(now) {
			desired = append(desired, addr.Address{IP: vip, Interface: loopback, Lifetime: until.Sub(now)})
		} else {
			delete(d.loopbackDeadlines, vip)
		}
	}
	slices.SortFunc(desired, func(a, b addr.Address) int { return a.IP.Compare(b.IP) })
	return d.loopbackAddresses.Apply(desired)
}

// StopForwarding makes this host process all packets of the VIPs itself.
func (d *Drainer) StopForwarding(vips []netip.Addr) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.stopForwarding(vips)
}

func (d *Drainer) stopForwarding(vips []netip.Addr) error {
	var errs []error
	for _, fam := range families() {
		remaining, stopped := d.activeTargets(fam), map[netip.Addr]target{}
		for _, vip := range vips {
			if t, found := remaining[vip.Unmap()]; found {
				stopped[vip.Unmap()] = t
				delete(remaining, vip.Unmap())
			}
		}
		if len(stopped) == 0 {
			continue
		}
		// Rewriting the table is slower, and forgets the connections that were opened. It also removes a table that has become empty.
		isStillNeeded := len(remaining)+len(d.desiredKeptElements(fam)) > 0
		if !isStillNeeded || fam.replaceTargets(&d.nftSocket, stopped, nil, time.Now()) != nil {
			errs = append(errs, d.rewriteTable(fam, remaining))
			continue
		}
		maps.DeleteFunc(d.targetsByVIP, func(vip netip.Addr, _ target) bool { _, isStopped := stopped[vip]; return isStopped })
	}
	return errors.Join(errs...)
}

// Expire ends the draining of the VIPs now, in both roles.
func (d *Drainer) Expire(vips []netip.Addr) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	for _, vip := range vips {
		delete(d.loopbackDeadlines, vip.Unmap())
	}
	return errors.Join(d.stopForwarding(vips), d.syncLoopback())
}

// Sweep removes expired addresses and empty tables, including those left by a previous process. Call it at startup. It works even
// after a crash, because tables change atomically, and because an address is written to the state file before it is added to the
// kernel.
func (d *Drainer) Sweep() error {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.sweep()
}

func (d *Drainer) sweep() error {
	errs := []error{d.syncLoopback()}
	d.hideOnOtherPorts()
	now := time.Now()
	maps.DeleteFunc(d.targetsByVIP, func(_ netip.Addr, t target) bool { return !t.until.After(now) })
	for _, fam := range families() {
		targets := d.activeTargets(fam)
		if len(targets)+len(d.desiredKeptElements(fam)) == 0 && fam.tableExists() {
			errs = append(errs, d.rewriteTable(fam, targets)) // with nothing to write, this removes the table
		}
	}
	return errors.Join(errs...)
}

// Clear ends all draining, in both roles, and removes everything.
func (d *Drainer) Clear() error {
	d.mu.Lock()
	defer d.mu.Unlock()
	clear(d.loopbackDeadlines)
	clear(d.targetsByVIP)
	return d.sweep()
}

// expiryMargin allows for late expiry in the kernel, where an address can live up to a second longer than requested.
const expiryMargin = 2 * time.Second

// Run calls Sweep after each deadline until ctx is canceled, and always returns nil. It only cleans up: draining also ends on time
// without it.
func (d *Drainer) Run(ctx context.Context) error {
	timer := time.NewTimer(0)
	defer timer.Stop()
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-d.wake:
		case <-timer.C:
			if err := d.Sweep(); err != nil {
				d.log.Warn("could not tidy up after forwarded flows", "err", err)
			}
		}
		if wait, pending := d.untilNextDeadline(); pending {
			timer.Reset(wait + expiryMargin)
		}
	}
}

func (d *Drainer) wakeUp() { wakeup.Send(d.wake) }

func (d *Drainer) untilNextDeadline() (time.Duration, bool) {
	d.mu.Lock()
	defer d.mu.Unlock()
	var earliest time.Time
	consider := func(t time.Time) {
		if earliest.IsZero() || t.Before(earliest) {
			earliest = t
		}
	}
	for _, t := range d.targetsByVIP {
		consider(t.until)
	}
	for _, until := range d.loopbackDeadlines {
		consider(until)
	}
	if earliest.IsZero() {
		return 0, false
	}
	return max(time.Until(earliest), 0), true
}
