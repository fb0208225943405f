package vipd

import (
	"context"
	"maps"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"headgate/config"
	"headgate/gateway/bgpconfig"
	"headgate/internal/wakeup"
	"headgate/vip/bgp"
	"headgate/vip/speaker"
)

// routers implements speaker.Routers with vip/bgp and the loopback interface.
type routers struct {
	host       string
	bgp        *bgp.Speaker
	loopback   *loopback
	configured []speaker.VIP // all VIPs of the configuration
	alone      bool          // gossip.members names no other host
	resumed    bool          // see speaker.Config.Resumed
	plan       atomic.Pointer[bgpconfig.Plan]
	kernelOnly atomic.Pointer[map[netip.Addr]bool] // never nil
	changed    chan struct{}                       // capacity 1: Path may give other answers
	waiting    *atomic.Bool                        // see rehash.waiting
	rejoined   func(since time.Time) bool          // see rehash.rejoined
	away       atomic.Bool                         // all sessions have ended, and nothing is announced until this host has rejoined

	mu     sync.Mutex // guards wanted, and orders the calls of bgp.Announce
	wanted []netip.Addr
}

func (p *Process) openRouters() {
	p.bgp = bgp.New(p.host, p.log.With("component", "bgp"))
	r := &routers{host: p.host, bgp: p.bgp, configured: configuredVIPs(p.config), alone: p.expected() == 0, changed: make(chan struct{}, 1)}
	r.loopback = newLoopback(p.paths.Loopback, time.Duration(p.config.VIP.KeepFlows)+lasting, p.log.With("component", "addr"), p.throttle.yield, r.signal)
	r.resumed = r.loopback.existed()
	r.kernelOnly.Store(new(map[netip.Addr]bool))
	r.setPlan(p.config.Peering())
	p.routers = r
}

func configuredVIPs(c config.Config) (vips []speaker.VIP) {
	plan := c.Peering()
	for _, g := range c.VIP.All() {
		v := speaker.VIP{
			Name: g.Name, Priority: uint8(g.Priority), NoPreempt: g.NoPreempt, //nolint:gosec // 1–254, validated
			PreemptDelay: time.Duration(g.PreemptDelay), Mode: modeOf(g.Mode(plan)), Independent: c.VIP.IsControlPlane(g),
		}
		for _, text := range g.Addresses {
			if prefix, err := config.ParseVIP(text); err == nil { // validated before
				v.Addresses = append(v.Addresses, speaker.Address{IP: prefix.Addr(), Bits: prefix.Bits(), Interface: g.Interface})
			}
		}
		vips = append(vips, v)
	}
	return vips
}

func modeOf(m bgpconfig.Mode) speaker.Mode {
	switch m {
	case bgpconfig.Owner:
		return speaker.ByOwner
	case bgpconfig.All:
		return speaker.ByAll
	default:
		return speaker.ByARP
	}
}

// setPlan configures the sessions. The service addresses follow at the next pass of the services; configured VIPs keep their mode.
//
// Only a host that is alone asks the routers to keep its routes during a restart. In a group they would keep those of a killed process, too.
func (r *routers) setPlan(plan bgpconfig.Plan) {
	if r.alone {
		plan = plan.WithGracefulRestart(lasting)
	}
	r.plan.Store(&plan)
	r.bgp.Configure(plan)
	r.signal()
}

func (r *routers) signal() { wakeup.Send(r.changed) }

// Announce implements speaker.Routers.
func (r *routers) Announce(addresses []netip.Addr) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.wanted = slices.Clone(addresses)
	r.send()
}

// send passes the wanted addresses to the sessions. r.mu is held.
//
// A host that is away still announces the addresses for which it answers ARP, because no other host has connections to those.
func (r *routers) send() {
	addresses := r.wanted
	if r.away.Load() {
		plan := r.plan.Load()
		addresses = slices.DeleteFunc(slices.Clone(addresses), func(a netip.Addr) bool { return !plan.AddsToARP(a) })
	}
	r.bgp.Announce(addresses)
}

func (r *routers) setAway(away bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.away.Store(away)
	r.send()
}

func (r *routers) announcing() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return len(r.wanted) > 0
}

// Path implements speaker.Routers.
func (r *routers) Path(a netip.Addr) speaker.Path {
	plan := r.plan.Load()
	withARP := plan.AddsToARP(a)
	hosts := plan.Hosts(a)
	reach := r.bgp.Reach(a)
	return speaker.Path{
		WithARP: withARP, Impeded: reach == bgp.Doubtful || reach == bgp.Unreached && withARP && len(plan.Peers) > 0,
		Refusal: (*r.loopback.refusals.Load())[a], Excluded: hosts != nil && !slices.Contains(hosts, r.host),
		Connected: reach != bgp.Unreached && !r.waiting.Load() && !r.away.Load(), KernelOnly: (*r.kernelOnly.Load())[a],
	}
}

// setServices notes the service addresses whose ports are all forwarded by the kernel.
func (r *routers) setServices(v *served) {
	only := map[netip.Addr]bool{}
	for key, s := range v.services {
		if a := key.Address.Addr(); v.modes[a].BGP() && !slices.Contains(v.network.VIPs, a) {
			earlier, known := only[a]
			only[a] = !s.Local && (earlier || !known)
		}
	}
	if !maps.Equal(only, *r.kernelOnly.Swap(&only)) {
		r.signal()
	}
}

// run follows the sessions. A host that has lost them all may have been cut off from its group, too. It would reset the connections of the
// other hosts if the routers sent it packets before it is back in the ring.
func (r *routers) run(ctx context.Context) error {
	var since time.Time // zero without a session
	for {
		var again <-chan time.Time
		if r.away.Load() && !since.IsZero() {
			again = time.After(joinCheck)
		}
		select {
		case <-ctx.Done():
			return nil
		case <-r.bgp.Changed():
		case <-again:
		}
		switch up := r.bgp.Established(); {
		case up && since.IsZero():
			since = time.Now()
		case !up && !since.IsZero():
			since = time.Time{}
			r.setAway(!r.alone)
		}
		if r.away.Load() && !since.IsZero() && r.rejoined(since) {
			r.setAway(false)
		}
		r.signal()
	}
}

// holdAddresses makes the kernel accept packets for the addresses of BGP among the configured VIPs and these groups.
func (p *Process) holdAddresses(groups []speaker.VIP) {
	if p.routers == nil {
		return
	}
	var addresses []netip.Addr
	for _, v := range slices.Concat(p.routers.configured, groups) {
		for _, a := range v.Addresses {
			if v.Mode.BGP() {
				addresses = append(addresses, a.IP)
			}
		}
	}
	slices.SortFunc(addresses, netip.Addr.Compare)
	addresses = slices.Compact(addresses)
	// An address that was handed over while it was announced by ARP is still on the loopback, but not as ours.
	if err := p.flows.expire(p.flows.keeping(addresses)); err != nil {
		p.log.Warn("connection draining does not end for addresses that BGP announces now", "err", err)
	}
	p.routers.loopback.hold(addresses)
}

// serve hears which hosts have connections of a VIP of BGP, from the speaker's goroutine.
func (p *Process) serve(vip string, servers []speaker.Server) {
	p.log.Debug("the servers of a VIP changed", "vip", vip, "servers", servers)
	p.rehash.expect()
}

// runSpeaker asks the routers to keep the routes that no other host has taken over, until the next start.
func (p *Process) runSpeaker(ctx context.Context) error {
	err := p.speaker.Run(ctx)
	if p.routers.announcing() {
		p.bgp.KeepRoutes()
	}
	return err
}
