package vipd

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"headgate/api/vipclient"
	"headgate/config"
	"headgate/vip/addr"
	"headgate/vip/drain"
	"headgate/vip/election"
	"headgate/vip/speaker"
)

// drainer keeps TCP connections alive when a virtual IP (VIP) is moved to another host on purpose. It uses vip/drain.
// The old owner keeps the address on its loopback interface, and the new owner forwards packets for which it has no socket.
// Both steps happen before the address moves. If only the old owner's VIP process has crashed, its nginx gets crashGrace to finish.
//
// After moves from A to B to C, all three hosts may have connections. They form a ring, in which each host forwards to the next, until
// the packet finds its socket. If no ring is possible, they form a chain of previous owners: C forwards to B, and B to A.
// The "speaker" is the state machine that moves the VIPs, and calls the drainer.
type drainer struct {
	throttle          func()         // called between kernel updates
	flows             *drain.Drainer // programs the kernel; nil if draining is off
	keepDuration      time.Duration  // how long connections are kept after a move
	log               *slog.Logger
	configured        drainableVIPs                 // the VIPs from headgate.yaml
	current           atomic.Pointer[drainableVIPs] // configured, plus the addresses of Services
	interfacesChanged chan struct{}                 // signals that the interfaces in current have changed; capacity 1
	unavailable       map[bool]string               // by IP family, as in whyUnavailable[address.Is6()]
	queue             chan forwardUpdate            // updates that run applies in the background
	host              election.Host
	addressesOf       func(host string) []netip.Addr // returns the addresses of another host

	// These maps are keyed by VIP name. Only the speaker's goroutine uses them.
	holders     map[string][]speaker.Holder // the other hosts of the ring; nil if there is no ring
	nextHops    map[string]nextHop
	takeoverIDs map[string]uint32 // a random ID for the latest handover to this host

	mu    sync.Mutex      // guards owned
	owned map[string]bool // whether this host owns each VIP

	updateMu     sync.Mutex     // guards lastSequence; held while a queued update is applied
	lastSequence map[string]int // sequence number of the newest update for each VIP
}

// nextHop is where packets without a local connection are forwarded.
type nextHop struct {
	to        election.Host
	ring      drain.Ring
	updatedAt time.Time
}

// forwardUpdate tells the kernel where to forward a VIP's packets. A newer update for the same VIP supersedes it.
type forwardUpdate struct {
	vip      string
	targets  []netip.Addr // the addresses of the next host
	ring     drain.Ring
	until    time.Time
	sequence int
}

// maxQueued is the capacity of the update queue. If it is full, the speaker's goroutine applies the update itself.
const maxQueued = 16

// crashGrace is how long packets are forwarded to a host whose VIP process has crashed. That host keeps the address for as long.
// It is short, because nginx may have died there too.
const crashGrace = 2 * time.Second

// errNoAddress means that there is no address at which to reach the old owner.
var errNoAddress = errors.New("the old owner reported no address in a network of this host")

// newDrainer never fails. If draining is not possible, a move cuts connections, as it does with VRRP.
func newDrainer(c config.Config, host, stateFile string, log *slog.Logger, throttle func()) *drainer {
	d := &drainer{
		keepDuration: time.Duration(c.VIP.KeepFlows), log: log, interfacesChanged: make(chan struct{}, 1),
		configured:  drainableVIPs{vips: map[string][]netip.Addr{}, interfaces: map[string]string{}},
		unavailable: map[bool]string{}, queue: make(chan forwardUpdate, maxQueued), lastSequence: map[string]int{}, owned: map[string]bool{},
		host: election.Host(host), holders: map[string][]speaker.Holder{}, nextHops: map[string]nextHop{}, takeoverIDs: map[string]uint32{},
		addressesOf: func(string) []netip.Addr { return nil }, throttle: throttle,
	}
	// OnLink selects the VIPs that are announced by ARP or NDP, and not by BGP.
	for _, g := range c.OnLink().All() {
		d.configured.interfaces[g.Name] = g.Interface
		for _, text := range g.Addresses {
			if p, err := config.ParseVIP(text); err == nil { // validated before
				d.configured.vips[g.Name] = append(d.configured.vips[g.Name], p.Addr())
				d.configured.all = append(d.configured.all, p.Addr())
			}
		}
	}
	d.current.Store(&d.configured)
	// Draining is turned off, or there is no other host.
	if d.keepDuration == 0 || len(c.Gossip.Peers) == 0 {
		return d
	}
	f, err := drain.New(drain.Config{StateFile: stateFile, Interfaces: c.OnLink().Interfaces(), Log: log, Yield: throttle})
	if err != nil {
		log.Warn("connections are cut by planned moves", "err", err)
		const ipv4, ipv6 = false, true
		d.unavailable[ipv4] = err.Error()
		d.unavailable[ipv6] = err.Error()
		return d
	}
	d.flows = f
	d.checkKernelSupport()
	return d
}

