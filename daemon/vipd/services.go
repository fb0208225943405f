package vipd

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"net/netip"
	"reflect"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"headgate/gateway/bgpconfig"
	"headgate/gateway/forward"
	"headgate/internal/tick"
	"headgate/internal/wakeup"
	"headgate/sync/backend/controlplane"
	"headgate/sync/backend/hostnet"
	"headgate/sync/stream/forwarding"
	"headgate/vip/conntracksync"
	"headgate/vip/dsr"
	"headgate/vip/nat"
	"headgate/vip/speaker"
)

const (
	// tableCheck is the pause between two checks of the tables, and so how soon they are back after a firewall has flushed all rules.
	tableCheck = 50 * time.Millisecond
	// siteCheck is how often interfaces and kernel settings are read, and a failure is tried again.
	siteCheck = time.Second
)

// services applies the TCP and UDP services that the daemon asks for to the kernel and the speaker. None of its work runs in the goroutines of
// the speaker or the heartbeats.
type services struct {
	p      *Process
	log    *slog.Logger
	server *forwarding.Server
	copier *conntracksync.Copier // nil: this host is alone, or copies are off
	direct *dsr.Keeper
	// controlPlane is nil without vip.controlPlane.
	controlPlane *controlplane.Balancer
	// served is never nil, and never changed.
	served    atomic.Pointer[served]
	impeded   atomic.Pointer[impeded]  // likewise
	counters  atomic.Pointer[counters] // likewise
	copyError atomic.Value             // string
	outdated  atomic.Bool              // some flows may be outdated
	changed   chan struct{}            // capacity 1: served has changed
	watching  chan struct{}            // closed once host is set

	mu         sync.Mutex       // guards the rest
	configured bgpconfig.Plan   // of the key bgp
	desired    *forward.Desired // nil: unknown, so the kernel stays as it is
	rules      *nat.Rules
	host       *hostnet.Watcher
	site       site
	announced  *placement // the placement that the speaker has
	flushes    int
	copyable   map[bool]error // by whether the family is IPv4: the result of nat.CanCopy
	ports      [2]uint16      // the source ports that the rules have for spread addresses
}

// served is what the kernel was given last.
type served struct {
	*placement
	desired  forward.Desired
	services map[forward.Key]*forward.Service
	// admitted are the services before direct return was turned on or off.
	admitted map[forward.Key]*forward.Service
	faults   map[forward.Key]error
	err      error
	flushes  int
}

// openServices brings the stored services into the kernel: their rules must be there before the speaker takes an address.
func (p *Process) openServices(ctx context.Context) {
	s := &services{p: p, log: p.log.With("component", "services"), changed: make(chan struct{}, 1), watching: make(chan struct{})}
	s.server = &forwarding.Server{File: p.paths.Services, Kernel: s, Rest: p.throttle.yield, Log: s.log}
	s.announced = newPlacement(p.config, s.plan(), site{}, nil)
	s.configured = p.config.Peering()
	s.served.Store(&served{placement: s.announced})
	s.impeded.Store(new(impeded))
	s.counters.Store(new(counters))
	if port := p.config.VIP.FlowPort; p.gossip != nil && port != 0 {
		s.copier = conntracksync.New(conntracksync.Config{
			Listen: netip.AddrPortFrom(p.gossip.Address().Addr(), uint16(port)), Edge: s, Rest: p.throttle.yield, Log: p.log.With("component", "flowsync"),
			Host: p.host, Spread: s.spread, Home: p.rehash.home,
		})
	}
	s.openDirect()
	p.services = s
	if plane := p.config.VIP.ControlPlane; plane.Enabled() {
		s.controlPlane = controlplane.New(plane, p.log.With("component", "controlplane"))
	}
	if d := s.server.Stored(); d != nil {
		s.Apply(ctx, *d)
	} else if s.controlPlane != nil {
		s.Apply(ctx, forward.Desired{})
	}
}

// Apply implements forwarding.Kernel.
func (s *services) Apply(ctx context.Context, d forward.Desired) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.controlPlane != nil {
		d = s.controlPlane.AddTo(d)
	}
	changed := s.desired == nil && !d.Peering.Empty() || s.desired != nil && !s.desired.Peering.Equal(d.Peering)
	if s.desired = &d; changed {
		s.replan()
	}
	s.pass(ctx, nil)
}

