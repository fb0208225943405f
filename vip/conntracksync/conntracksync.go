// Package conntracksync replicates the kernel's connection tracking entries between hosts, so that forwarded TCP and UDP connections
// (flows) survive a failover. Receivers write the copies into their kernel immediately, so a takeover needs no further work. It runs
// in the VIP process, and never decides which host serves a virtual IP address (VIP).
//
// A VIP usually has one owner, which sends its flows to all other hosts. A "spread" VIP is served by all hosts at once, and each host sends
// its flows to all others. Two hosts must then not choose the same NAT source port. So each port is assigned to one host, which is called
// the port's home. docs/design/copies.md states the rules.
package conntracksync

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"headgate/internal/retry"
	"headgate/internal/wakeup"
	"headgate/vip/conntrack"
)

// Edge gives a Replicator information about the group of hosts. Its methods must be safe for concurrent use.
type Edge interface {
	// Members returns the IP addresses of the other live hosts, by name.
	Members() map[string]netip.Addr
	// Addresses returns all VIPs of the group.
	Addresses() []netip.Addr
	// Owner returns the host that owns a VIP, and whether this host forwards the VIP's flows. This host does so if it is the owner, or
	// was the owner until a planned move a moment ago.
	Owner(a netip.Addr) (host string, forwardedHere bool)
	// IgnoresCopy reports whether a received flow must stay out of this host's kernel. For example, a host that has missed a change still
	// sends flows to endpoints that are gone.
	IgnoresCopy(conntrack.Flow) bool
	// WithholdsCopy reports whether a local flow must stay out of the other hosts' kernels. It is not asked for a spread VIP, whose packets
	// reach all hosts.
	WithholdsCopy(conntrack.Key) bool
	// Keys returns the shared keys, of 32 bytes each. This host authenticates with the first key, and accepts any of them.
	Keys() [][]byte
	// Bindings returns the session affinity bindings of the VIPs that this host forwards. A binding ties a client IP to a backend.
	// It applies to all ports of the client, so it is represented as a flow with the client port 0.
	Bindings() ([]conntrack.Flow, error)
	// Bind stores the bindings that other hosts have sent.
	Bind(backends map[conntrack.Key]netip.AddrPort) error
}

// Config holds the settings and dependencies of a Replicator.
type Config struct {
	// Listen is this host's address as the others know it; all hosts use the same port.
	Listen netip.AddrPort
	Edge   Edge
	Host   string
	// IsRouted reports whether a VIP is announced by BGP. If it is nil, no VIP is routed. It must be safe for concurrent use.
	IsRouted func(netip.Addr) bool
	// IsSpread reports whether all hosts serve a VIP at once. If it is nil, no VIP is spread. It must be safe for concurrent use.
	IsSpread func(netip.Addr) bool
	// HomeOfPort returns the host that allocates a NAT source port of a spread VIP. It must be safe for concurrent use.
	HomeOfPort func(port uint16) string
	Log        *slog.Logger
}

// Replicator sends this host's flows to the other hosts, and receives their flows. Its methods are safe for concurrent use.
type Replicator struct {
	Config
	system system

	// These channels wake up the sender.
	flush       chan struct{} // the new flows, which normally wait for a moment, should be sent at once
	tookOver    chan struct{} // this host has become the owner of a VIP
	linkChanged chan struct{} // a link has a new connection

	sentFlows      atomic.Int64  // the open flows of owned VIPs that have been sent
	refused        atomic.Uint64 // the received flows that this host's kernel has refused
	overruns       atomic.Uint64 // how often conntrack events were lost
	resendBindings atomic.Bool   // all session affinity bindings must be sent again
	rehashed       atomic.Bool   // a purge is due
	spreadFlows    spreadRegistry
	// snapshotsAwaited counts the incoming connections whose first snapshot has not ended.
	snapshotsAwaited atomic.Int32
	// tableMu is held between reading an entry and acting on it, because several hosts can report on one connection at the same moment.
	// It is taken before mu.
	tableMu sync.Mutex

	mu              sync.Mutex                       // guards the fields below
	links           map[string]*link                 // by host name
	pendingBindings map[conntrack.Key]netip.AddrPort // received, but not yet written to the kernel
}

// New returns a Replicator, which does nothing until Run is called.
func New(c Config) *Replicator {
	if c.IsRouted == nil {
		c.IsRouted = func(netip.Addr) bool { return false }
	}
	if c.IsSpread == nil {
		c.IsSpread = func(netip.Addr) bool { return false }
	}
	return &Replicator{
		Config: c, system: linux{}, links: map[string]*link{}, spreadFlows: spreadRegistry{flows: map[conntrack.Key]registration{}},
		flush: make(chan struct{}, 1), tookOver: make(chan struct{}, 1), linkChanged: make(chan struct{}, 1),
	}
}

// Flush makes the sender skip its usual short delay for new flows. Call it when a VIP may be about to move. It does not block.
func (rep *Replicator) Flush() { wakeup.Send(rep.flush) }

