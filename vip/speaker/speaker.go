// Package speaker is the state machine that decides which virtual IP addresses (VIPs) this host serves.
//
// Its inputs are the heartbeats of the other hosts in the group (the members), the health of the proxy, and events from the kernel. Its
// outputs are addresses, announcements and this host's own heartbeat. The machine runs in one goroutine and never reads a clock, so the
// simulation in the tests runs exactly the code that a host runs.
//
// Each VIP is in the state Init, Backup or Active. After each event, the machine takes a "step", in which it decides what to do with the
// VIPs. Start reading at step in machine.go. The rules are:
//
//   - A VIP has one owner, and only the owner starts a planned move. It offers the VIP to a successor, and gives it up after the
//     successor has added and announced the address. So no connection is refused.
//   - Each new owner uses a term (a counter) that is higher than any it has seen. If two hosts own a VIP, the one with the lower term
//     gives it up, unless it serves better or is the earlier owner. It then raises its term instead (see two_owners.go).
//   - If the owner's heartbeats stop, another host takes the VIP only if nobody responds to an ARP probe for it (RFC 5227). The probe
//     starts before the owner counts as failed, so it adds no delay. No probe is needed if the owner is known to have crashed, or has
//     released the VIP.
//   - Addresses expire in the kernel unless this goroutine refreshes them, so a host whose process hangs soon stops answering for them.
//     If no other member could take over, a quick expiry would only do harm. The addresses then last a minute, and survive a restart.
//   - A host whose grade is worse than a member's hands its VIPs over, and takes none (see moves.go and deaf_owner.go).
//   - With BGP, the owner or all healthy hosts (see Mode) announce the VIP to routers, but only while their proxy can serve it.
package speaker

import (
	"context"
	"crypto/rand"
	"encoding/binary"
	"errors"
	"fmt"
	"log/slog"
	"math"
	"net"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"headgate/internal/tick"
	"headgate/vip/election"
	"headgate/vip/grade"
)

// Address is one address of a VIP on an interface of this host.
type Address struct {
	IP        netip.Addr
	Bits      int // length of the prefix; 32 or 128 adds no route
	Interface string
	// Routed is set if this address needs no ARP or NDP, because the router reaches it through another address of the same VIP. For example,
	// the router has a route to 203.0.113.5 via 192.0.2.10, and both addresses move together.
	Routed bool
}

// Link is the state of an interface.
type Link struct {
	Up           bool // administratively up and with a carrier
	HardwareAddr net.HardwareAddr
	// OtherPorts are the MAC addresses with which the host's other interfaces answer ARP for this interface's VIPs, if they share its network.
	OtherPorts []net.HardwareAddr
	// UnreachableReason says why the host could not respond for a /32 IPv4 VIP on this interface, such as a missing route. It is usually "".
	UnreachableReason string
	// BareReason says why no VIP may be on this interface until the host's own address is back. It is usually "".
	BareReason string
}

// Kernel configures the addresses of VIPs on the interfaces. Its methods are only called from the goroutine of Run.
type Kernel interface {
	// Apply adds or refreshes the desired addresses with the given lifetime, and removes all other VIP addresses.
	Apply(desired []Address, lifetime time.Duration) error
	// Remove removes some VIP addresses, and does not refresh the others.
	Remove(ips []netip.Addr) error
	// Held returns the VIP addresses that are currently configured.
	Held() ([]Address, error)
	// Link returns the state of an interface. An error counts as down.
	Link(name string) (Link, error)
}

// Wire sends and receives ARP and NDP packets. Probe is called concurrently, and the other methods only from the goroutine of Run.
type Wire interface {
	// Announce tells the neighbors that the address is here.
	Announce(a Address) error
	// Watch sets the addresses for which an announcement by another machine is reported as a Conflict.
	Watch(addresses []Address)
	// Probe returns the MAC address of the machine that has the address, or false if no machine responds within 40 ms.
	Probe(ctx context.Context, a Address) (net.HardwareAddr, bool, error)
}