// pass applies what is desired. With a nil placement it keeps the old one if the addresses are the same.
func (s *services) pass(ctx context.Context, at *placement) {
	old := s.served.Load()
	next := &served{placement: old.placement, desired: *s.desired, services: old.services, admitted: old.admitted, flushes: s.flushes}
	if next.err = s.prepare(); next.err == nil {
		if at != nil {
			next.placement = at
		} else if old.err != nil || old.desired.Empty() || !old.plan.Equal(s.plan()) || !maps.Equal(old.desired.Addresses, s.desired.Addresses) {
			next.placement = s.place()
		}
		next.admit(old)
		s.adaptDirect(next)
		if next.placement != old.placement && old.err == nil { // before the speaker takes new addresses
			s.checkObstacles(ctx, next, nil)
		}
		if next.err = s.install(ctx, next); next.err == nil {
			s.direct.Installed()
		}
	} else if s.desired.Empty() {
		next.err = nil // a host without netfilter has nothing to remove
	}
	s.served.Store(next)
	s.p.rehash.look()
	if s.p.routers != nil {
		s.p.routers.setServices(next)
	}
	if next.mayOutdate(old) {
		s.outdated.Store(true)
	}
	wakeup.Send(s.changed)
	known := old.problems()
	for _, problem := range next.problems() {
		if !slices.Contains(known, problem) {
			s.log.Error("TCP or UDP services are not served as desired", "err", problem)
		}
	}
}

// prepare opens what a host without services does not need.
func (s *services) prepare() (err error) {
	if s.rules == nil {
		if s.rules, err = nat.Open(s.p.paths.Settings, s.p.throttle.yield); err != nil {
			return err
		}
		s.inheritDirect()
		if s.copier != nil {
			s.rules.LimitEvents()
		}
		_ = s.rules.SetPorts(s.ports[0], s.ports[1]) // it writes nothing before the first Apply
	}
	if s.host == nil && !s.desired.Empty() {
		if s.host, err = hostnet.NewWatcher(s.announced.network.VIPs, func() {}, s.log); err != nil {
			return err
		}
		close(s.watching)
	}
	return nil
}

// look reads the network, and reports whether it has changed.
func (s *services) look() bool {
	next := site{edge: s.p.edgeHosts()}
	var err error
	if next.links, next.tunnels, err = hostnet.Links(); err != nil {
		s.log.Debug("using the last list of interfaces", "err", err)
		return false
	}
	if s.host != nil {
		next.Host = s.host.Host()
		next.Routes = nil
	}
	slices.SortFunc(next.edge, netip.Addr.Compare)
	old := s.site
	s.site = next
	return !reflect.DeepEqual(old, next)
}

// plan is empty on a host without VIPs.
func (s *services) plan() bgpconfig.Plan {
	if s.p.routers == nil {
		return bgpconfig.Plan{}
	}
	return *s.p.routers.plan.Load()
}

func (s *services) place() *placement {
	s.look()
	if !s.p.config.SharesAddresses() {
		at := newPlacement(s.p.config, s.plan(), s.site, nil)
		for a := range s.desired.Addresses {
			at.refused[a] = errors.New("the VIP process was started before an address pool was configured: systemctl restart headgate-vip")
		}
		return at
	}
	// An address stays on its interface while that has no network, as when systemd-networkd reconfigures it.
	addresses := maps.Clone(s.desired.Addresses)
	for _, g := range s.announced.groups {
		for _, a := range g.Addresses {
			if named, wanted := addresses[a.IP]; wanted && named == "" && s.site.networkOf(a.IP) < 0 {
				addresses[a.IP] = a.Interface
			}
		}
	}
	return newPlacement(s.p.config, s.plan(), s.site, addresses)
}

// admit checks the services that have changed.
func (v *served) admit(old *served) {
	v.services = make(map[forward.Key]*forward.Service, len(v.desired.Services))
	v.faults = map[forward.Key]error{}
	for key, s := range v.desired.Services {
		if v.placement != old.placement || old.admitted[key] != s {
			var err error
			if s, err = v.placement.admit(s); err != nil {
				v.faults[key] = err
			}
		}
		if s == nil && v.refused[key.Address.Addr()] == nil {
			s = old.admitted[key] // the last good version, with its source ranges
		}
		if s != nil {
			v.services[key] = s
		}
	}
}

