package drain

import (
	"bytes"
	"context"
	"errors"
	"log/slog"
	"maps"
	"net/netip"
	"reflect"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"headgate/internal/wakeup"
	"headgate/vip/ether"
)

// Host is another gateway host, at the far end of the Tunnel.
type Host struct {
	Name    string
	Address netip.Addr
	Alive   bool // its heartbeats arrive
}

// Plan is the desired state of a Tunnel. It must not be modified after it has been passed to Set.
type Plan struct {
	Hosts []Host
	// Routed lists the addresses that are announced over BGP. If it is empty, the tunnel is removed. Spread is the subset that all hosts
	// announce at once.
	Routed, Spread []netip.Addr
}

// TunnelConfig configures a Tunnel.
type TunnelConfig struct {
	Host string // this host's name
	// Listen is this host's address as the others know it; all hosts use the same port.
	Listen netip.AddrPort
	// OnRingChange is called from Run when a host has joined or left the ring, the circle of hosts that pass packets on to each other. Its
	// argument lists the host names in ring order. The hosts divide the NAT source ports among themselves in that order.
	OnRingChange func(Shares)
	Log          *slog.Logger
}

// TunnelStatus is the state of the ring.
type TunnelStatus struct {
	// Hosts is the number of hosts in the ring, including this one.
	Hosts int `json:"hosts"`
	// Unreachable are the hosts that are alive, but have not answered through the tunnel for some seconds.
	Unreachable []string `json:"unreachable,omitempty"`
	// FullSizeLost are the hosts in the ring whose small probes arrive here, while their full-size probes do not.
	FullSizeLost []string `json:"fullSizeLost,omitempty"`
	// Packets counts packets by their outcome: "searched" (sent around the ring), "forwarded" (sent straight to one host), "unclaimed"
	// (no host had the connection), "limited" (dropped by the rate limit) or "refused" (from a machine outside the group).
	Packets map[string]uint64 `json:"packets,omitempty"`
	Error   string            `json:"error,omitempty"`
}

// Tunnel keeps connections alive when routers rehash their ECMP paths, and send a connection's packets to a different host. The hosts
// form a ring over VXLAN, and pass an unknown packet along until it reaches the host that has the connection.
//
// Each host builds its own view of the ring. It includes all hosts whose kernels respond to its probes through the tunnel, even if they
// announce nothing. The hosts may be in different subnets. The kernel state never expires, and outlives the process. The methods are safe
// for concurrent use.
type Tunnel struct {
	TunnelConfig
	self           hostID        // this host's ID, which is a hash of its name; the ring is sorted by such IDs
	wake           chan struct{} // capacity 1; wakes up Run
	plan           atomic.Pointer[Plan]
	status         atomic.Pointer[TunnelStatus]
	checkRequested atomic.Bool // Check was called
	isInAllRings   atomic.Bool // all live hosts have this host in their rings
	// requestedRehashes counts the calls of ExpectRehash. appliedRehashes is the count up to which they have taken effect in the kernel.
	requestedRehashes, appliedRehashes atomic.Uint64

	// Only the goroutine of Run uses the fields below.
	peers              map[hostID]*peer  // the other hosts, with the results of probing them
	tables             ringTables        // writes the tunnel's nftables tables
	linkIndex          int               // the index of the VXLAN interface
	socket             *ether.Socket     // for probes, which are ARP packets; nil until the interface exists
	layoutInKernel     *layout           // the state in the kernel, or nil if that is unknown
	reportedRing       Shares            // the last argument of OnRingChange
	packets            map[string]uint64 // the packet counters as last read from nftables
	err                error             // the result of the last attempt to configure the kernel
	started            time.Time         // when Run began
	noWritesBefore     time.Time         // nothing is written to the kernel before this time
	nextVerificationAt time.Time         // when the kernel state is verified next
}

// layout holds all inputs for the tunnel's interface and nftables rules.
type layout struct {
	listen         netip.AddrPort
	self           hostID
	members        map[hostID]netip.Addr // all other hosts, even those outside the ring
	ring           []hostID              // this host included
	routed, spread []netip.Addr          // as in Plan
}

// NewTunnel returns a Tunnel, which does nothing until Run is called.
func NewTunnel(c TunnelConfig) *Tunnel {
	t := &Tunnel{TunnelConfig: c, self: hostIDOf(c.Host), wake: make(chan struct{}, 1), peers: map[hostID]*peer{}}
	t.plan.Store(new(Plan))
	return t
}