// Publisher sends this host's state, at most MaxMessageBytes, to all members: at once, and with every heartbeat. It must not block.
type Publisher interface {
	Publish(state []byte)
}

// MemberEventKind says what happened to a member.
type MemberEventKind int

// The kinds of MemberEvent.
const (
	MemberHeard   MemberEventKind = iota // the member is alive; State is its published state, or nil if that has not changed
	MemberSilent                         // its heartbeats have timed out on all paths
	MemberCrashed                        // its speaker is known to have ended, but its kernel still responds
	MemberGone                           // it has been removed from the group
	MemberQuiet                          // it has missed heartbeats, and MemberSilent may follow
)

// MemberEvent is an event about a member. The sender guarantees that a state comes from the member's current process and is not replayed.
// States of one process may arrive out of order.
type MemberEvent struct {
	Host   election.Host
	Kind   MemberEventKind
	State  []byte // the speaker keeps it, so the sender must not change it
	Reason string // a human-readable explanation
}

// Conflict reports that somebody else announced one of our addresses.
type Conflict struct {
	IP           netip.Addr
	HardwareAddr net.HardwareAddr
}

// Health reports whether the proxy can serve.
type Health struct {
	Ready  bool
	Cause  NotReadyCause // only meaningful if Ready is false
	Reason string        // human-readable: why the proxy is not ready, or which configuration it serves
}

// NotReadyCause is why a proxy is not ready. If another host can serve the VIP, the VIP moves there whatever the cause. The comments below
// say what happens if no live host can serve it.
type NotReadyCause int

// The reasons why a proxy is not ready.
const (
	// MustNotServe means that this host is forbidden to serve. It gives the VIP up in any case.
	MustNotServe NotReadyCause = iota
	// ProxyDead means that the proxy is down. This host normally keeps the VIP. But it gives the VIP up if a member's heartbeats have timed
	// out, because that member may be healthy and only cut off.
	ProxyDead
	// ProxyUnresponsive means that the proxy's health check times out. The proxy may only be busy, so this host keeps the VIP.
	ProxyUnresponsive
)

// VIP is one or more addresses that are elected and move together.
type VIP struct {
	// Name is unique, and the same on all hosts. The first address makes a good name.
	Name      string
	Addresses []Address
	// Mode says how the VIP is announced: by ARP or NDP, by BGP from its owner, or by BGP from all healthy hosts (ByAll).
	// It must be the same on all hosts. If a host uses another mode, its VIP of the same name counts as a different VIP.
	Mode Mode
	// Priority is this host's priority for the VIP, from 1 to 254; 0 means election.DefaultPriority. The mode ByAll ignores Priority,
	// NoPreempt and PreemptDelay.
	Priority uint8
	// NoPreempt leaves the VIP with its owner when a better host comes back.
	NoPreempt bool
	// PreemptDelay is how long a better host must have been ready before it gets the VIP.
	PreemptDelay time.Duration
	// Independent is set if the kernel serves the VIP without the proxy and the cluster, as for the Kubernetes API servers. The health of
	// the proxy and Config.Grade then do not affect who owns it. It must be the same on all hosts.
	Independent bool
}

