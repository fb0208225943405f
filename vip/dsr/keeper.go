// Package dsr decides which ports a host serves with direct server return. When the set of nodes changes, it keeps the hosts in
// agreement about which node each existing connection belongs to. vip/nat writes the kernel's rules. The VIP process runs this
// package; docs/design/0043-direct-return.md explains the design.
package dsr

import (
	"context"
	"crypto/rand"
	"fmt"
	"log/slog"
	"maps"
	"net"
	"net/netip"
	"slices"
	"sync"
	"time"

	"headgate/gateway/forward"
	"headgate/gateway/model"
	"headgate/gateway/reach"
	"headgate/internal/tick"
	"headgate/internal/wakeup"
)

const (
	// MaxPorts is how many ports can have direct return. An ICMP error passes one rule for each.
	MaxPorts = 2048
	// gracePeriod is how long a host may lack a port before that counts: it may be restarting, or not have read the Service yet.
	gracePeriod = 10 * time.Second
	// Ports with pins are scanned every scanInterval, or less often where that would take more than one part in scanShare of the time.
	scanInterval, scanShare = 10 * time.Second, 20
	// scansAfterChange is two, because a listing can miss entries while packets add others.
	scansAfterChange = 2
	probeInterval    = 30 * time.Second
	// inheritedLease is the time of a pin that a new process finds in the kernel.
	inheritedLease = 3 * time.Hour
)

// Config is what a Keeper needs. The Keeper holds no lock while it calls these functions.
type Config struct {
	// Host is the name of this edge host.
	Host string
	// Members returns the metadata of the other hosts by name, and Ask sends a question to the Answer of one of them.
	Members func() map[string]string
	Ask     func(ctx context.Context, host string, question []byte) ([]byte, error)
	// Flows reads the flow table of a port.
	Flows func(forward.Key) ([]Flow, error)
	// Probe asks by ARP who has an address.
	Probe func(ctx context.Context, iface string, a netip.Addr) (net.HardwareAddr, bool, error)
	// Paths probes the nodes.
	Paths Prober
	// Changed says that Adapt may give another result, and Reworded that Word does.
	Changed  func(context.Context)
	Reworded func()
	// Rest is called between small pieces of work that may be many.
	Rest func()
	Log  *slog.Logger
}

// Place is how a port lies on this host.
type Place struct {
	// Interface is that of its address.
	Interface string
	// Obstacle says why this host cannot hand packets to its nodes.
	Obstacle string
	// Networks are those of the host. The Keeper does not change them.
	Networks []reach.Network
}

// port is one that is asked to have direct return, or still has connections from that.
type port struct {
	Place
	wish    *forward.Direct  // nil: it is no longer asked for
	service *forward.Service // as the daemon has sent it
	on      bool
	choice  nodeChoice
	drain   drainState
	// adapted is what Adapt has returned, and installed what the kernel has. Each is nil if it has no rules for direct return.
	adapted, installed         *forward.Service
	adaptedPins, installedPins *Pins
	scans                      int // that are due, even without pins
	urgent                     bool
	doubted                    time.Time // since when a member does not offer it
}

// Keeper holds the state of direct return on one host. Its methods are safe for concurrent use.
type Keeper struct {
	Config
	boot string
	wake chan struct{} // capacity 1: one token is enough

	mu      sync.Mutex // guards the rest
	ports   map[forward.Key]*port
	book    book
	members map[string]*member
	probes  map[target]probe
	checks  checks
	changed bool
}

// New starts nothing.
func New(c Config) *Keeper {
	return &Keeper{
		Config: c, boot: rand.Text(), wake: make(chan struct{}, 1),
		ports: map[forward.Key]*port{}, book: newBook(), members: map[string]*member{}, probes: map[target]probe{},
		checks: checks{all: map[checkKey]*check{}},
	}
}

// Wake has the members looked at. It does not block.
func (k *Keeper) Wake() { wakeup.Send(k.wake) }

// Inherit takes over the ports that an earlier process has left in the kernel. It comes before the first Adapt.
func (k *Keeper) Inherit(ports map[forward.Key]*Pins) {
	k.mu.Lock()
	defer k.mu.Unlock()
	until := time.Now().Add(inheritedLease)
	for key, pins := range ports {
		k.ports[key] = &port{on: true, scans: scansAfterChange}
		for hash, node := range pins.Nodes {
			k.book.put(key, hash, pin{node: node, until: until})
		}
	}
}

