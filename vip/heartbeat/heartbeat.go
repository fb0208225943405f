// Package heartbeat is the failure detector of the VIP process. It exchanges heartbeats with the other hosts, reports whether they are
// alive, and carries the state of vip/speaker between them.
//
// Three detectors run side by side: a TCP session to each member, a broadcast heartbeat on the link (EtherType 0x88B5,
// IEEE 802 local experimental; it needs no ARP and passes host firewalls), and a unicast heartbeat by UDP. A crash is
// proven by the end of the session (FIN or RST) plus a redial that is refused or closed before its greeting, plus a
// challenge over the other detectors that nobody answers; it takes milliseconds. Everything else is silence, and
// only the silence of all detectors counts.
//
// Every packet is authenticated. A process draws a random incarnation at its start, and its packets carry a counter that only
// rises. A member believes an incarnation only after it has sent back a nonce that the member drew a moment before, and
// after a verdict of death it believes nothing but such an answer again: recordings prove nothing.
//
// The package says what it sees. What follows from it is the caller's.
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

// Config of a Detector. Host, Keys and Listen must be given.
type Config struct {
	// Host is the name of this host: 1 to MaxHost letters, digits, '.', '-' and '_', no other host may have it.
	Host string
	// Keys are secrets of 16 bytes or more, the same on all hosts: the first is used for what is sent, all are accepted.
	Keys [][]byte
	// Listen is the address of the TCP sessions and of the UDP heartbeats. A given address is also the source of
	// what is sent, so that no VIP becomes it. Port 0 lets the kernel choose (tests).
	Listen netip.AddrPort
	// Interfaces are those with a link heartbeat, by name; they may be missing, down, or come later. Empty: none.
	Interfaces []string
	// Interval is the time between two heartbeats: 10 ms to 10 s. 0: 50 ms where the process runs under a
	// real-time scheduler (sched(7)), 100 ms elsewhere; faster ones were seen to misfire under load.
	Interval time.Duration
	// Misses is how many intervals all detectors must be quiet until a host counts as silent: 2 to 100. 0: 3.
	Misses int
	// Confirm is how long a host whose session ended and that refused the redial has to answer a challenge on the
	// other detectors: 1 ms to 1 s. 0: 5 ms.
	Confirm time.Duration
	// Log takes transitions. nil: discarded.
	Log *slog.Logger
}

const (
	realTimeInterval = 50 * time.Millisecond
	normalInterval   = 100 * time.Millisecond
	defaultMisses    = 3
	defaultConfirm   = 5 * time.Millisecond
)

func (c Config) withDefaults() Config {
	if c.Interval == 0 {
		c.Interval = normalInterval
		if realTime() {
			c.Interval = realTimeInterval
		}
	}
	if c.Misses == 0 {
		c.Misses = defaultMisses
	}
	if c.Confirm == 0 {
		c.Confirm = defaultConfirm
	}
	if c.Log == nil {
		c.Log = slog.New(slog.DiscardHandler)
	}
	return c
}

func (c Config) check() error {
	switch {
	case !validHost(c.Host):
		return fmt.Errorf("host %q: write 1 to %d letters, digits, '.', '-' or '_'", c.Host, MaxHost)
	case !c.Listen.IsValid():
		return errors.New("listen: write an address and a port, such as 10.0.0.1:7947")
	case c.Interval < 10*time.Millisecond || c.Interval > 10*time.Second:
		return fmt.Errorf("interval %v: write 10ms to 10s", c.Interval)
	case c.Misses < 2 || c.Misses > 100:
		return fmt.Errorf("misses %d: write 2 to 100", c.Misses)
	case c.Confirm < time.Millisecond || c.Confirm > time.Second:
		return fmt.Errorf("confirm %v: write 1ms to 1s", c.Confirm)
	}
	return nil
}

// Member is another host and where its detector listens.
type Member struct {
	Host    string
	Address netip.AddrPort
}