// Config holds the settings and dependencies of a Speaker. Host, Kernel, Wire, Publisher and Log are required.
type Config struct {
	Host election.Host
	VIPs []VIP // at most MaxVIPs
	// AddressGroups are sets of addresses that SetGroups can change at run time. Each is normally elected as a VIP of its own, and counts
	// towards MaxVIPs. But an address group with the name of an entry in VIPs joins that VIP: its addresses become Routed addresses of it.
	AddressGroups []VIP
	// ImpededVIPs names the VIPs and address groups that this host cannot fully serve. In their elections, it has the worst health grade.
	ImpededVIPs []string
	// Withheld lists addresses of VIPs that this host neither configures nor announces, because its proxy would serve the wrong routes there.
	// The other addresses of those VIPs stay in service.
	Withheld []netip.Addr
	// Grade applies until SetGrade is called. The zero value means healthy.
	Grade grade.Assessment
	// IgnoreGrade makes this host keep its VIPs although another host would serve better.
	IgnoreGrade bool
	// ExpectedMembers is how many other hosts are expected; 0 if this host is alone. The start-up wait ends early once that many are ready.
	ExpectedMembers int
	Draining        bool // start as if Drain had been called
	Timing          Timing

	Kernel    Kernel
	Wire      Wire
	Publisher Publisher
	Routers   Routers // required if a VIP is announced by BGP
	Log       *slog.Logger
	// Observe is called for each transition, in order, from the goroutine of Run. It must not block, and may be nil.
	Observe func(Transition)
	// OnAddressesChange gets the addresses that this host announces by ARP or NDP, after each attempt to change or repair them in the kernel.
	// It is called from the goroutine of Run, must neither block nor modify the slice, and may be nil.
	OnAddressesChange func(owned []Address)

	// DrainTime is how long this host keeps serving the open connections of a VIP that it has given up. 0 drops them at once.
	DrainTime time.Duration
	// DrainDeadlines lets a DrainTime continue across a restart. It holds, by VIP name, the end of each DrainTime that began before it.
	DrainDeadlines map[string]time.Time
	// OnDrainExtended is called from the goroutine of Run when a VIP's connections must be kept for d from now on. It may be nil.
	OnDrainExtended func(vip string, d time.Duration)
	// OnHoldersChange receives the "holders" of a VIP: the other hosts that may still have open connections to it. For example, after the
	// VIP has moved from host A to this host, the packets of A's connections arrive here, and must be forwarded to A. With several holders,
	// each passes the packets that are not its own to the next.
	//
	// The function is called from the goroutine of Run when the list changes, before any resulting transition. An owner repeats the call
	// well within each DrainTime, because a holder may extend its drain. It may be nil.
	OnHoldersChange func(vip string, holders []Holder)
	// FlowsCopiedTo reports whether a member knows the flows that this host's kernel forwards. It is called from the goroutine of Run,
	// must not block, and may be nil.
	FlowsCopiedTo func(election.Host) bool
	// OnConflictWon is called from the goroutine of Run when a second owner has given way, before the VIP is announced again. It may be nil.
	OnConflictWon func(vip string)
	// OnServersChange is the counterpart of OnHoldersChange for BGP VIPs. The function is called from the goroutine of Run when a VIP's
	// servers change, before anything is announced, withdrawn or published. It may be nil.
	OnServersChange func(vip string, servers []Server)
	// Resumed is set if a previous process has served the BGP VIPs, so that this host may still have their connections.
	Resumed bool

	MemberEvents  <-chan MemberEvent
	Conflicts     <-chan Conflict
	Health        <-chan Health
	KernelChanged <-chan struct{} // an address or a link changed
	// RoutersChanged signals that the results of Routers.Path may have changed.
	RoutersChanged <-chan struct{}
}

// Timing holds the speaker's durations. Zero values get their defaults.
type Timing struct {
	// Detection and ProxyDetection are how long a member and the proxy may be silent before that is reported; default 150 and 100 ms.
	Detection, ProxyDetection time.Duration
	// Lifetime is how long an address stays in the kernel without a refresh, if a member could take over. The kernel may keep it up to
	// 0.3 s longer. By default it outlasts a pause of 2.5 s, and Detection.
	Lifetime     time.Duration
	LongLifetime time.Duration // replaces Lifetime while no member could take over; default 60 s, and at least twice Lifetime
	StartupWait  time.Duration // how long to wait for the members at start-up before taking a VIP; default 400 ms
	OfferTimeout time.Duration // how long a successor gets to take an offered VIP; default 1 s
	StopTimeout  time.Duration // how long the handovers at shutdown may take; default 3 s
}

