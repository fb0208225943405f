// Package heartbeat detects failed hosts, so that their virtual IP addresses (VIPs) can move to another host. It exchanges heartbeats
// with the other hosts of the group (the members), and reports whether they are alive. Heartbeats also carry a small opaque state for
// vip/speaker, which decides how to react to a failure.
//
// One Detector watches all members over three channels side by side:
//   - a TCP session with each member;
//   - unicast UDP heartbeats;
//   - Ethernet broadcasts on the link (EtherType 0x88B5, IEEE 802 local experimental), which need no ARP and pass host firewalls.
//
// Log messages and JSON use the word "detector" for such a channel, not for the type Detector.
//
// Every packet is authenticated. To prevent replays, each process picks a random ID (its incarnation) and numbers its packets. An
// incarnation is accepted only after it has responded to a "challenge", a packet with a fresh nonce that the member must echo. A member
// that was declared dead must respond to a challenge again.
//
// A crashed process is detected within milliseconds, from three signs together: its session ends with FIN or RST, a new connection is
// refused or closed before the handshake, and it does not respond to a challenge on the other channels. Any other failure is detected
// when all channels time out, and the member is then called silent.
package heartbeat

import (
	"context"
	"crypto/rand"
	"encoding/binary"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"headgate/internal/rawio"
	"headgate/internal/tick"
	"headgate/internal/wakeup"
)

// Config configures a Detector. Host, Keys and Listen are required.
type Config struct {
	// Host is the unique name of this host: 1 to MaxHost letters, digits, '.', '-' and '_'.
	Host string
	// Keys are shared secrets of at least 16 bytes. The first key signs outgoing packets, and all keys verify incoming packets.
	Keys [][]byte
	// Listen is the address for TCP sessions and UDP heartbeats. A specific IP is also used as the source of outgoing packets, so that
	// the kernel does not choose a VIP. Port 0 lets the kernel choose the port, which is useful in tests.
	Listen netip.AddrPort
	// Interfaces lists the interfaces for Ethernet heartbeats. It may be empty, and an interface may be down or appear later.
	Interfaces []string
	// Interval is the time between two heartbeats, from 10 ms to 10 s. The default is 50 ms under a real-time scheduler (see sched(7)),
	// and 100 ms otherwise. Shorter intervals have caused false alarms under load.
	Interval time.Duration
	// Misses is the number of intervals without any packet after which a host is silent, from 2 to 100. The default is 3.
	Misses int
	// CrashConfirmTimeout is how long a host that seems to have crashed has to respond to the final challenge, from 1 ms to 1 s.
	// The default is 5 ms.
	CrashConfirmTimeout time.Duration
	Log                 *slog.Logger
}

const (
	realTimeInterval           = 50 * time.Millisecond
	normalInterval             = 100 * time.Millisecond
	defaultMisses              = 3
	defaultCrashConfirmTimeout = 5 * time.Millisecond
)

func (c Config) withDefaults() Config {
	if c.Interval == 0 {
		c.Interval = normalInterval
		if hasRealTimeScheduling() {
			c.Interval = realTimeInterval
		}
	}
	if c.Misses == 0 {
		c.Misses = defaultMisses
	}
	if c.CrashConfirmTimeout == 0 {
		c.CrashConfirmTimeout = defaultCrashConfirmTimeout
	}
	if c.Log == nil {
		c.Log = slog.New(slog.DiscardHandler)
	}
	return c
}

func (c Config) validate() error {
	switch {
	case !validHost(c.Host):
		return fmt.Errorf("host %q: write 1 to %d letters, digits, '.', '-' or '_'", c.Host, MaxHost)
	case !c.Listen.IsValid():
		return errors.New("listen: write an address and a port, such as 10.0.0.1:7947")
	case c.Interval < 10*time.Millisecond || c.Interval > 10*time.Second:
		return fmt.Errorf("interval %v: write 10ms to 10s", c.Interval)
	case c.Misses < 2 || c.Misses > 100:
		return fmt.Errorf("misses %d: write 2 to 100", c.Misses)
	case c.CrashConfirmTimeout < time.Millisecond || c.CrashConfirmTimeout > time.Second:
		return fmt.Errorf("confirm %v: write 1ms to 1s", c.CrashConfirmTimeout)
	}
	return nil
}

// Member is another host, with the address on which its Detector listens.
type Member struct {
	Host    string
	Address netip.AddrPort
}

// Detector watches the members. All methods may be called from any goroutine.
type Detector struct {
	cfg             Config
	incarnation     uint64
	sequenceNumber  atomic.Uint64 // the sequence number of the last packet sent
	keys            atomic.Pointer[keyring]
	publishedState  atomic.Pointer[[]byte]
	extraInterfaces atomic.Pointer[[]string]

	listener        *net.TCPListener
	udp             *net.UDPConn
	rawUDP          rawio.Conn
	rejected        *rejectionLog
	responseLimiter limiter

	stateChanged      chan struct{}
	interfacesChanged chan struct{}
	eventsQueued      chan struct{}
	events            chan Event // unbuffered: undelivered events stay in the monitor's queue, which drops outdated State events
	closeOnce         sync.Once

	// mu guards the fields below and responseLimiter. Each receiving goroutine processes its packets itself under this lock, because
	// passing them to a central goroutine would wake a second thread for every heartbeat.
	mu              sync.Mutex
	monitor         *monitor
	wantedMembers   []Member             // the last argument of SetMembers, without this host
	syncMembers     func()               // starts and stops the dialLoops below to match wantedMembers; nil before Run
	dialLoops       map[string]*dialLoop // by host name: the goroutine that keeps a TCP session with the member
	sessions        map[*session]struct{}
	links           []*link
	extraCheckTimer *time.Timer // triggers an extra check of the members between two heartbeats
	heartbeatRounds uint64
	stopped         bool
}

