package vipd

import (
	"context"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"headgate/internal/tick"
	"headgate/internal/wakeup"
	"headgate/vip/drain"
	"headgate/vip/nat"
	"headgate/vip/speaker"
)

const (
	// joinLimit is how long a host that starts waits for its place in the others' rings, before it announces anyway.
	joinLimit = 5 * time.Second
	// joinCheck is how often it looks meanwhile.
	joinCheck = 20 * time.Millisecond
)

// rehash leads packets that routers send to the wrong host to the right one. It gives the tunnel of vip/drain the members and the addresses
// of BGP, and the services their range of source ports.
type rehash struct {
	p       *Process
	tunnel  *drain.Tunnel // nil: this host is alone, or vip.flowPort is 0
	shares  atomic.Pointer[drain.Shares]
	waiting atomic.Bool   // nothing may be announced yet
	wake    chan struct{} // capacity 1: one token is enough
}

func (p *Process) openRehash() {
	r := &rehash{p: p, wake: make(chan struct{}, 1)}
	r.shares.Store(&drain.Shares{p.host})
	if port := p.config.VIP.FlowPort; p.gossip != nil && port != 0 {
		r.waiting.Store(!p.routers.alone)
		r.tunnel = drain.NewTunnel(drain.TunnelConfig{
			Host: p.host, Listen: netip.AddrPortFrom(p.gossip.Address().Addr(), uint16(port)), Shared: r.share, Log: p.log.With("component", "flows"),
		})
	}
	p.rehash = r
	p.routers.waiting = &r.waiting
	p.routers.rejoined = r.rejoined
}

// look makes run read members and addresses again. It does not block, and may be called on nil.
func (r *rehash) look() {
	if r == nil {
		return
	}
	wakeup.Send(r.wake)
}

// expect reports that the hosts that announce an address are changing.
func (r *rehash) expect() {
	if r.tunnel != nil {
		r.tunnel.Unsettle()
	}
	r.look()
}

func (r *rehash) share(s drain.Shares) {
	r.shares.Store(&s)
	r.p.services.copier.Reshared()
	r.look()
}

// home names the host that hands out a source port of the addresses that all hosts announce.
func (r *rehash) home(port uint16) string { return r.shares.Load().Home(port) }

func (r *rehash) run(ctx context.Context) error {
	g, ctx := errgroup.WithContext(ctx)
	if r.tunnel != nil {
		r.tunnel.Set(r.plan()) // an empty one would remove the tunnel of the previous process
		g.Go(func() error { return r.tunnel.Run(ctx) })
	} else if err := drain.RemoveTunnel(); err != nil {
		r.p.log.Warn("the tunnel of an earlier configuration stays", "err", err)
	}
	var joinBy time.Time // zero while there is no address of BGP
	var again <-chan time.Time
	for {
		plan := r.plan()
		var next <-chan time.Time
		if r.tunnel != nil {
			r.tunnel.Set(plan)
		}
		if len(plan.Routed) > 0 {
			r.p.services.setPorts(r.ports())
			next = tick.After(time.Second)
		}
		if len(plan.Routed) > 0 && r.tunnel != nil {
			if joinBy.IsZero() {
				joinBy = time.Now().Add(joinLimit)
				g.Go(func() error { return r.watchTables(ctx) })
			}
			if !r.join(joinBy) {
				next = time.After(joinCheck)
			}
		}
		select {
		case <-ctx.Done():
			return g.Wait()
		case <-r.wake:
			again = time.After(joinCheck) // the speaker reports a change before its status shows it
		case <-again:
		case <-next:
		}
	}
}

func (r *rehash) watchTables(ctx context.Context) error {
	if err := nat.Watch(ctx, r.tunnel.Check); err != nil {
		r.p.log.Warn("checking the nftables rules of the tunnel only once a second, because their changes are not reported", "err", err)
	}
	return nil
}

// join ends the wait once the other hosts search this one, too. Until the speaker has listened, it does not know who they are.
func (r *rehash) join(by time.Time) (joined bool) {
	if !r.waiting.Load() {
		return true
	}
	listening := slices.ContainsFunc(r.p.speaker.Status().VIPs, func(v speaker.VIPStatus) bool { return v.Mode.BGP() && v.State == speaker.Init })
	if (listening || !r.prepared()) && time.Now().Before(by) {
		return false
	}
	r.waiting.Store(false)
	r.p.routers.signal()
	return true
}