// Adapt replaces the services in the map by what the kernel should have, and returns their pins. A service then has Direct only if it needs
// rules for that, and Direct has nodes only if new connections go there.
func (k *Keeper) Adapt(services map[forward.Key]*forward.Service, place func(*forward.Service) Place) map[forward.Key]*Pins {
	k.mu.Lock()
	defer k.mu.Unlock()
	maps.DeleteFunc(k.ports, func(key forward.Key, _ *port) bool { return services[key] == nil })
	for key, s := range services {
		if k.ports[key] == nil && (s.Direct != nil || s.Masquerade || len(k.book.ports[key]) > 0) {
			k.ports[key] = &port{}
		}
	}
	k.checks.stale = true
	found := k.findings()
	pins := map[forward.Key]*Pins{}
	for i, key := range slices.SortedFunc(maps.Keys(k.ports), forward.Key.Compare) {
		p := k.ports[key]
		p.service = services[key]
		s := *p.service
		if p.wish, p.Place = s.Direct, (Place{}); p.wish != nil {
			if p.Place = place(&s); i >= MaxPorts {
				p.Obstacle = fmt.Sprintf("the limit is %d ports with direct return: turn it off for some Services", MaxPorts)
			}
		}
		on := p.wish != nil && p.wish.On && !s.Local && k.ownVerdict(p).Obstacle == "" && (p.on || !k.doubtOf(key).known)
		if p.on && !on {
			p.scans = scansAfterChange
			p.drain = drainState{ended: time.Now()}
		}
		if s.Masquerade && p.drain.ended.IsZero() { // it has ended before this process started, and other hosts may have connections
			p.drain.ended = time.Now()
		}
		var nodes []forward.Peer
		if on {
			nodes = p.choice.choose(key.Address.Addr(), p.wish.Nodes, found, time.Now())
		} else {
			p.choice = nodeChoice{}
		}
		s.Masquerade = s.Masquerade || p.choice.fallback
		switch p.on, p.adapted, s.Direct = on, &s, nil; {
		case len(nodes) > 0:
			s.Direct = &forward.Direct{On: true, Nodes: nodes}
		case key.Transport == model.TCP && (on || p.scans > 0 || len(k.book.ports[key]) > 0):
			s.Direct = &forward.Direct{}
		case p.wish == nil && !s.Masquerade:
			delete(k.ports, key)
		default:
			p.adapted = nil
			p.drain.open = false
		}
		p.adaptedPins = k.book.pins(key)
		services[key] = &s
		pins[key] = p.adaptedPins
	}
	return pins
}

// Installed notes that the kernel has the result of the last Adapt.
func (k *Keeper) Installed() {
	k.mu.Lock()
	defer k.mu.Unlock()
	for _, p := range k.ports {
		if p.adapted != nil && (p.installed == nil || !p.installed.Direct.Equal(p.adapted.Direct) || p.installed.Affinity != p.adapted.Affinity) {
			p.scans = scansAfterChange
			p.urgent = true
		}
		p.installed = p.adapted
		p.installedPins = p.adaptedPins
	}
	k.Wake()
}

// Run scans, probes and asks the other hosts until ctx ends.
func (k *Keeper) Run(ctx context.Context) error {
	var asking sync.WaitGroup
	defer asking.Wait()
	var checking sync.WaitGroup
	defer checking.Wait()
	var nextScan time.Time
	for marker := ""; ; {
		metadata := k.Members()
		k.mu.Lock()
		due := k.followMembers(metadata, time.Now())
		k.mu.Unlock()
		for _, name := range due {
			asking.Go(func() { k.ask(ctx, name) })
		}
		if began := time.Now(); began.After(nextScan) {
			k.scan(k.ageing())
			nextScan = time.Now().Add(max(scanInterval, scanShare*time.Since(began)))
		}
		k.scan(k.urgent())
		k.probe(ctx)
		for _, job := range k.dueChecks(time.Now()) {
			checking.Go(func() { k.runCheck(ctx, job) })
		}
		k.mu.Lock()
		changed := k.changed && len(k.ports)+len(k.book.ports) > 0 || k.changed && marker != ""
		now := k.marker()
		k.changed = false
		k.mu.Unlock()
		if now != marker {
			marker = now
			k.Reworded()
		}
		if changed {
			k.Changed(ctx)
		}
		select {
		case <-ctx.Done():
			return nil
		case <-k.wake:
		case <-tick.After(time.Second):
		}
	}
}

// urgent lists the ports whose nodes have just changed.
func (k *Keeper) urgent() (list []*forward.Service) {
	k.mu.Lock()
	defer k.mu.Unlock()
	for _, p := range k.ports {
		if p.urgent && p.installed != nil {
			p.urgent = false
			list = append(list, p.installed)
		}
	}
	return list
}

// ageing removes old pins, and lists the ports whose pins may need renewal.
func (k *Keeper) ageing() (list []*forward.Service) {
	k.mu.Lock()
	defer k.mu.Unlock()
	for key, p := range k.ports {
		if p.installed != nil && (p.scans > 0 || len(k.book.ports[key]) > 0) {
			list = append(list, p.installed)
		}
		k.changed = k.changed || p.choice.fallback // a node that has passed its probes since the last Adapt ends the fallback
	}
	k.changed = k.book.expire(time.Now()) || k.changed
	return list
}

func (k *Keeper) scan(services []*forward.Service) {
	const batch = 4096
	for _, s := range services {
		flows, err := k.Flows(s.Key)
		if err != nil {
			k.Log.Warn("cannot read the connections of a port with direct return; a failover may cut some", "port", s.String(), "err", err)
			continue
		}
		for some := range slices.Chunk(flows, batch) {
			k.Rest()
			k.mu.Lock()
			k.changed = k.book.note(s, some, time.Now()) || k.changed
			k.mu.Unlock()
		}
		open := s.Transport == model.TCP && slices.ContainsFunc(flows, Flow.Established)
		k.mu.Lock()
		p := k.ports[s.Key]
		if p != nil {
			p.drain.open = open
		}
		if p != nil && p.scans > 0 && !p.urgent {
			p.scans--
			k.changed = k.changed || p.scans == 0 && !p.on
		}
		k.mu.Unlock()
	}
}

// Pinned counts the pins of all ports.
func (k *Keeper) Pinned() (n int) {
	k.mu.Lock()
	defer k.mu.Unlock()
	for _, pins := range k.book.ports {
		n += len(pins)
	}
	return n
}