// Detector watches the members. All methods may be called from any goroutine.
type Detector struct {
	cfg         Config
	incarnation uint64
	counter     atomic.Uint64
	keys        atomic.Pointer[keyring]
	state       atomic.Pointer[[]byte]
	moreLinks   atomic.Pointer[[]string]

	listener  *net.TCPListener
	udp       *net.UDPConn
	datagrams rawio.Conn // of udp
	strangers *strangers
	answers   limiter

	published chan struct{} // capacity 1: the newest state is read when it is sent
	linksSet  chan struct{} // capacity 1: likewise
	news      chan struct{} // capacity 1: the judge has events that were not logged yet
	events    chan Event    // capacity 0: what nobody took yet waits in the judge, where states coalesce
	closeOnce sync.Once

	// mu guards the rest, and answers. Each goroutine does its own work under it, because handing a heartbeat to another one would wake a second
	// thread.
	mu       sync.Mutex
	judge    *judge
	wanted   []Member
	follow   func() // makes members equal to wanted; nil before Run
	members  map[string]*remote
	sessions map[*session]struct{}
	links    []*link
	deadline *time.Timer // for a look of the judge between two heartbeats
	beats    uint64
	stopped  bool
}

// New opens the listeners; a port that is taken is an error that names it. Run closes them, or Close where Run is
// never called.
func New(cfg Config) (*Detector, error) {
	cfg = cfg.withDefaults()
	if err := cfg.check(); err != nil {
		return nil, fmt.Errorf("detectors: %w", err)
	}
	ring, err := newKeyring(cfg.Keys)
	if err != nil {
		return nil, fmt.Errorf("detectors: %w", err)
	}
	cfg.Keys = nil
	var random [8]byte
	_, _ = rand.Read(random[:]) // never fails (crypto/rand)
	d := &Detector{
		cfg: cfg, incarnation: binary.BigEndian.Uint64(random[:]) | 1, // 0 stands for none
		strangers: newStrangers(cfg.Log), published: make(chan struct{}, 1), linksSet: make(chan struct{}, 1),
		news: make(chan struct{}, 1), events: make(chan Event), members: map[string]*remote{}, sessions: map[*session]struct{}{},
	}
	d.keys.Store(&ring)
	d.state.Store(&[]byte{})
	d.judge = newJudge(rules{self: cfg.Host, incarnation: d.incarnation, interval: cfg.Interval, misses: cfg.Misses, confirm: cfg.Confirm}, time.Now())
	for _, name := range cfg.Interfaces {
		d.links = append(d.links, &link{name: name})
		d.judge.detectors = append(d.judge.detectors, linkVia(name))
	}
	if err := d.listen(); err != nil {
		return nil, fmt.Errorf("detectors: %w", err)
	}
	return d, nil
}

// Address is where the detector listens.
func (d *Detector) Address() netip.AddrPort {
	return d.listener.Addr().(*net.TCPAddr).AddrPort() //nolint:forcetypeassert // a *net.TCPListener has no other
}

// Close closes the listeners of a Detector that is not run.
func (d *Detector) Close() error {
	var err error
	d.closeOnce.Do(func() { err = errors.Join(d.listener.Close(), d.udp.Close()) })
	return err
}