// prepared reports that this host would cut no connection of another one.
func (r *rehash) prepared() bool { return r.tunnel.Prepared() && r.p.services.direct.Informed() }

// rejoined reports that a host whose sessions are back may announce again. Alone in its ring, it first listens for heartbeats.
func (r *rehash) rejoined(since time.Time) bool {
	s := r.status()
	waited := time.Since(since)
	if s == nil || s.Error != "" || len(s.Unreachable) > 0 || waited > joinLimit {
		return true
	}
	listen := max(time.Second, time.Duration(r.p.config.VIP.Heartbeat)*time.Duration(r.p.config.VIP.Misses))
	return r.prepared() && (s.Hosts > 1 || waited > listen)
}

func (r *rehash) plan() drain.Plan {
	network := r.p.services.served.Load().network
	plan := drain.Plan{Routed: network.Routed, Spread: network.Spread}
	if r.tunnel == nil || len(plan.Routed) == 0 {
		return plan
	}
	for _, m := range r.p.speaker.Status().Members {
		if a := r.p.members.address(string(m.Host)); a.IsValid() {
			plan.Hosts = append(plan.Hosts, drain.Host{Name: string(m.Host), Address: a, Alive: m.Alive})
		}
	}
	return plan
}

// ports is this host's range of source ports. There is none where pods' replies could land on a host that cannot pass them on.
func (r *rehash) ports() [2]uint16 {
	if !r.p.routers.alone && (r.tunnel == nil || len(r.problems()) > 0) {
		return [2]uint16{}
	}
	shares := *r.shares.Load()
	lowest, highest := shares.Ports(slices.Index(shares, r.p.host))
	return [2]uint16{lowest, highest}
}

// status is nil without a tunnel. It may be called on nil.
func (r *rehash) status() *drain.TunnelStatus {
	if r == nil || r.tunnel == nil {
		return nil
	}
	return r.tunnel.Status()
}

// problems leaves out the hosts that have no connections to an address of BGP, such as those of an older release.
func (r *rehash) problems() (list []string) {
	s := r.status()
	if s == nil {
		return nil
	}
	if s.Error != "" {
		return []string{"connections are cut when routers move them to another host: " + s.Error}
	}
	for _, host := range s.Unreachable {
		if slices.ContainsFunc(r.p.speaker.Status().VIPs, func(v speaker.VIPStatus) bool {
			return slices.ContainsFunc(v.Servers, func(s speaker.Server) bool { return string(s.Host) == host })
		}) {
			list = append(list, fmt.Sprintf("the tunnel to %s does not answer, so connections are cut when routers move them: open UDP port %d between the hosts", host, r.tunnel.Listen.Port()))
		}
	}
	for _, host := range s.FullSizeLost {
		list = append(list, fmt.Sprintf("full-size packets from %s do not arrive through the tunnel, so uploads stall when routers move them: "+
			"let IP fragments pass between the hosts, and check the MTU of the path", host))
	}
	return list
}

// route tells the rules which addresses BGP announces. Pods behind the routers' interface reply to those through the routers.
// auto is the default of vip.snat.
func (p *placement) route(s site, auto bool) { //nolint:revive // flag-parameter: a setting
	for _, a := range slices.SortedFunc(maps.Keys(p.modes), netip.Addr.Compare) {
		if p.modes[a].BGP() {
			p.network.Routed = append(p.network.Routed, a)
		}
		if p.modes[a].BGP() && auto && s.networkOf(a) >= 0 {
			p.network.Unanswered = append(p.network.Unanswered, a)
		}
		if p.modes[a] == speaker.ByAll {
			p.network.Spread = append(p.network.Spread, a)
		}
	}
	if uplink := s.uplink(p.plan); auto && uplink != "" && len(p.network.Routed) > 0 {
		for _, iface := range append([]string{uplink}, s.tunnels[uplink]...) {
			p.network.Returns = append(p.network.Returns, nat.Return{Interface: iface, Routed: true})
		}
	}
}

// spread reports that all hosts announce an address.
func (s *services) spread(a netip.Addr) bool { return s.served.Load().modes[a] == speaker.ByAll }

func (s *services) setPorts(ports [2]uint16) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.ports == ports {
		return
	}
	if s.ports = ports; s.rules == nil { // prepare passes them on
		return
	}
	if err := s.rules.SetPorts(ports[0], ports[1]); err != nil {
		s.log.Warn("the range of source ports is written with the next change of the services", "err", err)
	}
}
