// Package noderoutes keeps the kernel's routes to pods equal to a reach.Desired, and watches whether nodes answer on the link. The VIP
// process runs the Keeper, which needs CAP_NET_ADMIN; the daemon talks to it through a Client. gateway/reach decides which routes
// there should be. Routes outlive both processes, and those of others are never touched.
package noderoutes

import (
	"context"
	"crypto/rand"
	"log/slog"
	"maps"
	"net/netip"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"headgate/gateway/reach"
	"headgate/internal/tick"
	"headgate/internal/wakeup"
	"headgate/sync/backend/hostnet"
)

// Config is what a Keeper works with. All fields but VIPs are required.
type Config struct {
	// File holds the desired routes over a reboot.
	File string
	// VIPs are never the source of a route, and no route may cover one.
	VIPs []netip.Addr
	// Hosts returns the addresses of the other edge hosts. No route may cover one.
	Hosts func() []netip.Addr
	// IsProxy reports whether the proxy may run as that user. Connections of others are never aborted.
	IsProxy func(uid int) bool
	// LowerPriority is called when reach.Desired.LowerPriority changes or lapses.
	LowerPriority func(ctx context.Context, why string)
	// ResetForwarded ends the connections that the kernel forwards to these endpoints. It may be nil.
	ResetForwarded func(abandoned map[netip.AddrPort]bool)
	// Rest is called between small pieces of work that may be many, from several goroutines.
	Rest func()
	Log  *slog.Logger
}

// lease is how long all that is desired, except the routes, outlasts the last call of the daemon. A dead daemon cannot take it back.
const lease = time.Minute

// Keeper owns the routes of hostnet.Protocol in the network namespace in which it was made.
type Keeper struct {
	config     Config
	kernel     *kernel
	events     *hostnet.Events
	neighbours *neighbours
	aborter    *aborter
	unsaved    chan struct{} // capacity 1: only the newest state is saved
	ended      chan struct{}
	failing    bool // the last pass could not read the kernel

	mu       sync.Mutex // guards the rest; slices and maps are replaced, never changed
	desired  reach.Desired
	received uint64 // how many the daemon has sent; 0: desired comes from the predecessor
	applied  uint64 // received, as it was when the last complete pass began
	contact  time.Time
	host     hostnet.State
	observed reach.Observed // Routes is nil before the first pass
	version  string         // of observed
	news     chan struct{}  // closed and replaced after each pass and each new verdict
}

// New opens the sockets to the kernel and changes nothing. Close releases them.
func New(c Config) (*Keeper, error) {
	kernel, err := openKernel(c.VIPs, c.Rest)
	if err != nil {
		return nil, err
	}
	events, err := kernel.Subscribe()
	if err != nil {
		kernel.close()
		return nil, err
	}
	return &Keeper{
		config: c, kernel: kernel, events: events, neighbours: &neighbours{netlink: kernel.Netlink, rest: c.Rest, log: c.Log},
		aborter: openAborter(c), unsaved: make(chan struct{}, 1), ended: make(chan struct{}), news: make(chan struct{}),
	}, nil
}

// Close releases the sockets. The routes stay.
func (k *Keeper) Close() {
	k.events.Close()
	k.kernel.close()
	k.aborter.socket.Close()
}

// Run keeps the routes until ctx ends, and leaves them in the kernel.
func (k *Keeper) Run(ctx context.Context) error {
	defer close(k.ended)
	g, ctx := errgroup.WithContext(ctx)
	stored := k.load()
	g.Go(func() error { k.keepSaved(ctx, stored); return nil })
	g.Go(func() error { k.watch(ctx); return nil })
	g.Go(func() error {
		return k.events.Run(ctx, func() bool {
			err := k.pass(stored)
			if err != nil && !k.failing {
				k.config.Log.Error("cannot check the routes to pods; trying again", "err", err)
			}
			k.failing = err != nil
			return err == nil
		})
	})
	return g.Wait()
}

// Observed returns the newest findings. It is safe for concurrent use.
func (k *Keeper) Observed() reach.Observed {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.observed
}

// set takes a new desired state and returns its number.
func (k *Keeper) set(d reach.Desired) uint64 {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.desired = d
	k.contact = time.Now()
	k.received++
	k.events.Trigger()
	wakeup.Send(k.unsaved)
	return k.received
}

// pass makes the kernel equal to what is desired.
func (k *Keeper) pass(stored []reach.Route) error {
	k.mu.Lock()
	desired := k.desired
	received := k.received
	before := k.observed.Routes
	k.mu.Unlock()
	if before != nil && len(before)+len(desired.Routes)+len(desired.Watch) == 0 && !k.failing {
		k.publish(desired.Routes, received, hostnet.State{}, before) // a host that needs no routes does not pay for listing them
		return nil
	}
	have, err := k.kernel.read()
	if err != nil {
		return err
	}
	if before == nil && received == 0 {
		desired.Routes = inherit(stored, have.routes())
	}
	p := &pass{kernel: k.kernel, have: have, guard: newGuard(have.State, k.config.VIPs, k.config.Hosts())}
	err = p.apply(desired.Routes)
	p.report(k.config.Log, before)
	k.publish(desired.Routes, received, have.State, p.states)
	return err
}

// inherit is what counts as desired until the daemon says otherwise. The kernel goes before the file: a predecessor that was killed
// may not have saved its last change, and the proxy may depend on it.
func inherit(stored []reach.Route, installed map[netip.Prefix]reach.RouteState) []reach.Route {
	var routes []reach.Route
	for _, s := range installed {
		routes = append(routes, s.Route)
	}
	for _, r := range stored {
		if _, there := installed[r.To]; !there {
			routes = append(routes, r)
		}
	}
	return routes
}

func (k *Keeper) publish(routes []reach.Route, received uint64, host hostnet.State, states map[netip.Prefix]reach.RouteState) {
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.received == 0 {
		k.desired.Routes = routes
	}
	if k.observed.Routes == nil || !maps.Equal(k.observed.Routes, states) {
		k.observed.Routes, k.version = states, rand.Text()
	}
	k.applied = received
	k.host = hostnet.State{Host: reach.Host{Networks: host.Networks, Addresses: host.Addresses}, Links: host.Links}
	k.announce()
}

// announce wakes the calls that wait. The lock is held.
func (k *Keeper) announce() {
	close(k.news)
	k.news = make(chan struct{})
}

// untilLook is the time until the next look, because two looks must never follow each other at once.
func untilLook() time.Duration {
	wait := tick.Until(lookInterval)
	if wait < lookInterval/2 {
		wait += lookInterval
	}
	return wait
}

// watch follows the neighbours, the stuck connections and the request for a lower priority.
func (k *Keeper) watch(ctx context.Context) {
	lowered := ""
	for {
		select {
		case <-ctx.Done():
			return
		case <-time.After(untilLook()):
		}
		k.mu.Lock()
		desired := k.desired
		host := k.host
		if time.Since(k.contact) > lease {
			desired = reach.Desired{}
		}
		k.mu.Unlock()
		if desired.LowerPriority != lowered {
			lowered = desired.LowerPriority
			k.config.LowerPriority(ctx, lowered)
		}
		verdicts := k.neighbours.look(desired.Watch, host)
		k.mu.Lock()
		if !maps.Equal(k.observed.Neighbours, verdicts) {
			k.observed.Neighbours, k.version = verdicts, rand.Text()
			k.announce()
		}
		k.mu.Unlock()
		k.aborter.look(desired.Unreachable)
		k.aborter.resetAbandoned(desired.Abandoned)
	}
}