// checkKernelSupport records, for each IP family in use, whether the kernel supports draining.
func (k *drainer) checkKernelSupport() {
	for _, ipv6 := range []bool{false, true} {
		i := slices.IndexFunc(k.configured.all, func(a netip.Addr) bool { return a.Is6() == ipv6 })
		if i < 0 {
			continue
		}
		if err := k.flows.Available(k.configured.all[i]); err != nil {
			k.unavailable[ipv6] = err.Error()
			k.log.Warn("connections are cut by planned moves to this host", "ipv6", ipv6, "err", err)
		}
	}
}

// ownAddresses returns the addresses at which other hosts can reach this host on the VIPs' networks.
func (k *drainer) ownAddresses() []netip.Addr {
	if k.flows == nil {
		return nil
	}
	var list []netip.Addr
	for _, name := range distinctValues(k.current.Load().interfaces) {
		v4, v6, err := k.flows.LocalAddresses(name, k.current.Load().all)
		if err != nil {
			continue // A missing interface has no VIPs either.
		}
		for _, a := range []netip.Addr{v4, v6} {
			if a.IsValid() {
				list = append(list, a.WithZone(""))
			}
		}
	}
	return list
}

func distinctValues(names map[string]string) []string {
	var list []string
	for _, name := range names {
		list = append(list, name)
	}
	slices.Sort(list)
	return slices.Compact(list)
}

// onTransition updates draining when this host gains or loses a VIP. It runs in the speaker's goroutine, because the kernel must be
// ready before the addresses are announced or removed.
func (k *drainer) onTransition(t speaker.Transition) {
	now := time.Now()
	k.mu.Lock()
	k.owned[t.VIP] = t.To == speaker.Active
	k.mu.Unlock()
	delete(k.takeoverIDs, t.VIP)
	if t.To == speaker.Active && t.Reason == speaker.HandedOver {
		k.takeoverIDs[t.VIP] = rand.Uint32() | 1 // only needs to be new and nonzero
	}
	switch {
	case k.flows == nil, len(k.addresses(t.VIP)) == 0: // Draining is off, or does not apply to this VIP.
	case t.Reason == speaker.HandedOver && t.From == speaker.Active: // This host hands the VIP over.
		if err := k.flows.Keep(k.addresses(t.VIP), now.Add(k.keepDuration)); err != nil {
			k.log.Warn("open connections may not survive the move", "vip", t.VIP, "err", err)
		}
		if k.hasRing(t.VIP) { // A chain needs no update on the old owner.
			k.forwardToNextInRing(t.VIP, k.applyAsync)
		}
	case t.Reason == speaker.HandedOver && k.hasRing(t.VIP): // This host receives the VIP.
		k.forwardToNextInRing(t.VIP, k.applyNow)
	case t.Reason == speaker.HandedOver: // Without a ring, forward to the previous owner.
		k.forward(t.VIP, t.Member, drain.Ring{TakeoverID: k.takeoverIDs[t.VIP]}, k.applyNow)
	case t.Reason == speaker.OwnerCrashed: // Earlier forwarding expires on its own.
		delete(k.nextHops, t.VIP) // The crashed host rejoins the ring after its restart.
		k.forwardToCrashedOwner(forwardUpdate{
			vip: t.VIP, targets: k.addressesOf(string(t.Member)), until: now.Add(min(k.keepDuration, crashGrace)),
		})
	case t.To == speaker.Active && k.hasRing(t.VIP): // This host takes the VIP without a handover.
		k.forwardToNextInRing(t.VIP, k.applyAsync)
	}
}

// setHolders records which other hosts may have connections for a VIP, and updates the ring. It runs in the speaker's goroutine.
func (k *drainer) setHolders(vip string, holders []speaker.Holder) {
	k.holders[vip] = holders
	// If another host is taking over this host's VIP, onTransition is about to update the ring.
	beingTakenOver := k.owns(vip) && slices.ContainsFunc(holders, func(h speaker.Holder) bool { return h.Owner })
	if beingTakenOver || k.flows == nil {
		return
	}
	if k.hasRing(vip) && k.ownsOrDrains(vip) {
		k.forwardToNextInRing(vip, k.applyAsync)
	}
}