// SetMembers says whom to watch from now on. A member that is no longer named is forgotten without an event; this
// host itself is left out. Names that are not valid and addresses without a port are an error, and change nothing.
func (d *Detector) SetMembers(members []Member) error {
	var list []Member
	for _, p := range members {
		if !validHost(p.Host) {
			return fmt.Errorf("host %q: not a valid host name", p.Host)
		}
		if !p.Address.IsValid() || p.Address.Port() == 0 {
			return fmt.Errorf("host %s: address %s: write an address and a port", p.Host, p.Address)
		}
		if p.Host != d.cfg.Host {
			list = append(list, p)
		}
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.wanted = list; d.follow != nil && !d.stopped {
		d.follow()
	}
	return nil
}

// SetKeys replaces the keys at once: the first is used for what is sent, all are accepted. It does not block. A
// rotation without a gap adds the new key behind the old one on all hosts, then puts it first on all, then drops the old.
func (d *Detector) SetKeys(secrets [][]byte) error {
	ring, err := newKeyring(secrets)
	if err != nil {
		return fmt.Errorf("detectors: %w", err)
	}
	d.keys.Store(&ring)
	return nil
}

// Publish sets the state that the members get: at once, and with each heartbeat from now on. It copies the bytes and does
// not block; of several in a row only the last may arrive. More than MaxState bytes are an error.
func (d *Detector) Publish(state []byte) error {
	if len(state) > MaxState {
		return fmt.Errorf("state of %d bytes: at most %d", len(state), MaxState)
	}
	state = slices.Clone(state)
	d.state.Store(&state)
	wakeup.Send(d.published)
	return nil
}

// Events says what changed. A slow reader misses no verdict, but it may miss states of a host that a newer one follows.
// The channel is never closed.
func (d *Detector) Events() <-chan Event { return d.events }

// Interval is the time between two heartbeats, with the default applied.
func (d *Detector) Interval() time.Duration { return d.cfg.Interval }

// Status says how the detectors see each member, by host.
func (d *Detector) Status() []MemberStatus {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.judge.status()
}

// Stalls is how often this process was found to have been stalled; judging paused after each.
func (d *Detector) Stalls() uint64 {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.judge.stalls
}

// Strangers lists whose packets were not believed and why, newest last; at most maxStrangers are kept.
// It leaves out a member whose first heartbeats merely arrived before SetMembers listed it.
func (d *Detector) Strangers() []Stranger {
	d.mu.Lock()
	members := d.wanted
	d.mu.Unlock()
	return slices.DeleteFunc(d.strangers.list(), func(s Stranger) bool {
		return s.Reason == noMember && slices.ContainsFunc(members, func(m Member) bool { return m.Host == s.Claims })
	})
}

// Run sends, listens and judges until ctx ends. It then says goodbye to the members, and waits for its goroutines. It returns nil, or why the
// listeners or the timer failed.
func (d *Detector) Run(ctx context.Context) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	var running sync.WaitGroup
	d.mu.Lock()
	d.judge.resume(time.Now())
	d.deadline = time.AfterFunc(d.cfg.Interval, func() { d.do(d.look) })
	d.follow = func() { d.setMembers(ctx, &running) }
	d.follow()
	d.mu.Unlock()
	failed := make(chan error, 3) // one for each of these goroutines, so that none waits
	running.Go(func() { failed <- d.accept(ctx, &running) })
	running.Go(func() { failed <- d.receiveUDP(ctx) })
	running.Go(func() {
		failed <- tick.Every(ctx, d.cfg.Interval, func() {
			d.do(func(now time.Time) {
				d.look(now)
				d.beat(now)
			})
		})
	})
	for _, l := range d.links {
		running.Go(func() { d.runLink(ctx, l) })
	}
	err := d.serve(ctx, failed, &running)
	d.sayGoodbye()
	cancel()
	closing := d.Close()
	running.Wait()
	return errors.Join(err, closing)
}

// serve follows the caller's changes, and hands it the events.
func (d *Detector) serve(ctx context.Context, failed <-chan error, running *sync.WaitGroup) error {
	var out chan Event // nil while next is not valid
	var next Event
	for {
		select {
		case <-ctx.Done():
			return nil
		case err := <-failed:
			return err
		case out <- next:
			out = nil
		case <-d.news:
		case <-d.published:
			d.do(func(time.Time) { d.sendAll(outgoing{kind: beat}) })
		case <-d.linksSet:
			d.do(func(time.Time) { d.addLinks(ctx, running) })
		}
		d.mu.Lock()
		j := d.judge
		unlogged := slices.Clone(j.out[j.logged:])
		j.logged = len(j.out)
		if out == nil && len(j.out) > 0 {
			out, next = d.events, j.out[0]
			j.taken()
		}
		d.mu.Unlock()
		for _, e := range unlogged {
			d.tell(e)
		}
	}
}

// do runs f under the lock, unless the detector has stopped. Then it carries out what the judge asks for.
func (d *Detector) do(f func(now time.Time)) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.stopped {
		return
	}
	now := time.Now()
	j := d.judge
	f(now)
	for _, a := range j.asks {
		d.sendTo(a.host, outgoing{kind: challenge, nonce: a.nonce, to: a.host})
	}
	j.asks = j.asks[:0]
	if j.logged < len(j.out) {
		wakeup.Send(d.news)
	}
	if j.hurry(now) {
		d.deadline.Reset(time.Until(j.expected))
	}
}

// look has the judge check the members. The lock is held.
func (d *Detector) look(now time.Time) {
	d.deadline.Stop()
	d.judge.tick(now)
}

func (d *Detector) tell(e Event) {
	log := d.cfg.Log.With("peer", e.Host, "verdict", e.Kind.String(), "reason", e.Reason)
	switch e.Kind {
	case State, Quiet: // neither changes anything yet
	case Crashed, Silent, Clash:
		log.Warn("state of a host changed")
	case Up, Left:
		log.Info("state of a host changed")
	case Lost:
		log.Warn("detector lost: the other detectors still watch the host", "detector", string(e.Detector))
	case Regained:
		log.Info("detector regained", "detector", string(e.Detector))
	}
}