// Set replaces the plan. It does not block.
func (t *Tunnel) Set(p Plan) {
	previous := t.plan.Swap(&p)
	if !reflect.DeepEqual(previous, &p) {
		t.wakeUp()
	}
}

// ExpectRehash tells the Tunnel that routers are about to rehash, or have just done so. Some packets are ambiguous: for example, a UDP
// packet of an unknown flow may start a new flow, or belong to another host. Normally this host keeps such packets. For some minutes
// after a rehash, it sends them around the ring first. The call does not block.
func (t *Tunnel) ExpectRehash() {
	t.requestedRehashes.Add(1)
	t.wakeUp()
}

// Check makes the Tunnel verify its nftables tables, because another program may have changed them. It does not block.
func (t *Tunnel) Check() {
	t.checkRequested.Store(true)
	t.wakeUp()
}

// Prepared reports whether it is safe for routers to send packets to this host. That is the case when all live hosts have it in their
// rings, and ExpectRehash has taken effect.
func (t *Tunnel) Prepared() bool {
	return t.isInAllRings.Load() && t.appliedRehashes.Load() == t.requestedRehashes.Load()
}

// Status returns the current status, or nil while there is no tunnel.
func (t *Tunnel) Status() *TunnelStatus { return t.status.Load() }

func (t *Tunnel) wakeUp() { wakeup.Send(t.wake) }

// Run keeps the kernel state in line with the plan until ctx is canceled, and leaves that state in place when it returns. Failures
// appear in the status, and are retried.
func (t *Tunnel) Run(ctx context.Context) error {
	var probeReader sync.WaitGroup
	defer probeReader.Wait()
	defer t.close()
	probeMessages := make(chan probeMessage, 4*MaxTunnelHosts) // room for two probes and two replies from each host
	timer := time.NewTimer(0)
	defer timer.Stop()
	t.adoptPeers(time.Now())
	listening := false
	for {
		next := t.reconcile(time.Now())
		if next.IsZero() {
			timer.Stop()
		} else {
			timer.Reset(time.Until(next))
		}
		// reconcile opens the probe socket when the interface exists. Start the goroutine that reads from it only once.
		if socket := t.socket; socket != nil && !listening {
			listening = true
			probeReader.Go(func() { receiveProbes(ctx, socket, probeMessages) })
		}
		select {
		case <-ctx.Done():
			return nil
		case message := <-probeMessages:
			t.handleProbeMessage(message, time.Now())
		case <-t.wake:
		case <-timer.C:
		}
		// Handle all waiting messages before reconciling again.
		for len(probeMessages) > 0 {
			t.handleProbeMessage(<-probeMessages, time.Now())
		}
	}
}

func (t *Tunnel) close() {
	t.tables.close()
	if t.socket != nil {
		_ = t.socket.Close() // nothing is buffered
	}
}

// adoptPeers takes over the hosts that a previous process has configured on the interface. The existing ring stays unchanged until those
// hosts have had time to respond to probes.
func (t *Tunnel) adoptPeers(now time.Time) {
	t.started = now
	for id, address := range readRemotes() { // the hosts in the VXLAN interface's forwarding database
		// Treat the peer as one that is about to join, so that it is probed at the fast interval at first.
		t.peers[id] = &peer{Host: Host{Address: address}, appearedAt: now, lastJoinSignAt: now}
	}
	if len(t.peers) > 0 {
		// Open the socket for ARP probes. If that fails, writeLayout tries again and reports the error.
		if socket, err := ether.Open(TunnelName, arpType); err == nil {
			t.socket = socket
			// No adopted host is in the ring until it has replied, so a write at this time would drop them all from the kernel's ring. Wait for as
			// long as it takes to declare a host lost: maxProbeMisses unanswered probes.
			t.noWritesBefore = now.Add(maxProbeMisses * fastProbeInterval)
		}
	}
}

