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
// After several moves, several hosts may have connections. They form a ring, in which each host forwards to the next.
// If no ring is possible, they form a chain, in which each host forwards to the previous owner.
// The "speaker" is the state machine that moves the VIPs, and calls the drainer.
type drainer struct {
	throttle   func()        // yields the CPU between kernel updates
	flows      *drain.Flows  // nil if draining is off
	keep       time.Duration // how long connections are kept after a move
	log        *slog.Logger
	configured keptVIPs                 // the VIPs from headgate.yaml
	current    atomic.Pointer[keptVIPs] // configured, plus the addresses of Services
	regrouped  chan struct{}            // signals that the interfaces in current have changed; capacity 1
	refused    map[bool]string          // why draining is impossible; the key is true for IPv6
	later      chan order               // updates that run applies in the background
	host       election.Host
	at         func(host string) []netip.Addr // returns the addresses of another host

	// These maps are keyed by VIP name. Only the speaker's goroutine uses them.
	holders  map[string][]speaker.Holder // the other hosts of the ring; nil if there is no ring
	nextHops map[string]nextHop
	takes    map[string]uint32 // a random ID for the latest handover to this host

	mu    sync.Mutex      // guards owned
	owned map[string]bool // whether this host owns each VIP

	ordering sync.Mutex     // guards lastSequence; held while a queued update is applied
	orders   map[string]int // sequence number of the newest update for each VIP
}

// nextHop is where packets without a local connection are forwarded.
type nextHop struct {
	to   election.Host
	ring drain.Ring
	at   time.Time
}

// forwardUpdate tells the kernel where to forward a VIP's packets. A newer update for the same VIP supersedes it.
type order struct {
	vip    string
	at     []netip.Addr // the addresses of the next host
	ring   drain.Ring
	until  time.Time
	number int
}

// maxQueued is the capacity of the update queue. If it is full, the speaker's goroutine applies the update itself.
const maxQueued = 16

// crashGrace is how long packets are forwarded to a host whose VIP process has crashed. That host keeps the address for as long.
// It is short, because nginx may have died there too.
const afterCrash = 2 * time.Second

// errNoAddress means that there is no address at which to reach the old owner.
var errNoAddress = errors.New("the old owner reported no address in a network of this host")

// newDrainer never fails. If draining is not possible, a move cuts connections, as it does with VRRP.
func newDrainer(c config.Config, host, stateFile string, log *slog.Logger, throttle func()) *drainer {
	k := &drainer{
		keep: time.Duration(c.VIP.KeepFlows), log: log, regrouped: make(chan struct{}, 1),
		configured: keptVIPs{vips: map[string][]netip.Addr{}, interfaces: map[string]string{}},
		refused:    map[bool]string{}, later: make(chan order, maxQueued), orders: map[string]int{}, owned: map[string]bool{},
		host: election.Host(host), holders: map[string][]speaker.Holder{}, nextHops: map[string]nextHop{}, takes: map[string]uint32{},
		at: func(string) []netip.Addr { return nil }, throttle: throttle,
	}
	for _, g := range c.OnLink().All() {
		k.configured.interfaces[g.Name] = g.Interface
		for _, text := range g.Addresses {
			if p, err := config.ParseVIP(text); err == nil { // validated before
				k.configured.vips[g.Name] = append(k.configured.vips[g.Name], p.Addr())
				k.configured.all = append(k.configured.all, p.Addr())
			}
		}
	}
	k.current.Store(&k.configured)
	if k.keep == 0 || len(c.Gossip.Peers) == 0 {
		return k
	}
	f, err := drain.New(drain.Config{StateFile: stateFile, Interfaces: c.OnLink().Interfaces(), Log: log, Rest: throttle})
	if err != nil {
		log.Warn("connections are cut by planned moves", "err", err)
		k.refused[false], k.refused[true] = err.Error(), err.Error()
		return k
	}
	k.flows = f
	k.try()
	return k
}

// checkKernelSupport records, for each IP family in use, whether the kernel supports draining.
func (k *drainer) try() {
	for _, ipv6 := range []bool{false, true} {
		at := slices.IndexFunc(k.configured.all, func(a netip.Addr) bool { return a.Is6() == ipv6 })
		if at < 0 {
			continue
		}
		if err := k.flows.Available(k.configured.all[at]); err != nil {
			k.refused[ipv6] = err.Error()
			k.log.Warn("connections are cut by planned moves to this host", "ipv6", ipv6, "err", err)
		}
	}
}

