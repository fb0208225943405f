package vipd

import (
	"context"
	"fmt"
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
	// joinTimeout is how long a starting host waits to be included in the forwarding ring. After that, it announces its addresses anyway.
	joinTimeout      = 5 * time.Second
	joinPollInterval = 20 * time.Millisecond
)

// rehash keeps connections alive when several hosts announce one virtual IP address (VIP) over BGP. The routers choose a host for each
// connection by a hash (ECMP). When a host joins or leaves, they "rehash", and a packet can reach a host that does not have its connection.
//
// So the hosts form a "ring". Each host passes such a packet on to the next one, through the UDP tunnel of vip/drain, until the packet
// reaches the right host. This type supplies that tunnel with the current hosts and addresses.
//
// A pod's reply can reach the wrong host too. So rehash also gives each host its own range of NAT source ports. The port of a reply then
// shows which host has the connection.
type rehash struct {
	process *Process
	tunnel  *drain.Tunnel // nil on a single host, or if vip.flowPort is 0
	// ringHosts lists the names of the ring's hosts in order. A host's position in the list determines its share of the source ports.
	ringHosts     atomic.Pointer[drain.Shares]
	waitingToJoin atomic.Bool // set until this host may announce its addresses
	wake          chan struct{}
}

func (p *Process) openRehash() {
	r := &rehash{process: p, wake: make(chan struct{}, 1)}
	r.ringHosts.Store(&drain.Shares{p.host}) // At first, this host is alone in the ring, and has all ports.
	if port := p.config.FlowPort(); p.members != nil && port != 0 {
		r.waitingToJoin.Store(!p.routers.isSingleHost) // If the configuration names no other host, there is no ring to join.
		r.tunnel = drain.NewTunnel(drain.TunnelConfig{
			Host: p.host, Listen: netip.AddrPortFrom(p.members.ownIP(), uint16(port)), OnRingChange: r.setRingHosts,
			Log: p.log.With("component", "flows"),
		})
	}
	p.rehash = r
	p.routers.startingUp = &r.waitingToJoin
	p.routers.hasRejoined = r.mayAnnounceAgain
}

// refresh does not block, and r may be nil.
func (r *rehash) refresh() {
	if r == nil {
		return
	}
	wakeup.Send(r.wake)
}

func (r *rehash) expectRehash() {
	if r.tunnel != nil {
		r.tunnel.ExpectRehash()
		r.process.services.Replicator.NotifyRehash()
	}
	r.refresh()
}

func (r *rehash) setRingHosts(s drain.Shares) {
	r.ringHosts.Store(&s)
	r.process.services.Replicator.NotifyRehash()
	r.refresh()
}

func (r *rehash) ownerOfPort(port uint16) string { return r.ringHosts.Load().HostOfPort(port) }

func (r *rehash) run(ctx context.Context) error {
	g, ctx := errgroup.WithContext(ctx)
	if r.tunnel != nil {
		r.tunnel.Set(r.plan()) // Without a plan, Run would remove the tunnel that the previous process has left in the kernel.
		g.Go(func() error { return r.tunnel.Run(ctx) })
	} else if err := drain.RemoveTunnel(); err != nil {
		r.process.log.Warn("the tunnel of an earlier configuration stays", "err", err)
	}
	var joinDeadline time.Time   // when this host stops waiting to join the ring; zero until there is a BGP address
	var recheck <-chan time.Time // fires once, shortly after each call of refresh; see the select below
	for {
		plan := r.plan()
		var nextPoll <-chan time.Time // stays nil, and so never fires, without BGP addresses
		if r.tunnel != nil {
			r.tunnel.Set(plan)
		}
		hasBGPAddresses := len(plan.Routed) > 0
		if hasBGPAddresses {
			r.process.services.SetPorts(r.sourcePortRange())
			nextPoll = tick.After(time.Second)
		}
		if hasBGPAddresses && r.tunnel != nil {
			if joinDeadline.IsZero() { // The first BGP address has appeared, so the tunnel comes into use now.
				joinDeadline = time.Now().Add(joinTimeout)
				g.Go(func() error { return r.watchTables(ctx) })
			}
			if !r.tryJoin(joinDeadline) {
				nextPoll = time.After(joinPollInterval)
			}
		}
		select {
		case <-ctx.Done():
			return g.Wait()
		case <-r.wake:
			// The status that r.plan reads may not show the change yet. So make the plan twice: at once, and again a moment later.
			recheck = time.After(joinPollInterval)
		case <-recheck:
		case <-nextPoll:
		}
	}
}