// reconcile updates the ring, repairs the kernel state, and sends the probes that are due. It returns when it must run again, or the
// zero time if it needs to run only after a change.
func (t *Tunnel) reconcile(now time.Time) time.Time {
	plan := t.plan.Load()
	if len(plan.Routed) == 0 {
		t.tearDown()
		return time.Time{}
	}
	t.syncPeers(plan.Hosts, now)
	t.dropLostPeers(now)
	t.verifyKernelStateIfDue(now)
	if !t.noWritesBefore.After(now) {
		t.applyPlan(plan, now)
	}
	t.publishStatus(now)
	// The socket is still nil only if setting up the interface has failed. applyPlan has then set noWritesBefore to the time of the next
	// attempt.
	if t.socket == nil {
		return t.noWritesBefore
	}
	next := t.sendDueProbes(now)
	// Run again at the next probe, or earlier if a pause in the writes ends before that.
	if t.noWritesBefore.After(now) && t.noWritesBefore.Before(next) {
		return t.noWritesBefore
	}
	return next
}

// verifyKernelStateIfDue checks on request, and once per probeInterval, that nobody has changed the interface or the rules.
// The periodic check also reads the packet counters.
func (t *Tunnel) verifyKernelStateIfDue(now time.Time) {
	if t.layoutInKernel == nil {
		return
	}
	requested := t.checkRequested.Swap(false)
	due := !t.nextVerificationAt.After(now)
	if !requested && !due {
		return
	}
	if !t.tables.intact() || !deviceIntact(t.linkIndex) {
		t.Log.Warn("somebody changed the tunnel between the hosts or its nftables rules; they are written again",
			"iface", TunnelName, "table", ringTable)
		t.layoutInKernel = nil // makes applyPlan write everything again
		return
	}
	if due {
		t.packets = t.tables.counters()
		t.nextVerificationAt = now.Truncate(probeInterval).Add(probeInterval)
	}
}

// syncPeers makes the peers match the hosts of the plan. A peer that was adopted from a previous process has no name, and is kept for
// a grace period even if the plan lacks it.
func (t *Tunnel) syncPeers(hosts []Host, now time.Time) {
	isInPlan := map[hostID]bool{}
	for _, h := range hosts[:min(len(hosts), MaxTunnelHosts-1)] { // this host takes one of the places
		id := hostIDOf(h.Name)
		// Skip this host, and hosts of the other IP family, which the tunnel cannot reach.
		if id == t.self || h.Address.BitLen() != t.Listen.Addr().BitLen() {
			continue
		}
		if t.peers[id] == nil {
			t.peers[id] = &peer{appearedAt: now, lastJoinSignAt: now}
		}
		// A host that is alive again is treated like a new one: it is probed quickly, and is not reported as unreachable at first.
		if p := t.peers[id]; h.Alive && !p.Alive {
			p.appearedAt, p.lastJoinSignAt = now, now
		}
		isInPlan[id] = true
		t.peers[id].Host = h
	}
	maps.DeleteFunc(t.peers, func(id hostID, p *peer) bool {
		recentlyAdopted := p.Name == "" && now.Sub(t.started) <= adoptedPeerGrace
		return !isInPlan[id] && !recentlyAdopted
	})
}

// desiredLayout computes the layout from the plan and from the peers that reply to probes.
func (t *Tunnel) desiredLayout(plan *Plan) *layout {
	next := &layout{
		listen: t.Listen, self: t.self, members: map[hostID]netip.Addr{}, ring: []hostID{t.self}, routed: plan.Routed, spread: plan.Spread,
	}
	for id, p := range t.peers {
		next.members[id] = p.Address
		if p.inRing && len(next.ring) < MaxTunnelHosts {
			next.ring = append(next.ring, id)
		}
	}
	slices.SortFunc(next.ring, func(a, b hostID) int { return bytes.Compare(a[:], b[:]) })
	return next
}

// applyPlan writes the desired layout to the kernel if it has changed.
func (t *Tunnel) applyPlan(plan *Plan, now time.Time) {
	next := t.desiredLayout(plan)
	var err error
	rehashes := t.requestedRehashes.Load()
	rehashPending := rehashes != t.appliedRehashes.Load()
	if !next.equal(t.layoutInKernel) {
		// A new or changed ring counts as a rehash, even without a call of ExpectRehash.
		rehashPending = rehashPending || t.layoutInKernel == nil || !slices.Equal(next.ring, t.layoutInKernel.ring)
		err = t.writeLayout(next)
	}
	if rehashPending && err == nil {
		err = t.tables.markRehash() // starts the period in which ambiguous packets go around the ring first
	}
	if err != nil {
		repeated := t.err != nil && t.err.Error() == err.Error()
		if !repeated {
			t.Log.Error("connections are cut when routers rehash them", "err", err)
		}
		t.err = err
		t.layoutInKernel = nil
		t.noWritesBefore = now.Add(probeInterval) // pause before the next attempt
		return
	}
	t.err = nil
	t.layoutInKernel = next
	t.appliedRehashes.Store(rehashes)
	t.reportRingIfChanged(next.ring)
}