// hasRing reports whether the hosts of a VIP form a ring.
func (k *drainer) hasRing(vip string) bool {
	return k.holders[vip] != nil && len(k.holders[vip]) < drain.MaxHosts
}

// ownsOrDrains reports whether this host owns the VIP, or drains its connections.
func (k *drainer) ownsOrDrains(vip string) bool {
	k.mu.Lock()
	defer k.mu.Unlock()
	all := k.addresses(vip)
	if len(all) == 0 {
		return false
	}
	return k.owned[vip] || k.flows.KeptUntil(all[0]).After(time.Now())
}

func (k *drainer) owns(vip string) bool {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.owned[vip]
}

// forwardToNextInRing makes the kernel forward to the next host in the ring. If no other host is left, it keeps forwarding to the last
// one briefly, in case that host returns. After that, packets of unknown connections get a reset.
func (k *drainer) forwardToNextInRing(vip string, apply func(forwardUpdate)) {
	holders := k.holders[vip]
	if next := speaker.Next(k.host, holders); next != "" {
		ring := drain.Ring{Hosts: len(holders) + 1, Copies: k.canSendCopies(vip), TakeoverID: k.takeoverIDs[vip]}
		k.forward(vip, next, ring, apply)
		return
	}
	if last := k.nextHops[vip]; last.to != "" {
		delete(k.nextHops, vip)
		last.ring.Copies = false // That host may still act as the owner, and would then reset the connection of a copied packet.
		apply(forwardUpdate{
			vip: vip, targets: k.addressesOf(string(last.to)), ring: last.ring, until: time.Now().Add(min(k.keepDuration, crashGrace)),
		})
	}
}

// canSendCopies reports whether copies of packets may be sent around the ring. A host sends a copy if it is unsure whether a
// packet belongs to one of its own connections. That requires that all hosts except the owner have reported a handover,
// because any other host would reset the connection.
func (k *drainer) canSendCopies(vip string) bool {
	owners := 0
	for _, h := range k.holders[vip] {
		if h.Owner {
			owners++
		}
	}
	if k.owns(vip) {
		owners++
	}
	return owners <= 1
}

// forwardToCrashedOwner applies the update immediately if the VIP has no forwarding yet, which takes 0.5 ms per IP family.
// Replacing existing forwarding takes 15 ms, so that is done in the background, to avoid delaying the failover.
func (k *drainer) forwardToCrashedOwner(update forwardUpdate) {
	if k.flows.Forwards(k.addresses(update.vip)) {
		k.applyAsync(update)
		return
	}
	k.applyNow(update)
}

// applyAsync queues an update for run, so that it delays neither clients nor other hosts.
func (k *drainer) applyAsync(update forwardUpdate) {
	update.sequence = k.nextSequence(update.vip)
	select {
	case k.queue <- update:
	default:
		k.applyToKernel(update)
	}
}

// applyNow applies an update synchronously, and supersedes any queued update for the VIP.
func (k *drainer) applyNow(update forwardUpdate) {
	k.nextSequence(update.vip)
	k.applyToKernel(update)
}

func (k *drainer) nextSequence(vip string) int {
	k.updateMu.Lock()
	defer k.updateMu.Unlock()
	k.lastSequence[vip]++
	return k.lastSequence[vip]
}

// forward makes the kernel forward a VIP's packets to a host. It skips an update that has just been made, because a VIP can consist of
// a thousand addresses.
func (k *drainer) forward(vip string, to election.Host, ring drain.Ring, apply func(forwardUpdate)) {
	const recent = time.Second
	next := nextHop{to, ring, time.Now()}
	before := k.nextHops[vip]
	if before.to == to && before.ring == ring && next.updatedAt.Sub(before.updatedAt) < min(recent, k.keepDuration/2) {
		return
	}
	k.nextHops[vip] = next
	apply(forwardUpdate{vip: vip, targets: k.addressesOf(string(to)), ring: ring, until: next.updatedAt.Add(k.keepDuration)})
}

func (k *drainer) applyToKernel(update forwardUpdate) {
	vips := k.addresses(update.vip)
	for _, ipv6 := range []bool{false, true} {
		inFamily := slices.DeleteFunc(slices.Clone(vips), func(a netip.Addr) bool { return a.Is6() != ipv6 })
		if len(inFamily) == 0 || k.unavailable[ipv6] != "" {
			continue
		}
		if err := k.forwardTo(inFamily, update); err != nil {
			k.log.Warn("open connections do not survive the move", "vip", update.vip, "addresses", update.targets, "err", err)
		}
	}
}