// WithDefaults returns the durations that a Speaker uses.
func (t Timing) WithDefaults() Timing {
	setDefault := func(value *time.Duration, fallback time.Duration) {
		if *value <= 0 {
			*value = fallback
		}
	}
	setDefault(&t.Detection, 150*time.Millisecond)
	setDefault(&t.ProxyDetection, 100*time.Millisecond)
	// A pause may begin just before a refresh, and the kernel counts in whole seconds.
	outlastsDetection := (t.Detection * refreshesPerLifetime / (refreshesPerLifetime - 1)).Truncate(time.Second) + time.Second
	setDefault(&t.Lifetime, max(3*time.Second, outlastsDetection))
	setDefault(&t.LongLifetime, max(time.Minute, 2*t.Lifetime))
	setDefault(&t.StartupWait, 400*time.Millisecond)
	setDefault(&t.OfferTimeout, time.Second)
	setDefault(&t.StopTimeout, 3*time.Second)
	return t
}

// Speaker runs the state machine. All methods except Run are safe for concurrent use.
type Speaker struct {
	machine      *machine
	config       Config
	commands     chan command
	probeResults chan probeResult
	status       atomic.Pointer[Status]
	ended        chan struct{} // closed when Run returns
}

// command is a function that must run in the goroutine of Run, because it accesses the state machine.
type command struct {
	do   func(now time.Time) error
	done chan error // buffered, because the caller may be gone
}

// New validates the configuration and creates a Speaker.
func New(c Config) (*Speaker, error) {
	if err := c.validate(); err != nil {
		return nil, err
	}
	c.Timing = c.Timing.WithDefaults()
	s := &Speaker{config: c, commands: make(chan command), probeResults: make(chan probeResult), ended: make(chan struct{})}
	s.machine = newMachine(c, randomBootID())
	return s, nil
}

// randomBootID returns an ID for this process. It is published with the host's state, so that members can detect a restart.
func randomBootID() uint64 {
	var b [8]byte
	_, _ = rand.Read(b[:]) // documented never to fail
	return binary.BigEndian.Uint64(b[:])
}

func (c Config) validate() error {
	lacksDependency := c.Kernel == nil || c.Wire == nil || c.Publisher == nil
	if c.Host == "" || c.Log == nil || lacksDependency {
		return errors.New("a speaker needs a host, a kernel, a wire, a publisher and a log")
	}
	configured, separateGroups := mergeIntoVIPs(c.VIPs, c.AddressGroups)
	c.VIPs = slices.Concat(configured, separateGroups)
	if len(c.VIPs) > MaxVIPs {
		return fmt.Errorf("there are %d VIPs, and the limit is %d: join addresses in vip.groups", len(c.VIPs), MaxVIPs)
	}
	// Messages identify a VIP by a hash of its name, so two hashes must not collide.
	nameByID := map[uint32]string{}
	nameByAddress := map[netip.Addr]string{}
	for _, v := range c.VIPs {
		if other, taken := nameByID[v.id()]; taken {
			return fmt.Errorf("VIP %q cannot be distinguished from %q: give it another name", v.Name, other)
		}
		nameByID[v.id()] = v.Name
		if v.Mode.BGP() && c.Routers == nil {
			return fmt.Errorf("VIP %q uses BGP, but no router is configured", v.Name)
		}
		if len(v.Addresses) == 0 {
			return fmt.Errorf("VIP %q has no address", v.Name)
		}
		for _, a := range v.Addresses {
			if other, taken := nameByAddress[a.IP]; taken {
				return fmt.Errorf("VIP %q and VIP %q both have the address %s: remove it from one", other, v.Name, a.IP)
			}
			nameByAddress[a.IP] = v.Name
		}
	}
	return nil
}

// maxSleep is the longest wait of the loop, so a longer gap shows that the process was stopped or starved.
const maxSleep = 100 * time.Millisecond

// conflictBatchWindow is how long conflicts are collected before a step. Another host may announce a thousand addresses at once, and a step
// for each would keep this real-time process busy for a second.
const conflictBatchWindow = 2 * time.Millisecond

