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

// drainer drains the connections that are open at a planned move (vip/drain). The new owner forwards them to the old one, from before it
// announces. The old owner answers them, from before its address goes. If only the old owner's VIP process died, its proxy still runs, and
// requests in progress get afterCrash to end.
type drainer struct {
	throttle   func()       // between orders, which may be many
	flows      *drain.Flows // nil: off
	keep       time.Duration
	log        *slog.Logger
	configured keptVIPs
	current    atomic.Pointer[keptVIPs] // with the service addresses
	regrouped  chan struct{}            // capacity 1: the interfaces of current have changed
	refused    map[bool]string          // by family, true for IPv6: why draining is not possible here
	later      chan order               // the orders that run carries out in the background
	host       election.Host
	at         func(host string) []netip.Addr // the addresses of another host

	// Only the speaker's goroutine uses these. The keys are VIPs.
	holders  map[string][]speaker.Holder // the other hosts of the ring; nil if there is no ring
	nextHops map[string]nextHop          // where packets go
	takes    map[string]uint32           // drain.Ring.Take of the VIPs that another host handed over

	mu    sync.Mutex      // guards owned
	owned map[string]bool // by VIP: it is here

	ordering sync.Mutex     // guards orders, and is held while an order is carried out in the background
	orders   map[string]int // by VIP: the number of the last one
}

// nextHop is where packets without a local connection are forwarded.
type nextHop struct {
	to   election.Host
	ring drain.Ring
	at   time.Time // when the kernel was updated
}

// order tells the kernel where to forward packets. A newer one for the same VIP cancels it.
type order struct {
	vip    string
	at     []netip.Addr
	ring   drain.Ring
	until  time.Time
	number int
}

// maxQueued is how many orders may be queued. The speaker's goroutine carries out further ones itself.
const maxQueued = 16

// afterCrash is how long connections are forwarded to a host whose VIP process died. Its kernel or Cleanup keeps the address that long. It is
// short, because we do not know whether anything answers there.
const afterCrash = 2 * time.Second

// errNoAddress says that the old owner keeps no connections.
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

// try asks the kernel once for each family.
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