// New opens the TCP and UDP listeners. If the port is in use, the error names it. Run closes the listeners when it returns; call Close
// if Run is never called.
func New(cfg Config) (*Detector, error) {
	cfg = cfg.withDefaults()
	if err := cfg.validate(); err != nil {
		return nil, fmt.Errorf("detectors: %w", err)
	}
	ring, err := newKeyring(cfg.Keys)
	if err != nil {
		return nil, fmt.Errorf("detectors: %w", err)
	}
	cfg.Keys = nil // from here on, d.keys is the only source of keys
	var random [8]byte
	_, _ = rand.Read(random[:])                           // never fails (crypto/rand)
	incarnation := binary.BigEndian.Uint64(random[:]) | 1 // Setting the lowest bit rules out 0, which means "unknown".
	d := &Detector{
		cfg:               cfg,
		incarnation:       incarnation,
		rejected:          newRejectionLog(cfg.Log),
		stateChanged:      make(chan struct{}, 1),
		interfacesChanged: make(chan struct{}, 1),
		eventsQueued:      make(chan struct{}, 1),
		events:            make(chan Event),
		dialLoops:         map[string]*dialLoop{},
		sessions:          map[*session]struct{}{},
	}
	d.keys.Store(&ring)
	d.publishedState.Store(&[]byte{})
	d.monitor = newMonitor(monitorConfig{
		self: cfg.Host, incarnation: d.incarnation, interval: cfg.Interval, misses: cfg.Misses, crashConfirmTimeout: cfg.CrashConfirmTimeout,
	}, time.Now())
	for _, name := range cfg.Interfaces {
		d.links = append(d.links, &link{interfaceName: name})
		d.monitor.channels = append(d.monitor.channels, linkChannelName(name))
	}
	if err := d.listen(); err != nil {
		return nil, fmt.Errorf("detectors: %w", err)
	}
	return d, nil
}

func (d *Detector) Address() netip.AddrPort {
	return d.listener.Addr().(*net.TCPAddr).AddrPort()
}

// Close closes the listeners of a Detector that is not run.
func (d *Detector) Close() error {
	var err error
	d.closeOnce.Do(func() { err = errors.Join(d.listener.Close(), d.udp.Close()) })
	return err
}

