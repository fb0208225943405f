package vipd

import (
	"context"
	"maps"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"headgate/daemon/forwarder"
	"headgate/gateway/bgpconfig"
	"headgate/internal/wakeup"
	"headgate/vip/bgp"
	"headgate/vip/speaker"
)

// The routers may spread the packets for one VIP over several hosts by a hash (ECMP). When a host starts to announce the VIP, the hash
// changes, and the host receives packets of connections that other hosts have accepted. It must forward those packets to the right host,
// which it can do only while it is in contact with its group, the other edge hosts. So a host holds its announcements back in two cases:
//   - It is starting up, and has not joined its group yet.
//   - It is "isolated". It has lost all BGP sessions, so it assumes that it was cut off from its group too, until it has rejoined.

// bgpAnnouncer announces the VIPs that the state machine asks for, and keeps them on the loopback interface. It implements speaker.Routers.
type bgpAnnouncer struct {
	host           string
	sessions       *bgp.Speaker
	loopback       *loopback
	configuredVIPs []speaker.VIP
	isSingleHost   bool                                // gossip.members names no other host
	resumed        bool                                // a previous process served BGP VIPs, so their connections may still exist
	plan           atomic.Pointer[bgpconfig.Plan]      // the BGP settings in effect
	kernelOnly     atomic.Pointer[map[netip.Addr]bool] // addresses that work without nginx; never nil
	changed        chan struct{}                       // signals that the results of Path may have changed; capacity 1

	// These fields hold the announcements back, as described above.
	startingUp  *atomic.Bool               // true until the starting host has joined its group
	hasRejoined func(since time.Time) bool // reports whether an isolated host has found its group again
	isolated    atomic.Bool                // set from the loss of all BGP sessions until hasRejoined returns true

	mu     sync.Mutex   // guards wanted, and serializes the calls of sessions.Announce
	wanted []netip.Addr // the addresses that the state machine has asked to announce
}

func (p *Process) openRouters() {
	r := &bgpAnnouncer{
		host: p.host, sessions: bgp.New(p.host, p.log.With("component", "bgp")), configuredVIPs: forwarder.ConfiguredVIPs(p.config),
		isSingleHost: p.expectedMembers() == 0, changed: make(chan struct{}, 1),
	}
	// The kernel removes the loopback addresses after this lifetime unless they are renewed. If this process dies, they must outlast the
	// draining of connections (KeepFlows) and a restart (longLifetime).
	addressLifetime := time.Duration(p.config.VIP.KeepFlows) + longLifetime
	r.loopback = newLoopback(p.paths.Loopback, addressLifetime, p.log.With("component", "addr"), r.signalChange)
	r.resumed = r.loopback.stateFileExists()
	r.kernelOnly.Store(new(map[netip.Addr]bool))
	r.setPlan(p.config.BGPPlan())
	p.routers = r
}

// The addresses of Services switch between ARP and BGP when the Services are next applied. The VIPs from the configuration file keep their
// mode.
//
// With graceful restart, a router keeps a host's routes after the BGP session has ended. That helps a single host, whose nginx keeps
// serving while this process restarts. In a group it stays off, because the routers should switch to the other hosts immediately.
func (r *bgpAnnouncer) setPlan(plan bgpconfig.Plan) {
	if r.isSingleHost {
		plan = plan.WithGracefulRestart(longLifetime)
	}
	r.plan.Store(&plan)
	r.sessions.Configure(plan)
	r.signalChange()
}

func (r *bgpAnnouncer) signalChange() { wakeup.Send(r.changed) }

func (r *bgpAnnouncer) Announce(addresses []netip.Addr) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.wanted = slices.Clone(addresses)
	r.announceLocked()
}

// The caller must hold r.mu.
//
// An isolated host holds its addresses back, except for those that are announced by both ARP and BGP. This host owns such an address by
// ARP, so no other host has connections to it.
func (r *bgpAnnouncer) announceLocked() {
	addresses := r.wanted
	if r.isolated.Load() {
		plan := r.plan.Load()
		addresses = slices.DeleteFunc(slices.Clone(addresses), func(a netip.Addr) bool { return !plan.UsesARPAndBGP(a) })
	}
	r.sessions.Announce(addresses)
}