// forwardTo tries each address of the next host, until it finds one on a directly connected network.
func (k *drainer) forwardTo(vips []netip.Addr, update forwardUpdate) error {
	err := errNoAddress
	for _, a := range update.targets {
		if a.Is6() != vips[0].Is6() {
			continue
		}
		// A link-local address needs its interface as the zone. It can be IPv4 too, if the host has no other address on that link.
		// Only IPv6 addresses can have a zone, so convert it to that form.
		if a.IsLinkLocalUnicast() {
			a = netip.AddrFrom16(a.As16()).WithZone(k.current.Load().interfaces[update.vip])
		}
		if err = k.flows.ForwardInRing(vips, a, update.ring, update.until); err == nil {
			return nil
		}
	}
	return err
}

func (k *drainer) run(ctx context.Context) error {
	if k.flows == nil {
		<-ctx.Done()
		return nil
	}
	g, ctx := errgroup.WithContext(ctx)
	g.Go(func() error { return k.flows.Run(ctx) })
	g.Go(func() error {
		for {
			select {
			case <-ctx.Done():
				return nil
			case update := <-k.queue:
				k.applyQueued(update)
				k.throttle()
			}
		}
	})
	return g.Wait()
}

// applyQueued applies a queued update, unless a newer update has superseded it.
func (k *drainer) applyQueued(update forwardUpdate) {
	k.updateMu.Lock()
	defer k.updateMu.Unlock()
	if update.sequence == k.lastSequence[update.vip] {
		k.applyToKernel(update)
	}
}

// close releases resources, but leaves the kernel's state in place. Draining continues until its deadlines.
func (k *drainer) close() {
	if k.flows != nil {
		k.flows.Close()
	}
}

// status lists the VIPs that are being drained.
func (k *drainer) status() []vipclient.Flow {
	list := []vipclient.Flow{}
	if k.flows == nil {
		return list
	}
	owned := make(map[netip.Addr]bool, len(k.current.Load().all))
	for vip, all := range k.current.Load().vips {
		owns := k.owns(vip)
		for _, a := range all {
			owned[a] = owns
		}
	}
	for _, f := range k.flows.Status() {
		// In a ring, a host can have both roles at once. Show only "forwarding" for the owner, and only the other role for a former owner.
		isForwarding := f.Role == drain.Forwarding
		if owned[f.VIP] != isForwarding {
			continue
		}
		flow := vipclient.Flow{VIP: f.VIP.String(), Role: f.Role.String(), Until: f.Until}
		if f.To.IsValid() {
			flow.To = f.To.String()
		}
		list = append(list, flow)
	}
	return list
}

// drainDeadlines returns when draining ends for each VIP that this host has handed over, possibly before a restart.
func (k *drainer) drainDeadlines() map[string]time.Time {
	list := map[string]time.Time{}
	if k.flows == nil {
		return list
	}
	for vip, all := range k.current.Load().vips {
		for _, a := range all {
			if t := k.flows.KeptUntil(a); t.After(list[vip]) {
				list[vip] = t
			}
		}
	}
	return list
}

// drainDuration returns how long this host stays in the ring after a planned move, or 0 if it cannot drain.
func (k *drainer) drainDuration() time.Duration {
	if k.flows == nil || len(k.unavailable) > 0 {
		return 0
	}
	return k.keepDuration
}

// drainAfterCrash lets nginx finish its current requests after the VIP process has died. It must run before the addresses are removed.
func drainAfterCrash(c config.Config, log *slog.Logger) error {
	paths := vipclient.PathsOf(c)
	if c.VIP.KeepFlows == 0 || len(c.Gossip.Peers) == 0 {
		return nil
	}
	set, err := addr.New(addr.Config{StateFile: paths.Addresses, Log: log})
	if err != nil {
		return fmt.Errorf("addresses: %w", err)
	}
	defer set.Close()
	held, err := set.Held()
	if err != nil || len(held) == 0 {
		return err
	}
	f, err := drain.New(drain.Config{StateFile: paths.Flows, Interfaces: c.OnLink().Interfaces(), Log: log})
	if err != nil {
		return fmt.Errorf("connections: %w", err)
	}
	defer f.Close()
	var vips []netip.Addr
	for _, a := range held {
		vips = append(vips, a.IP)
	}
	return f.Keep(vips, time.Now().Add(min(time.Duration(c.VIP.KeepFlows), crashGrace)))
}