// own are the addresses at which other hosts on the VIPs' networks reach this one.
func (k *drainer) own() []netip.Addr {
	if k.flows == nil {
		return nil
	}
	var list []netip.Addr
	for _, name := range distinct(k.current.Load().interfaces) {
		v4, v6, err := k.flows.Own(name, k.current.Load().all)
		if err != nil {
			continue // it is not there; its VIPs are not here either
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

// notifyOf handles a transition. It runs in the speaker's goroutine, because the kernel must be ready before the addresses are announced or
// removed.
func (k *drainer) notifyOf(t speaker.Transition) {
	now := time.Now()
	k.mu.Lock()
	k.owned[t.VIP] = t.To == speaker.Active
	k.mu.Unlock()
	delete(k.takes, t.VIP)
	if t.To == speaker.Active && t.Reason == speaker.HandedOver {
		k.takes[t.VIP] = rand.Uint32() | 1 //nolint:gosec // any other than before
	}
	switch {
	case k.flows == nil, len(k.addresses(t.VIP)) == 0:
	case t.Reason == speaker.HandedOver && t.From == speaker.Active:
		if err := k.flows.Keep(k.addresses(t.VIP), now.Add(k.keep)); err != nil {
			k.log.Warn("open connections may not survive the move", "vip", t.VIP, "err", err)
		}
		if k.hasRing(t.VIP) { // a chain stays as it is
			k.follow(t.VIP, k.soon)
		}
	case t.Reason == speaker.HandedOver && k.hasRing(t.VIP):
		k.follow(t.VIP, k.now)
	case t.Reason == speaker.HandedOver: // a chain: the previous owner forwards in its turn
		k.forward(t.VIP, t.Member, drain.Ring{Take: k.takes[t.VIP]}, k.now)
	case t.Reason == speaker.OwnerCrashed: // older forwarding ends at its own deadline
		delete(k.nextHops, t.VIP) // that host joins the ring when its speaker is back
		k.followCrashed(order{vip: t.VIP, at: k.at(string(t.Member)), until: now.Add(min(k.keep, afterCrash))})
	case t.To == speaker.Active && k.hasRing(t.VIP): // the previous owner has not reported a handover, so no copies
		k.follow(t.VIP, k.soon)
	}
}

// share learns which other hosts may hold connections of a VIP, in the speaker's goroutine.
func (k *drainer) share(vip string, holders []speaker.Holder) {
	k.holders[vip] = holders
	taken := k.owns(vip) && slices.ContainsFunc(holders, func(h speaker.Holder) bool { return h.Owner }) // a transition follows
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

// follow forwards to the next host of the ring. If there is none any more, forwarding ends after a short time, in case the host comes back.
// Unknown packets are then reset.
func (k *drainer) follow(vip string, carryOut func(order)) {
	holders := k.holders[vip]
	if next := speaker.Next(k.host, holders); next != "" {
		k.forward(vip, next, drain.Ring{Hosts: len(holders) + 1, Copies: k.othersKeep(vip), Take: k.takes[vip]}, carryOut)
		return
	}
	if last := k.nextHops[vip]; last.to != "" {
		delete(k.nextHops, vip)
		last.ring.Copies = false // it may have been the owner, which never reported a handover
		carryOut(order{vip: vip, at: k.at(string(last.to)), ring: last.ring, until: time.Now().Add(min(k.keep, afterCrash))})
	}
}

// othersKeep reports whether all other hosts of the ring, except the owner, have reported a handover.
func (k *drainer) othersKeep(vip string) bool {
	owners := 0
	for _, h := range k.holders[vip] {
		if h.Owner {
			owners++
		}
	}
	return owners == 0 || owners == 1 && !k.owns(vip)
}

// followCrashed forwards to a crashed owner. That takes 0.5 ms for each family, but 15 ms if earlier forwarding must be rewritten, which is
// done in the background so that new connections do not wait.
func (k *drainer) followCrashed(o order) {
	if k.flows.Forwards(k.addresses(o.vip)) {
		k.soon(o)
		return
	}
	k.now(o)
}

// soon queues an order for run, so that neither clients nor another host wait for it.
func (k *drainer) soon(o order) {
	o.number = k.next(o.vip)
	select {
	case k.later <- o:
	default:
		k.forwardAt(o)
	}
}

// now carries an order out before the speaker goes on.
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

// forward updates the kernel, unless that has just been done: a VIP may be a thousand addresses.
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

// forwardTo tries the addresses of the other host until one is on a network of this one.
func (k *drainer) forwardTo(vips []netip.Addr, o order) error {
	err := errNoAddress
	for _, a := range o.at {
		if a.Is6() != vips[0].Is6() {
			continue
		}
		if a.IsLinkLocalUnicast() { // an IPv4 one belongs to a host that has no other address there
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

// catchUp carries out a queued order, unless a newer one has cancelled it.
func (k *drainer) catchUp(o order) {
	k.ordering.Lock()
	defer k.ordering.Unlock()
	if o.number == k.orders[o.vip] {
		k.forwardAt(o)
	}
}

// close leaves the kernel as it is. Draining ends at its deadlines.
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
		// In a ring every host forwards, and the owner may still have the VIP on its loopback. Show only the role that matters to connections.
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

// kept returns the deadlines of the VIPs that the previous run handed over.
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

// lasts is how long this host stays in the ring after a planned move; 0 if it does not join.
func (k *drainer) lasts() time.Duration {
	if k.flows == nil || len(k.refused) > 0 {
		return 0
	}
	return k.keep
}

// keepCrashed lets the proxy finish the requests in progress after the VIP process died. It must run before the addresses are removed.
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
		return err //nolint:wrapcheck // it says what it was about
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
	return f.Keep(vips, time.Now().Add(min(time.Duration(c.VIP.KeepFlows), afterCrash))) //nolint:wrapcheck // likewise
}