func (r *bgpAnnouncer) setIsolated(isolated bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.isolated.Store(isolated)
	r.announceLocked()
}

func (r *bgpAnnouncer) hasWantedAddresses() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return len(r.wanted) > 0
}

// keepRemainingRoutes asks the routers to keep, until the next start, the routes that no other host has taken over.
func (r *bgpAnnouncer) keepRemainingRoutes() {
	if r.hasWantedAddresses() {
		r.sessions.KeepRoutes()
	}
}

func (r *bgpAnnouncer) Path(a netip.Addr) speaker.Path {
	plan := r.plan.Load()
	withARP := plan.UsesARPAndBGP(a)
	hosts := plan.Hosts(a) // the hosts that may announce it; nil means all
	reach := r.sessions.Reachability(a)
	bfdFailed := reach == bgp.Doubtful // BFD, the fast liveness check, has failed on all sessions for the address.
	onlyARPWorks := withARP && reach == bgp.Unreachable && len(plan.Peers) > 0
	loopbackErrors := *r.loopback.failures.Load()
	return speaker.Path{
		WithARP:    withARP,
		Impeded:    bfdFailed || onlyARPWorks,
		Refusal:    loopbackErrors[a],
		Excluded:   hosts != nil && !slices.Contains(hosts, r.host),
		Connected:  reach != bgp.Unreachable && !r.startingUp.Load() && !r.isolated.Load(),
		KernelOnly: (*r.kernelOnly.Load())[a],
	}
}

func (r *bgpAnnouncer) setKernelOnly(kernelOnly map[netip.Addr]bool) {
	previous := *r.kernelOnly.Swap(&kernelOnly)
	if !maps.Equal(kernelOnly, previous) {
		r.signalChange()
	}
}

// After the loss of all sessions, BGP may recover before this host has found the others again. If it announced the VIP then, it would reset
// their connections instead of forwarding the packets.
func (r *bgpAnnouncer) run(ctx context.Context) error {
	var establishedAt time.Time // zero while no session is established
	for {
		var nextCheck <-chan time.Time
		if r.isolated.Load() && !establishedAt.IsZero() {
			nextCheck = time.After(joinPollInterval) // BGP is back, so poll until the host has rejoined its group.
		}
		select {
		case <-ctx.Done():
			return nil
		case <-r.sessions.Changed():
		case <-nextCheck:
		}
		hadSession := !establishedAt.IsZero()
		hasSession := r.sessions.Established()
		if hasSession && !hadSession {
			establishedAt = time.Now()
		}
		if hadSession && !hasSession {
			establishedAt = time.Time{}
			r.setIsolated(!r.isSingleHost) // A single host has no group that it could be cut off from.
		}
		if r.isolated.Load() && hasSession && r.hasRejoined(establishedAt) {
			r.setIsolated(false)
		}
		r.signalChange()
	}
}

func (p *Process) putBGPAddressesOnLoopback(serviceVIPs []speaker.VIP) {
	if p.routers == nil {
		return
	}
	var addresses []netip.Addr
	for _, v := range slices.Concat(p.routers.configuredVIPs, serviceVIPs) {
		for _, a := range v.Addresses {
			if v.Mode.BGP() {
				addresses = append(addresses, a.IP)
			}
		}
	}
	slices.SortFunc(addresses, netip.Addr.Compare)
	addresses = slices.Compact(addresses)
	// After an ARP address has moved to another host, the drainer keeps it on the loopback interface for the open connections. If such an
	// address has just switched to BGP, make the drainer give it up first.
	if err := p.drainer.stopDraining(p.drainer.filterDraining(addresses)); err != nil {
		p.log.Warn("connection draining does not end for addresses that BGP announces now", "err", err)
	}
	p.routers.loopback.setAddresses(addresses)
}

// onServersChanged is called from the state machine's goroutine when the set of hosts that serve a BGP VIP changes.
func (p *Process) onServersChanged(vip string, servers []speaker.Server) {
	p.log.Debug("the servers of a VIP changed", "vip", vip, "servers", servers)
	// Routers will now hash some open connections to other hosts. Tell the tunnel that returns such packets to the right host.
	p.rehash.expectRehash()
}

func (p *Process) runSpeaker(ctx context.Context) error {
	err := p.speaker.Run(ctx)
	p.routers.keepRemainingRoutes()
	return err
}