// NotifyTakeover does not block.
func (rep *Replicator) NotifyTakeover() { wakeup.Send(rep.tookOver) }

// NotifyRehash tells the Replicator that routers may move connections between the hosts, or that the results of Config.HomeOfPort have
// changed. It does not block.
func (rep *Replicator) NotifyRehash() {
	rep.rehashed.Store(true)
	wakeup.Send(rep.flush)
}

// HasCopiedTo reports whether a host has acknowledged a snapshot of this host's flows, or there are no flows.
func (rep *Replicator) HasCopiedTo(host string) bool {
	return rep.sentFlows.Load() == 0 || rep.anyLink(func(l *link) bool { return l.host == host && l.inSync })
}

// Status describes the state of the replication.
type Status struct {
	// Flows counts the open flows that this host has sent.
	Flows int64 `json:"flows"`
	// Refused counts the copies that this host's kernel has rejected. Overruns counts how often conntrack events were lost.
	Refused  uint64       `json:"refused"`
	Overruns uint64       `json:"overruns"`
	Hosts    []HostStatus `json:"hosts,omitempty"`
}

// HostStatus describes the replication to one other host.
type HostStatus struct {
	Host   string `json:"host"`
	InSync bool   `json:"inSync"`
	// Error is set once the host has been unreachable for several seconds.
	Error string `json:"error,omitempty"`
}

func (rep *Replicator) Status() Status {
	flows := rep.sentFlows.Load() + rep.spreadFlows.homeFlows.Load()
	s := Status{Flows: flows, Refused: rep.refused.Load(), Overruns: rep.overruns.Load()}
	rep.eachLink(func(l *link) {
		if l.isPresent {
			s.Hosts = append(s.Hosts, l.status())
		}
	})
	slices.SortFunc(s.Hosts, func(a, b HostStatus) int { return cmp.Compare(a.Host, b.Host) })
	return s
}

// eachLink holds each link's lock during its call.
func (rep *Replicator) eachLink(do func(*link)) {
	rep.mu.Lock()
	defer rep.mu.Unlock()
	for _, l := range rep.links {
		l.withLock(func() { do(l) })
	}
}

func (rep *Replicator) anyLink(matches func(*link) bool) (found bool) {
	rep.eachLink(func(l *link) { found = found || matches(l) })
	return found
}

func (rep *Replicator) broadcast(op byte, f conntrack.Flow) {
	rep.eachLink(func(l *link) {
		if op == opOpened || op == opEnded {
			l.remember(op, f)
		}
		l.send(op, f)
	})
}

// Run replicates flows until ctx is canceled, and may then be called again. It returns an error only if it cannot start.
func (rep *Replicator) Run(ctx context.Context) error {
	table, err := rep.system.openTable()
	if err != nil {
		return err
	}
	defer table.Close()
	listings, err := rep.system.openTable()
	if err != nil {
		return err
	}
	defer listings.Close()
	events, err := rep.system.watch()
	if err != nil {
		return err
	}
	defer events.Close()
	listener, err := rep.system.listen(ctx, rep.Listen)
	if err != nil {
		return fmt.Errorf("%w: write another vip.flowPort on all hosts", err)
	}
	// The connections outlive ctx for a moment, so that the sender can still transmit its last records.
	networkCtx, closeConnections := context.WithCancel(context.WithoutCancel(ctx))
	var running sync.WaitGroup
	running.Go(func() { rep.acceptConnections(networkCtx, listener) })
	running.Go(func() { rep.copyBindings(ctx) })
	newSender(rep, table, listings, events, func() { rep.reconcileLinks(networkCtx, &running) }).run(ctx)
	retry.Sleep(networkCtx, retryInterval) // give the last records time to be transmitted
	closeConnections()
	running.Wait()
	rep.sentFlows.Store(0)
	rep.mu.Lock()
	defer rep.mu.Unlock()
	clear(rep.links)
	return nil
}

func (rep *Replicator) reconcileLinks(ctx context.Context, running *sync.WaitGroup) {
	members := rep.Edge.Members()
	rep.eachLink(func(l *link) {
		address, isPresent := members[l.host]
		if isPresent {
			l.noteArrival()
		} else {
			l.noteAbsence()
		}
		hasOutlivedItsCopies := !isPresent && time.Since(l.changedAt) > spreadLifetime
		if hasOutlivedItsCopies || (isPresent && address != l.address.Addr()) {
			l.stop()
			delete(rep.links, l.host)
		}
	})
	rep.mu.Lock()
	defer rep.mu.Unlock()
	for host, address := range members {
		if rep.links[host] != nil {
			continue
		}
		linkCtx, stop := context.WithCancel(ctx)
		l := &link{
			Replicator: rep, host: host, address: netip.AddrPortFrom(address, rep.Listen.Port()), stop: stop,
			hasBatch: make(chan struct{}, 1), appeared: make(chan struct{}, 1),
		}
		l.noteArrival()
		rep.links[host] = l
		running.Go(func() { l.run(linkCtx) })
	}
}