// ownAddresses returns the addresses at which other hosts can reach this host on the VIPs' networks.
func (k *drainer) own() []netip.Addr {
	if k.flows == nil {
		return nil
	}
	var list []netip.Addr
	for _, name := range distinct(k.current.Load().interfaces) {
		v4, v6, err := k.flows.Own(name, k.current.Load().all)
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

func distinct(names map[string]string) []string {
	var list []string
	for _, name := range names {
		list = append(list, name)
	}
	slices.Sort(list)
	return slices.Compact(list)
}

// onTransition updates draining when this host gains or loses a VIP. It runs in the speaker's goroutine, because the kernel must be
// ready before the addresses are announced or removed.
func (k *drainer) notifyOf(t speaker.Transition) {
	now := time.Now()
	k.mu.Lock()
	k.owned[t.VIP] = t.To == speaker.Active
	k.mu.Unlock()
	delete(k.takes, t.VIP)
	if t.To == speaker.Active && t.Reason == speaker.HandedOver {
		k.takes[t.VIP] = rand.Uint32() | 1 //nolint:gosec // only needs to be new and nonzero
	}
	switch {
	case k.flows == nil, len(k.addresses(t.VIP)) == 0:
	case t.Reason == speaker.HandedOver && t.From == speaker.Active: // This host hands the VIP over.
		if err := k.flows.Keep(k.addresses(t.VIP), now.Add(k.keep)); err != nil {
			k.log.Warn("open connections may not survive the move", "vip", t.VIP, "err", err)
		}
		if k.hasRing(t.VIP) { // A chain needs no update on the old owner.
			k.follow(t.VIP, k.soon)
		}
	case t.Reason == speaker.HandedOver && k.hasRing(t.VIP): // This host receives the VIP.
		k.follow(t.VIP, k.now)
	case t.Reason == speaker.HandedOver: // Without a ring, forward to the previous owner.
		k.forward(t.VIP, t.Member, drain.Ring{Take: k.takes[t.VIP]}, k.now)
	case t.Reason == speaker.OwnerCrashed: // Earlier forwarding expires on its own.
		delete(k.nextHops, t.VIP) // The crashed host rejoins the ring after its restart.
		k.followCrashed(order{vip: t.VIP, at: k.at(string(t.Member)), until: now.Add(min(k.keep, afterCrash))})
	case t.To == speaker.Active && k.hasRing(t.VIP): // This host takes the VIP without a handover.
		k.follow(t.VIP, k.soon)
	}
}

// setHolders records which other hosts may have connections for a VIP, and updates the ring. It runs in the speaker's goroutine.
func (k *drainer) share(vip string, holders []speaker.Holder) {
	k.holders[vip] = holders
	// If another host is taking over this host's VIP, onTransition is about to update the ring.
	taken := k.owns(vip) && slices.ContainsFunc(holders, func(h speaker.Holder) bool { return h.Owner })
	if k.flows != nil && k.hasRing(vip) && !taken && k.takesPart(vip) {
		k.follow(vip, k.soon)
	}
}

// hasRing reports whether the hosts of a VIP form a ring.
func (k *drainer) hasRing(vip string) bool {
	return k.holders[vip] != nil && len(k.holders[vip]) < drain.MaxHosts
}

// takesPart reports whether this host owns the VIP, or drains its connections.
func (k *drainer) takesPart(vip string) bool {
	k.mu.Lock()
	defer k.mu.Unlock()
	all := k.addresses(vip)
	return len(all) > 0 && (k.owned[vip] || k.flows.KeptUntil(all[0]).After(time.Now()))
}

func (k *drainer) owns(vip string) bool {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.owned[vip]
}

// forwardToNextInRing makes the kernel forward to the next host in the ring. If no other host is left, it keeps forwarding to the last
// one briefly, in case that host returns. After that, packets of unknown connections get a reset.
func (k *drainer) follow(vip string, carryOut func(order)) {
	holders := k.holders[vip]
	if next := speaker.Next(k.host, holders); next != "" {
		k.forward(vip, next, drain.Ring{Hosts: len(holders) + 1, Copies: k.othersKeep(vip), Take: k.takes[vip]}, carryOut)
		return
	}
	if last := k.nextHops[vip]; last.to != "" {
		delete(k.nextHops, vip)
		last.ring.Copies = false // That host may have been the owner, which reported no handover; see canSendCopies.
		carryOut(order{vip: vip, at: k.at(string(last.to)), ring: last.ring, until: time.Now().Add(min(k.keep, afterCrash))})
	}
}

// canSendCopies reports whether copies of packets may be sent around the ring. That requires that all hosts except the owner have
// reported a handover. Any other host would reset the connection.
func (k *drainer) othersKeep(vip string) bool {
	owners := 0
	for _, h := range k.holders[vip] {
		if h.Owner {
			owners++
		}
	}
	return owners == 0 || owners == 1 && !k.owns(vip)
}

// forwardToCrashedOwner applies the update immediately if the VIP has no forwarding yet, which takes 0.5 ms per IP family.
// Replacing existing forwarding takes 15 ms, so that is done in the background, to avoid delaying the failover.
func (k *drainer) followCrashed(o order) {
	if k.flows.Forwards(k.addresses(o.vip)) {
		k.soon(o)
		return
	}
	k.now(o)
}

// applyAsync queues an update for run, so that it delays neither clients nor other hosts.
func (k *drainer) soon(o order) {
	o.number = k.next(o.vip)
	select {
	case k.later <- o:
	default:
		k.forwardAt(o)
	}
}

// applyNow applies an update synchronously, and supersedes any queued update for the VIP.
func (k *drainer) now(o order) {
	k.next(o.vip)
	k.forwardAt(o)
}

func (k *drainer) next(vip string) int {
	k.ordering.Lock()
	defer k.ordering.Unlock()
	k.orders[vip]++
	return k.orders[vip]
}

// forward makes the kernel forward a VIP's packets to a host. It skips an update that has just been made, because a VIP can consist of
// a thousand addresses.
func (k *drainer) forward(vip string, to election.Host, c drain.Ring, carryOut func(order)) {
	const recent = time.Second
	next := nextHop{to, c, time.Now()}
	before := k.nextHops[vip]
	if before.to == to && before.ring == c && next.at.Sub(before.at) < min(recent, k.keep/2) {
		return
	}
	k.nextHops[vip] = next
	carryOut(order{vip: vip, at: k.at(string(to)), ring: c, until: next.at.Add(k.keep)})
}

func (k *drainer) forwardAt(o order) {
	vips := k.addresses(o.vip)
	for _, ipv6 := range []bool{false, true} {
		mine := slices.DeleteFunc(slices.Clone(vips), func(a netip.Addr) bool { return a.Is6() != ipv6 })
		if len(mine) == 0 || k.refused[ipv6] != "" {
			continue
		}
		if err := k.forwardTo(mine, o); err != nil {
			k.log.Warn("open connections do not survive the move", "vip", o.vip, "addresses", o.at, "err", err)
		}
	}
}

// forwardTo tries each address of the next host, until it finds one on a directly connected network.
func (k *drainer) forwardTo(vips []netip.Addr, o order) error {
	err := errNoAddress
	for _, a := range o.at {
		if a.Is6() != vips[0].Is6() {
			continue
		}
		if a.IsLinkLocalUnicast() { // It can be IPv4 too, if the host has no other address on that link.
			a = netip.AddrFrom16(a.As16()).WithZone(k.current.Load().interfaces[o.vip])
		}
		if err = k.flows.Pass(vips, a, o.ring, o.until); err == nil {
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
			case o := <-k.later:
				k.catchUp(o)
				k.throttle()
			}
		}
	})
	return g.Wait()
}