// Run manages the VIPs until ctx ends. It then hands them over, and returns within StopTimeout. The heartbeats, Wire and Kernel must
// keep working until then. Run always returns nil, because failures are logged and retried.
func (s *Speaker) Run(ctx context.Context) error {
	defer close(s.ended)
	var probes sync.WaitGroup
	defer probes.Wait()
	// Probes must outlive ctx, because the loop keeps running during the handovers at shutdown.
	probeCtx, cancel := context.WithCancel(context.WithoutCancel(ctx))
	defer cancel()
	s.machine.launchProbe = func(p probe) {
		probes.Go(func() {
			result := p.run(probeCtx, s.config.Wire)
			select {
			case s.probeResults <- result:
			case <-probeCtx.Done():
			}
		})
	}
	s.machine.start(time.Now())
	var lastStep time.Time
	var history ownerHistory
	shutdownRequested := ctx.Done()
	timer := time.NewTimer(0)
	defer timer.Stop()
	for {
		select {
		case <-shutdownRequested:
			shutdownRequested = nil // disables this case, since a closed channel is always ready
			s.machine.stop(time.Now())
		case e := <-s.config.MemberEvents:
			s.machine.handleMemberEvent(time.Now(), e)
		case c := <-s.config.Conflicts:
			now := time.Now()
			s.machine.handleConflict(now, c)
			// If the last step was very recent, skip the step below. The timer triggers it when conflictBatchWindow has passed.
			if wait := conflictBatchWindow - now.Sub(lastStep); wait > 0 {
				timer.Reset(wait)
				continue
			}
		case h := <-s.config.Health:
			s.machine.setHealth(h)
		case <-s.config.KernelChanged:
			s.machine.kernelChanged()
		case <-s.config.RoutersChanged:
			s.machine.linksStale = true // The next step reads the state of the links and the BGP sessions again.
		case r := <-s.probeResults:
			s.machine.handleProbeResult(time.Now(), r)
		case c := <-s.commands:
			c.done <- c.do(time.Now())
		case <-timer.C:
		}
		now := time.Now()
		lastStep = now
		next := s.machine.step(now)
		status := s.machine.snapshot(now)
		history.update(&status)
		s.status.Store(&status)
		if s.machine.stopped {
			return nil
		}
		timer.Reset(min(next.Sub(now), tick.Until(maxSleep)))
	}
}

var errEnded = errors.New("the VIP speaker has stopped")

func (s *Speaker) runInLoop(ctx context.Context, do func(now time.Time) error) error {
	c := command{do: do, done: make(chan error, 1)}
	select {
	case s.commands <- c:
		return <-c.done
	case <-s.ended:
		return errEnded
	case <-ctx.Done():
		return fmt.Errorf("ask the VIP speaker: %w", ctx.Err())
	}
}

// Drain hands all VIPs to other hosts. This host then takes only those that no other host can serve.
func (s *Speaker) Drain(ctx context.Context) error {
	return s.runInLoop(ctx, func(time.Time) error { s.machine.drainedByAdmin = true; return nil })
}

// Undrain ends Drain, and makes this host a candidate again for the VIPs that Release gave up.
func (s *Speaker) Undrain(ctx context.Context) error {
	return s.runInLoop(ctx, func(time.Time) error { s.machine.undrain(); return nil })
}

// Move asks the owner of a VIP to hand it to a host, which then keeps it for as long as it can serve it. It returns once the request is
// made; Status shows the result.
func (s *Speaker) Move(ctx context.Context, vip string, to election.Host) error {
	return s.runInLoop(ctx, func(now time.Time) error { return s.machine.move(now, vip, to) })
}

// Release gives a VIP up, even if no other host can take it. This host does not take it again until Undrain, a Move to this host, or a
// restart.
func (s *Speaker) Release(ctx context.Context, vip string) error {
	return s.runInLoop(ctx, func(time.Time) error { return s.machine.release(vip) })
}

// Status returns the newest status, which is never changed afterwards. It is empty before Run.
func (s *Speaker) Status() Status {
	if status := s.status.Load(); status != nil {
		return *status
	}
	return Status{Host: s.config.Host}
}

// nextTerm does not wrap around.
func nextTerm(term uint32) uint32 {
	if term == math.MaxUint32 {
		return term
	}
	return term + 1
}