// SetMembers replaces the watched members, ignoring an entry for this host itself. Removing a member causes no event. If a name or an
// address is invalid, SetMembers returns an error and changes nothing.
func (d *Detector) SetMembers(members []Member) error {
	var list []Member
	for _, member := range members {
		if !validHost(member.Host) {
			return fmt.Errorf("host %q: not a valid hostname", member.Host)
		}
		if !member.Address.IsValid() || member.Address.Port() == 0 {
			return fmt.Errorf("host %s: address %s: write an address and a port", member.Host, member.Address)
		}
		if member.Host != d.cfg.Host {
			list = append(list, member)
		}
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	d.wantedMembers = list
	isRunning := d.syncMembers != nil && !d.stopped
	if isRunning {
		d.syncMembers()
	}
	return nil
}

// SetKeys replaces Config.Keys without blocking. To rotate a key without an outage, complete each of these steps on all hosts: append
// the new key, move it to the front, and remove the old key.
func (d *Detector) SetKeys(secrets [][]byte) error {
	ring, err := newKeyring(secrets)
	if err != nil {
		return fmt.Errorf("detectors: %w", err)
	}
	d.keys.Store(&ring)
	return nil
}

// Publish sends state to the members at once, and with every later heartbeat. It copies the bytes and does not block. After several
// calls in quick succession, members may see only the last state. A state longer than MaxState is an error.
func (d *Detector) Publish(state []byte) error {
	if len(state) > MaxState {
		return fmt.Errorf("the state has %d bytes, but the limit is %d", len(state), MaxState)
	}
	state = slices.Clone(state)
	d.publishedState.Store(&state)
	wakeup.Send(d.stateChanged)
	return nil
}

// Events returns the channel of events, which is never closed. A slow reader misses no change of liveness, but may get only the newest
// of a host's consecutive State events.
func (d *Detector) Events() <-chan Event { return d.events }

// Interval is the time between two heartbeats, with the default applied.
func (d *Detector) Interval() time.Duration { return d.cfg.Interval }

// Timeout returns the time without any packet after which a member is Silent.
func (d *Detector) Timeout() time.Duration { return time.Duration(d.cfg.Misses) * d.cfg.Interval }

func (d *Detector) Status() []MemberStatus {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.monitor.status()
}

// Stalls returns how often this process has noticed that it was stalled, for example because its virtual machine was paused.
// Each stall restarts the timeouts of all members, because this process could not receive their heartbeats meanwhile.
func (d *Detector) Stalls() uint64 {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.monitor.stalls
}

// RejectedSenders lists the senders whose packets were rejected, newest last. At most maxRejectedSenders are kept. It omits a member
// whose first heartbeats merely arrived before SetMembers listed it.
func (d *Detector) RejectedSenders() []RejectedSender {
	d.mu.Lock()
	members := d.wantedMembers
	d.mu.Unlock()
	return slices.DeleteFunc(d.rejected.list(), func(s RejectedSender) bool {
		return s.Reason == reasonNotAMember && slices.ContainsFunc(members, func(m Member) bool { return m.Host == s.ClaimedHost })
	})
}

// Run exchanges heartbeats until ctx ends. It then announces its shutdown to the members, and waits for its goroutines. It returns an
// error if a listener or the timer fails.
func (d *Detector) Run(ctx context.Context) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	var running sync.WaitGroup
	d.mu.Lock()
	d.monitor.start(time.Now())
	d.extraCheckTimer = time.AfterFunc(d.cfg.Interval, func() { d.withMonitor(d.checkMembers) })
	d.syncMembers = func() { d.reconcileMembers(ctx, &running) } // lets SetMembers start goroutines that end with this call of Run
	d.syncMembers()
	d.mu.Unlock()
	failed := make(chan error, 3) // one slot for each of the next three goroutines, so that none blocks
	running.Go(func() { failed <- d.acceptSessions(ctx, &running) })
	running.Go(func() { failed <- d.receiveUDP(ctx) })
	running.Go(func() {
		failed <- tick.Every(ctx, d.cfg.Interval, func() {
			d.withMonitor(func(now time.Time) {
				d.checkMembers(now)
				d.sendHeartbeats(now)
			})
		})
	})
	for _, l := range d.links {
		running.Go(func() { d.runLink(ctx, l) })
	}
	err := d.serve(ctx, failed, &running)
	d.announceShutdown()
	cancel()
	closeErr := d.Close()
	running.Wait()
	return errors.Join(err, closeErr)
}

func (d *Detector) serve(ctx context.Context, failed <-chan error, running *sync.WaitGroup) error {
	var deliverTo chan Event // nil while there is no event to deliver, which disables the send below
	var nextEvent Event
	for {
		select {
		case <-ctx.Done():
			return nil
		case err := <-failed:
			return err
		case deliverTo <- nextEvent:
			deliverTo = nil
		case <-d.eventsQueued:
		case <-d.stateChanged:
			d.withMonitor(func(time.Time) { d.sendAll(outgoing{kind: kindHeartbeat}) })
		case <-d.interfacesChanged:
			d.withMonitor(func(time.Time) { d.addLinks(ctx, running) })
		}
		// Collect the new events for the log at once, even if the reader of Events is slow. The first loggedCount events in the monitor's
		// queue have been logged already.
		d.mu.Lock()
		monitor := d.monitor
		unlogged := slices.Clone(monitor.events[monitor.loggedCount:])
		monitor.loggedCount = len(monitor.events)
		if previousDelivered := deliverTo == nil; previousDelivered && len(monitor.events) > 0 {
			deliverTo = d.events
			nextEvent = monitor.events[0]
			monitor.popEvent()
		}
		d.mu.Unlock()
		for _, e := range unlogged {
			d.logEvent(e)
		}
	}
}

// withMonitor runs f under the lock, unless the detector has stopped.
func (d *Detector) withMonitor(f func(now time.Time)) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.stopped {
		return
	}
	now := time.Now()
	monitor := d.monitor
	f(now)
	for _, queued := range monitor.challenges {
		d.sendTo(queued.host, outgoing{kind: kindChallenge, nonce: queued.nonce, to: queued.host})
	}
	monitor.challenges = monitor.challenges[:0]
	if monitor.loggedCount < len(monitor.events) {
		wakeup.Send(d.eventsQueued)
	}
	if monitor.scheduleEarlierTick(now) {
		d.extraCheckTimer.Reset(time.Until(monitor.nextTick))
	}
}

// The caller holds d.mu.
func (d *Detector) checkMembers(now time.Time) {
	d.extraCheckTimer.Stop() // withMonitor sets the timer again if the monitor still needs an early check
	d.monitor.tick(now)
}

func (d *Detector) logEvent(e Event) {
	log := d.cfg.Log.With("peer", e.Host, "verdict", e.Kind.String(), "reason", e.Reason)
	switch e.Kind {
	case State, Quiet:
		// A newly published state (State) and the early warning of a timeout (Quiet) do not change liveness, and are not logged.
	case Crashed, Silent, Clash:
		log.Warn("state of a host changed")
	case Up, Left:
		log.Info("state of a host changed")
	case Lost:
		log.Warn("detector lost: the other detectors still watch the host", "detector", string(e.Channel))
	case Regained:
		log.Info("detector regained", "detector", string(e.Channel))
	}
}