// applyQueued applies a queued update, unless a newer update has superseded it.
func (k *drainer) catchUp(o order) {
	k.ordering.Lock()
	defer k.ordering.Unlock()
	if o.number == k.orders[o.vip] {
		k.forwardAt(o)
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
		if owned[f.VIP] != (f.Role == drain.Forwarding) {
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
func (k *drainer) kept() map[string]time.Time {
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
func (k *drainer) lasts() time.Duration {
	if k.flows == nil || len(k.refused) > 0 {
		return 0
	}
	return k.keep
}

// drainAfterCrash lets nginx finish its current requests after the VIP process has died. It must run before the addresses are removed.
func keepCrashed(c config.Config, log *slog.Logger) error {
	p := vipclient.PathsOf(c)
	if c.VIP.KeepFlows == 0 || len(c.Gossip.Peers) == 0 {
		return nil
	}
	set, err := addr.New(addr.Config{StateFile: p.Addresses, Log: log})
	if err != nil {
		return fmt.Errorf("addresses: %w", err)
	}
	defer set.Close()
	held, err := set.Held()
	if err != nil || len(held) == 0 {
		return err //nolint:wrapcheck // the error has context
	}
	f, err := drain.New(drain.Config{StateFile: p.Flows, Interfaces: c.OnLink().Interfaces(), Log: log})
	if err != nil {
		return fmt.Errorf("connections: %w", err)
	}
	defer f.Close()
	var vips []netip.Addr
	for _, a := range held {
		vips = append(vips, a.IP)
	}
	return f.Keep(vips, time.Now().Add(min(time.Duration(c.VIP.KeepFlows), afterCrash))) //nolint:wrapcheck // the error has context
}