func (t *Tunnel) reportRingIfChanged(ring []hostID) {
	hostNames := make(Shares, len(ring))
	for i, id := range ring {
		if id == t.self {
			hostNames[i] = t.Host
		} else {
			hostNames[i] = t.peers[id].Name
		}
	}
	if !slices.Equal(hostNames, t.reportedRing) {
		t.reportedRing = hostNames
		t.Log.Info("the ring of hosts has changed", "hosts", hostNames)
		t.OnRingChange(hostNames)
	}
}

func (l *layout) equal(o *layout) bool {
	return o != nil && maps.Equal(l.members, o.members) && slices.Equal(l.ring, o.ring) && slices.Equal(l.routed, o.routed) &&
		slices.Equal(l.spread, o.spread)
}

// writeLayout configures the kernel. It writes the nftables rules first, so that the interface never exists without their protection.
func (t *Tunnel) writeLayout(l *layout) (err error) {
	if err := t.tables.write(l, t.layoutInKernel); err != nil {
		return err
	}
	// Configure only the IP families in which an address is announced.
	usedFamilies := slices.DeleteFunc(families(), func(fam family) bool { return len(fam.addressElements(l.routed)) == 0 })
	if t.linkIndex, err = ensureDevice(t.self, t.Listen, usedFamilies); err != nil {
		return err
	}
	var errs []error
	// A remote is the set of kernel entries that lead to one host. Remove those of hosts that have left or changed their address.
	for id, address := range readRemotes() {
		if l.members[id] != address {
			remote{t.linkIndex, id, address}.remove()
		}
	}
	for id, address := range l.members {
		to := remote{t.linkIndex, id, address}
		errs = append(errs, to.add(usedFamilies))
		// fullSizeBytes is the size of the padded probes, which test whether a client's largest packets get through.
		t.peers[id].fullSizeBytes = min(to.mtu(), ethernetMTU)
	}
	if t.socket == nil {
		t.socket, err = ether.Open(TunnelName, arpType)
	}
	return errors.Join(append(errs, err)...)
}

// tearDown removes the tunnel, even if a previous process has created it.
func (t *Tunnel) tearDown() {
	// Without a status or adopted peers, there is no tunnel to remove.
	lastStatus := t.status.Swap(nil)
	if lastStatus == nil && len(t.peers) == 0 {
		return
	}
	clear(t.peers)
	t.isInAllRings.Store(false)
	t.layoutInKernel = nil
	if RemoveTunnel() != nil {
		t.Log.Warn(
			"the tunnel between the hosts is no longer needed, but stays: run 'headgate vip cleanup --routes' while the VIP process is stopped")
	}
}

// publishStatus updates the results of Status and Prepared.
func (t *Tunnel) publishStatus(now time.Time) {
	s := &TunnelStatus{Hosts: 1, Packets: t.packets}
	isInAllRings := t.layoutInKernel != nil // true so far; any live peer in the loop below can make it false
	if t.err != nil {
		s.Error = t.err.Error()
	}
	for _, p := range t.peers {
		if p.inRing {
			s.Hosts++
		} else if p.Alive && now.Sub(p.appearedAt) > aliveGrace { // it has had enough time to reply to probes
			s.Unreachable = append(s.Unreachable, p.Name)
		}
		// fullSizeMissed counts the peer's consecutive full-size probes that did not arrive.
		if p.inRing && p.fullSizeMissed >= maxFullSizeMisses {
			s.FullSizeLost = append(s.FullSizeLost, p.Name)
		}
		// Each live peer must be in this host's ring, and must have confirmed that this host is in its own ring (includesUs).
		mutual := p.inRing && p.includesUs
		if p.Alive && !mutual {
			isInAllRings = false
		}
	}
	slices.Sort(s.Unreachable)
	slices.Sort(s.FullSizeLost)
	t.status.Store(s)
	t.isInAllRings.Store(isInAllRings)
}

// RemoveTunnel removes the interface, and then the tables that guard it.
func RemoveTunnel() error {
	if err := removeDevice(); err != nil {
		return err
	}
	return removeRingTables()
}