// install blocks the other ports of an address before the address is added, and unblocks them only after it is removed.
func (s *services) install(ctx context.Context, v *served) error {
	if v.placement != s.announced {
		gone := slices.DeleteFunc(slices.Clone(s.announced.network.Pooled), func(a netip.Addr) bool { return v.vipOf[a] != "" })
		both := *v.network
		both.Pooled = slices.Concat(both.Pooled, gone)
		if err := s.rules.Apply(v.services, &both); err != nil {
			return err
		}
		if err := s.setSpeakerGroups(ctx, v.groups, gone); err != nil {
			return err
		}
		s.announced = v.placement
	}
	if err := s.rules.Apply(v.services, v.network); err != nil {
		return err
	}
	if s.p.flows != nil { // only now do the rules exempt what is forwarded on its new addresses
		s.p.flows.setGroups(v.groups, v.services)
	}
	return nil
}

func (s *services) setSpeakerGroups(ctx context.Context, groups []speaker.VIP, gone []netip.Addr) error {
	known := interfacesOf(s.announced.groups)
	s.p.checkSettings(slices.DeleteFunc(interfacesOf(groups), func(name string) bool { return slices.Contains(known, name) }))
	s.p.beatOnLinks(groups)
	if s.p.speaker == nil { // there is none, or it starts with these groups
		return nil
	}
	s.p.holdAddresses(slices.Concat(s.announced.groups, groups)) // an address is accepted for longer than it is announced
	if err := s.p.speaker.SetGroups(ctx, groups); err != nil {
		return err
	}
	s.p.holdAddresses(groups)
	return s.p.flows.expire(gone)
}

func interfacesOf(groups []speaker.VIP) (names []string) {
	for _, g := range groups {
		for _, a := range g.Addresses {
			if !g.Mode.BGP() && !slices.Contains(names, a.Interface) {
				names = append(names, a.Interface)
			}
		}
	}
	return names
}

func (s *services) run(ctx context.Context) error {
	g, ctx := errgroup.WithContext(ctx)
	g.Go(func() error { return s.server.Run(ctx) })
	if s.controlPlane != nil {
		g.Go(func() error { return s.controlPlane.Run(ctx, s.applyControlPlane) })
	}
	select {
	case <-ctx.Done():
	case <-s.watching:
		g.Go(func() error { return s.host.Run(ctx) })
		g.Go(func() error { return s.followFlows(ctx) })
		g.Go(func() error { return s.watchTables(ctx) })
		g.Go(func() error { return s.direct.Run(ctx) })
		s.watchSite(ctx)
	}
	return g.Wait()
}

// watchTables repairs the tables when another program has changed them.
func (s *services) watchTables(ctx context.Context) error {
	check := func() {
		s.checkTables(ctx)
		select {
		case <-ctx.Done():
		case <-time.After(tableCheck):
		}
	}
	if err := nat.Watch(ctx, check); err != nil {
		s.log.Warn("polling the nftables rules of the services, because their changes are not reported", "err", err)
	}
	for ctx.Err() == nil {
		check()
	}
	return nil
}

func (s *services) watchSite(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-tick.After(siteCheck):
			s.checkSite(ctx)
		}
	}
}

func (s *services) checkTables(ctx context.Context) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !s.rules.Intact() {
		s.flushes++
		s.pass(ctx, nil)
		s.log.Warn("somebody removed the nftables rules of the services; they are back, without counters and session affinity: let the firewall flush only its own tables", "table", nat.TableName)
	}
}

func (s *services) checkSite(ctx context.Context) {
	s.mu.Lock()
	defer s.mu.Unlock()
	failed := s.served.Load().err != nil
	if s.look() || failed || s.rules.SettingsChanged() {
		s.pass(ctx, s.place())
	}
	if v := s.served.Load(); failed {
		s.checkObstacles(ctx, v, v.err)
	} else { // only a refusal that lasts counts: a firewall that reloads may cause a short one
		s.checkObstacles(ctx, v, nil)
	}
	s.count()
}

func (s *services) close() {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.rules != nil {
		s.rules.Close()
		s.rules = nil
	}
}

// problems lists the first few.
func (v *served) problems() []string {
	const most = 10
	var list []string
	for _, err := range v.refused {
		list = append(list, err.Error())
	}
	for key, err := range v.faults {
		if v.refused[key.Address.Addr()] == nil {
			list = append(list, fmt.Sprintf("%s: %v", key, err))
		}
	}
	slices.Sort(list)
	if list = slices.Compact(list); len(list) > most {
		list = append(list[:most], "more services have faults: see 'headgate services'")
	}
	if v.err != nil {
		list = slices.Insert(list, 0, "the kernel does not have the TCP and UDP services: "+v.err.Error())
	}
	return list
}