func (r *rehash) watchTables(ctx context.Context) error {
	if err := nat.Watch(ctx, r.tunnel.Check); err != nil {
		r.process.log.Warn("checking the nftables rules of the tunnel only once a second, because their changes are not reported", "err", err)
	}
	return nil
}

func (r *rehash) tryJoin(deadline time.Time) (joined bool) {
	if !r.waitingToJoin.Load() {
		return true
	}
	// The speaker keeps a VIP in the state Init until it knows the other hosts. Until then, this host's view of the ring may be incomplete.
	initializing := slices.ContainsFunc(r.process.speaker.Status().VIPs, func(v speaker.VIPStatus) bool {
		return v.Mode.BGP() && v.State == speaker.Init
	})
	ready := !initializing && r.isReadyForTraffic()
	if !ready && time.Now().Before(deadline) {
		return false
	}
	r.waitingToJoin.Store(false)
	r.process.routers.signalChange()
	return true
}

// isReadyForTraffic reports whether this host can receive traffic without breaking the connections of other hosts.
func (r *rehash) isReadyForTraffic() bool {
	return r.tunnel.Prepared() && r.process.services.DSR.PinsSynced()
}

// A host that had lost all BGP sessions may have lost the other hosts too. If it announced at once, it would get packets of their
// connections that it could not pass on. So it first waits long enough to receive their heartbeats.
func (r *rehash) mayAnnounceAgain(sessionsBackAt time.Time) bool {
	tunnelStatus := r.status()
	waited := time.Since(sessionsBackAt)
	// Waiting is pointless if there is no working tunnel, and it must not last forever.
	tunnelWorks := tunnelStatus != nil && tunnelStatus.Error == "" && len(tunnelStatus.Unreachable) == 0
	if !tunnelWorks || waited > joinTimeout {
		return true
	}
	heartbeatWait := max(time.Second, time.Duration(r.process.config.VIP.Heartbeat)*time.Duration(r.process.config.VIP.Misses))
	knowsOtherHosts := tunnelStatus.Hosts > 1 || waited > heartbeatWait // After that wait, a host that is still alone really is alone.
	return r.isReadyForTraffic() && knowsOtherHosts
}

func (r *rehash) plan() drain.Plan {
	network := r.process.services.Network()
	plan := drain.Plan{Routed: network.Routed, Spread: network.Spread}
	if r.tunnel == nil || len(plan.Routed) == 0 {
		return plan
	}
	for _, m := range r.process.speaker.Status().Members {
		if a := r.process.members.gossipIPOf(string(m.Host)); a.IsValid() {
			plan.Hosts = append(plan.Hosts, drain.Host{Name: string(m.Host), Address: a, Alive: m.Alive})
		}
	}
	return plan
}

// sourcePortRange returns this host's lowest and highest NAT source port. It returns zeros if the tunnel does not work, because a
// pod's reply could then reach a host that cannot pass it on.
func (r *rehash) sourcePortRange() [2]uint16 {
	if !r.process.routers.isSingleHost { // A single host needs no tunnel.
		if r.tunnel == nil || len(r.problems()) > 0 {
			return [2]uint16{}
		}
	}
	hosts := *r.ringHosts.Load()
	ownPosition := slices.Index(hosts, r.process.host)
	lowest, highest := hosts.Ports(ownPosition)
	return [2]uint16{lowest, highest}
}

// r may be nil.
func (r *rehash) status() *drain.TunnelStatus {
	if r == nil || r.tunnel == nil {
		return nil
	}
	return r.tunnel.Status()
}

// problems describes the tunnel's faults. It ignores unreachable hosts that serve no BGP address.
func (r *rehash) problems() (list []string) {
	s := r.status()
	if s == nil {
		return nil
	}
	if s.Error != "" {
		return []string{"connections are cut when routers move them to another host: " + s.Error}
	}
	for _, host := range s.Unreachable {
		servedByHost := func(v speaker.VIPStatus) bool {
			return slices.ContainsFunc(v.Servers, func(server speaker.Server) bool { return string(server.Host) == host })
		}
		if slices.ContainsFunc(r.process.speaker.Status().VIPs, servedByHost) {
			list = append(list,
				fmt.Sprintf("the tunnel to %s does not answer, so connections are cut when routers move them: open UDP port %d between the hosts",
					host, r.tunnel.Listen.Port()))
		}
	}
	for _, host := range s.FullSizeLost {
		list = append(list, fmt.Sprintf("full-size packets from %s do not arrive through the tunnel, so uploads stall when routers move them: "+
			"let IP fragments pass between the hosts, and check the MTU of the path", host))
	}
	return list
}
