// Package bgp announces addresses to routers (RFC 4271). The VIP process runs it, and decides what is announced when.
//
// It only speaks: it listens on no port, and discards the routes of its peers unread. So nothing that a peer sends reaches the kernel or
// another peer, or takes memory. gobgp encodes and checks the messages; docs/design/0041-bgp.md says why its server is not used.
package bgp

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"maps"
	"net/netip"
	"reflect"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"headgate/gateway/bgpconfig"
	"headgate/internal/wakeup"
)

// Speaker holds the sessions of one host. Its methods may be called from any goroutine.
type Speaker struct {
	// Within runs a function that opens sockets. It may be replaced before Run, to open them in another network namespace.
	Within func(open func() error) error

	host       string
	log        *slog.Logger
	started    time.Time
	configured chan struct{} // capacity 1: Run reads the newest plan
	changed    chan struct{} // capacity 1: the reader asks for the newest state
	keepRoutes atomic.Bool

	mu     sync.Mutex // guards the rest
	wanted wanted
	peers  []*peer // sorted by name; only Run replaces the list
}

// wanted is what the peers should hear.
type wanted struct {
	plan      bgpconfig.Plan
	addresses []netip.Addr
	revision  uint64
}

// New makes a speaker without peers. host selects what the plan has for single hosts.
func New(host string, log *slog.Logger) *Speaker {
	return &Speaker{
		Within: func(open func() error) error { return open() },
		host:   host, log: log, started: time.Now(), configured: make(chan struct{}, 1), changed: make(chan struct{}, 1),
	}
}

// Configure replaces the plan. Only the sessions of peers whose settings or password have changed start anew.
func (s *Speaker) Configure(plan bgpconfig.Plan) {
	s.want(func(w *wanted) { w.plan = plan })
	wakeup.Send(s.configured)
	wakeup.Send(s.changed)
}

// Announce replaces the set of addresses that this host announces. It never blocks. Addresses that the plan does not select are ignored.
func (s *Speaker) Announce(addresses []netip.Addr) {
	s.want(func(w *wanted) { w.addresses = slices.Clone(addresses) })
}

func (s *Speaker) want(change func(*wanted)) {
	s.mu.Lock()
	defer s.mu.Unlock()
	change(&s.wanted)
	s.wanted.revision++
	for _, p := range s.peers {
		wakeup.Send(p.outdated)
	}
}

func (s *Speaker) current() (wanted, []*peer) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.wanted, s.peers
}

// Flush waits until the TCP of every established peer has acknowledged the updates of all earlier calls. Routers change their forwarding
// tables a moment later.
func (s *Speaker) Flush(ctx context.Context) error {
	w, peers := s.current()
	for _, p := range peers {
		for !p.delivered(w.revision) {
			select {
			case <-ctx.Done():
				return fmt.Errorf("send updates to BGP peer %s: %w", p.Name, ctx.Err())
			case <-time.After(2 * time.Millisecond): // the kernel reports no acknowledgement
			}
		}
	}
	return nil
}

// Established reports whether any session is.
func (s *Speaker) Established() bool { return s.Status().Established() }

// Reach says how well routers can send the packets for an address to this host.
type Reach int

// The values of Reach, from worst to best.
const (
	Unreached Reach = iota // no established session would carry the route
	Doubtful               // only sessions whose BFD has failed would carry it
	Reached
)

// Reach returns the result for the best session.
func (s *Speaker) Reach(a netip.Addr) Reach {
	w, peers := s.current()
	best := Unreached
	for _, p := range peers {
		switch {
		case !p.carries(bgpconfig.FamilyOf(a)) || !w.plan.Announces(s.host, p.Name, a):
		case p.pathIsBroken():
			best = Doubtful
		default:
			return Reached
		}
	}
	return best
}

// pathsChanged makes all sessions check their routes, because those of a peer whose BFD has failed depend on the other peers.
func (s *Speaker) pathsChanged() {
	s.want(func(*wanted) {})
	wakeup.Send(s.changed)
}

// Changed signals that a session has come up or gone down, that its BFD has failed or recovered, or that the plan has changed.
func (s *Speaker) Changed() <-chan struct{} { return s.changed }

// KeepRoutes prepares a restart: when Run ends, peers with graceful restart keep the routes until the next process has sent its own.
func (s *Speaker) KeepRoutes() { s.keepRoutes.Store(true) }

// Status returns the state of the sessions.
func (s *Speaker) Status() bgpconfig.Status {
	_, peers := s.current()
	status := bgpconfig.Status{Sessions: make([]bgpconfig.Session, len(peers))}
	for i, p := range peers {
		status.Sessions[i] = p.status()
	}
	return status
}

// Routes returns what the peers have been sent, sorted by prefix.
func (s *Speaker) Routes() []bgpconfig.Route {
	type key struct {
		prefix     netip.Prefix
		attributes string
	}
	_, peers := s.current()
	routes := map[key]bgpconfig.Route{}
	for _, p := range peers {
		for prefix, attributes := range p.routes() {
			k := key{prefix, attributes.String()}
			routes[k] = bgpconfig.Route{Prefix: prefix, Attributes: attributes, Peers: append(routes[k].Peers, p.Name)}
		}
	}
	return slices.SortedFunc(maps.Values(routes), func(a, b bgpconfig.Route) int {
		return cmp.Or(a.Prefix.Compare(b.Prefix), slices.Compare(a.Peers, b.Peers))
	})
}

// Run keeps the sessions until ctx ends. It then closes them, which withdraws all routes.
func (s *Speaker) Run(ctx context.Context) error {
	for {
		select {
		case <-ctx.Done():
			s.setPeers(ctx, nil)
			return nil
		case <-s.configured:
			w, _ := s.current()
			s.setPeers(ctx, w.plan.PeersOf(s.host))
		}
	}
}

// setPeers ends the old sessions before it starts new ones, because a router takes one session from an address.
func (s *Speaker) setPeers(ctx context.Context, settings []bgpconfig.Peer) {
	_, old := s.current()
	var next, added []*peer
	for _, one := range settings {
		one.Hosts = nil // a change for other hosts is none for this one
		if i := slices.IndexFunc(old, func(p *peer) bool { return reflect.DeepEqual(p.Peer, one) && !p.passwordChanged() }); i >= 0 {
			next = append(next, old[i])
		} else {
			added = append(added, newPeer(s, one))
		}
	}
	gone := slices.DeleteFunc(slices.Clone(old), func(p *peer) bool { return slices.Contains(next, p) })
	var stopping sync.WaitGroup
	for _, p := range gone {
		stopping.Go(p.stop)
	}
	stopping.Wait()
	next = append(next, added...)
	slices.SortFunc(next, func(a, b *peer) int { return cmp.Compare(a.Name, b.Name) })
	s.mu.Lock()
	s.peers = next
	s.mu.Unlock()
	for _, p := range added {
		p.stop = start(ctx, p.run)
	}
}

// start runs a function in a goroutine. stop ends its context and waits for it; it may be called more than once.
func start(ctx context.Context, run func(context.Context)) (stop func()) {
	ctx, cancel := context.WithCancel(ctx)
	var running sync.WaitGroup
	running.Go(func() { run(ctx) })
	return func() {
		cancel()
		running.Wait()
	}
}
