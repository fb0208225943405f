// Package forwarder is the part of the VIP process that forwards TCP and UDP services in the kernel. It places their addresses, writes
// their rules, maintains and replicates their conntrack entries, and reports their problems. It elects no owner, and moves no address.
package forwarder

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

	"headgate/api/vipclient"
	"headgate/config"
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
	// tableCheckInterval is the pause between two checks of the nftables tables. It determines how soon the tables are restored after a
	// firewall has flushed all rules.
	tableCheckInterval = 50 * time.Millisecond
	// networkCheckInterval is how often the interfaces and kernel settings are read, and how often a failed update is retried.
	networkCheckInterval = time.Second
)

// Config connects Services to the rest of the VIP process.
type Config struct {
	Settings config.Config
	Host     string
	Log      *slog.Logger
	Group    *Group // nil on a single host
	// DirectReturn has the fields of the manager's configuration that concern the other hosts and the wire.
	DirectReturn dsr.Config

	// Speaker returns nil on a host without VIPs, and before the speaker has started.
	Speaker     func() *speaker.Speaker
	GroupStatus func() vipclient.Status
	EdgeHosts   func() []netip.Addr
	BGPPlan     func() bgpconfig.Plan // the plan that is in force

	// The remaining functions are called while an update is under way, and must not start another.

	SetBGPPlan func(bgpconfig.Plan)
	// SetGroups makes the speaker manage the next groups of service addresses. removed lists the addresses that are in none of them.
	SetGroups func(ctx context.Context, previous, next []speaker.VIP, removed []netip.Addr) error
	// OnInstalled is called once the kernel has the rules.
	OnInstalled func([]speaker.VIP, map[forward.Key]*forward.Service)
	// OnUpdate is called after each update, also a failed one. Its map says of each service address with BGP whether the kernel forwards
	// all its ports, so that it needs no local process such as nginx.
	OnUpdate func(kernelOnly map[netip.Addr]bool)
}

// Group is what the replication of flows needs to know about the edge hosts.
type Group struct {
	OwnAddress netip.Addr
	AddressOf  func(host string) netip.Addr
	Keys       func() [][]byte
	// HomeOfPort returns the host that uses a NAT source port on the addresses that all hosts serve at once.
	HomeOfPort func(port uint16) string
}

// Services applies the TCP and UDP services that the daemon requests. It writes their forwarding rules to the kernel, and gives their
// addresses to the speaker, the state machine that moves VIPs between hosts. None of this work runs in the goroutines of the speaker or the
// heartbeats, so it cannot block a failover.
//
// A placement is immutable, so comparing pointers detects a change.
type Services struct {
	Config
	Server     *forwarding.Server        // receives the desired services from the daemon, and stores them on disk
	Replicator *conntracksync.Replicator // replicates flows to other hosts; nil on a single host or if replication is off
	DSR        *dsr.Manager

	paths vipclient.Paths
	log   *slog.Logger
	// controlPlane balances the Kubernetes API servers. It is nil unless vip.controlPlane is configured.
	controlPlane *controlplane.Balancer

	// These three pointers are never nil. Their values are immutable, and are replaced as a whole.
	appliedState atomic.Pointer[serviceState]
	blocked      atomic.Pointer[blockedServices]
	counters     atomic.Pointer[counters]

	surveyFindings    atomic.Pointer[surveyFindings] // nil before the first survey
	replicationError  atomic.Value                   // the message of the flow replicator's last error, as a string
	hasStaleFlows     atomic.Bool                    // some conntrack entries (flows) may no longer match their service, and await the cleanup
	hasOtherAddresses atomic.Bool                    // UDP flows that were in transit may now end here, and await the cleanup
	changed           chan struct{}                  // signals a new serviceState or stale flows; capacity 1
	watcherReady      chan struct{}                  // closed once hostWatcher is set
	flowsBehind       flowsBehind

	mu                 sync.Mutex       // guards the fields below
	configuredBGP      bgpconfig.Plan   // from the key bgp in the configuration file
	desired            *forward.Desired // nil while the services are unknown, in which case the kernel is left unchanged
	rules              *nat.Rules
	hostWatcher        *hostnet.Watcher // watches the host's addresses and subnets
	localNetwork       hostNetwork
	placementInSpeaker *placement     // the placement that the speaker was last given; may be older than appliedState's after a failure
	flushes            int            // how often another program has removed the rules
	dupSupportErrors   map[bool]error // the cached result of nat.CheckDupSupport; the key is true for IPv4
	sourcePortRange    [2]uint16      // first and last NAT source port, for addresses that several hosts serve at once (ECMP)
}

// serviceState is the result of the last attempt to apply the services to the kernel.
type serviceState struct {
	*placement
	desired  forward.Desired                  // the services as the daemon has requested them
	services map[forward.Key]*forward.Service // the services as they were written to the kernel
	// validated holds the services as they were right after their validation. It differs from services only in the setting for direct server
	// return, which is chosen later. The next update compares with validated, to skip the validation of unchanged services.
	validated        map[forward.Key]*forward.Service
	validationErrors map[forward.Key]error
	err              error // set if the update as a whole has failed
	flushes          int   // how often another program had removed the rules before this attempt
}

// New does not change the kernel yet.
func New(c Config) *Services {
	s := &Services{
		Config: c, paths: vipclient.PathsOf(c.Settings), log: c.Log.With("component", "services"),
		changed: make(chan struct{}, 1), watcherReady: make(chan struct{}),
	}
	// The server receives the daemon's requests, and calls s.Apply.
	s.Server = &forwarding.Server{File: s.paths.Services, Kernel: s, Log: s.log}
	s.placementInSpeaker = newPlacement(c.Settings, s.BGPPlan(), hostNetwork{}, nil) // no service addresses yet
	s.configuredBGP = c.Settings.BGPPlan()
	s.appliedState.Store(&serviceState{placement: s.placementInSpeaker})
	s.blocked.Store(new(blockedServices))
	s.counters.Store(new(counters))
	// Replicate conntrack entries to the other hosts, so that connections survive a failover.
	if port := c.Settings.FlowPort(); c.Group != nil && port != 0 {
		s.Replicator = conntracksync.New(conntracksync.Config{
			Listen: netip.AddrPortFrom(c.Group.OwnAddress, port), Edge: s,
			Log:        c.Log.With("component", "flowsync"),
			Host:       c.Host,
			IsRouted:   s.isRouted,
			IsSpread:   s.isECMP,
			HomeOfPort: c.Group.HomeOfPort,
		})
	}
	s.openDSR()
	if plane := c.Settings.VIP.ControlPlane; plane.Enabled() {
		s.controlPlane = controlplane.New(plane, c.Log.With("component", "controlplane"))
	}
	return s
}

// ApplyStored writes the rules of the stored services, which must be in the kernel before the speaker takes an address.
func (s *Services) ApplyStored(ctx context.Context) {
	if stored := s.Server.Stored(); stored != nil {
		s.Apply(ctx, *stored)
	} else if s.controlPlane != nil {
		s.Apply(ctx, forward.Desired{}) // Nothing is stored, but Apply still has to add the service for the Kubernetes API.
	}
}

func (s *Services) Apply(ctx context.Context, desired forward.Desired) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.controlPlane != nil {
		desired = s.controlPlane.AddTo(desired)
	}
	// On the first call, any settings count as a change.
	peeringChanged := !desired.Peering.Empty()
	if s.desired != nil {
		peeringChanged = !s.desired.Peering.Equal(desired.Peering)
	}
	s.desired = &desired
	if peeringChanged {
		s.updateBGPPlan()
	}
	s.reconcile(ctx)
}

// reconcile applies the desired services, publishes the new state and logs new problems. The caller holds s.mu.
// It keeps the previous placement, unless the addresses or the BGP settings have changed.
func (s *Services) reconcile(ctx context.Context) { s.reconcileWithPlacement(ctx, nil) }

func (s *Services) reconcileWithPlacement(ctx context.Context, newPlacementOrNil *placement) {
	old := s.appliedState.Load()
	next := &serviceState{
		placement: old.placement, desired: *s.desired, services: old.services, validated: old.validated, flushes: s.flushes,
	}
	if err := s.ensureOpen(); err == nil {
		next.err = s.applyToKernel(ctx, old, next, newPlacementOrNil)
	} else if !s.desired.Empty() { // A host without netfilter is fine as long as it has no services.
		next.err = err
	}
	s.appliedState.Store(next)
	s.OnUpdate(next.kernelOnlyAddresses())
	if next.mayHaveStaleFlows(old) {
		s.hasStaleFlows.Store(true)
	}
	wakeup.Send(s.changed)
	knownProblems := old.problems()
	for _, problem := range next.problems() {
		if !slices.Contains(knownProblems, problem) {
			s.log.Error("TCP or UDP services are not served as desired", "err", problem)
		}
	}
}

func (s *Services) applyToKernel(ctx context.Context, old, next *serviceState, newPlacementOrNil *placement) error {
	if newPlacementOrNil != nil {
		next.placement = newPlacementOrNil
	} else if !s.canReusePlacement(old) {
		next.placement = s.placeAddresses()
	}
	next.validateServices(old)
	s.chooseDSRServices(next)
	// A setting of this host, such as a strict reverse path filter, may keep a new address from working. checkObstacles tells the speaker
	// about that before it takes the address, so that it leaves the address to other hosts.
	//
	// If the previous update has failed, the speaker may already be avoiding VIPs because of that error. A new check would undo that, so skip
	// the check in that case.
	if next.placement != old.placement && old.err == nil {
		var noUpdateError error
		s.checkObstacles(ctx, next, noUpdateError)
	}
	if err := s.install(ctx, next); err != nil {
		return err
	}
	s.DSR.MarkInstalled()
	return nil
}

func (s *Services) canReusePlacement(old *serviceState) bool {
	if old.err != nil || old.desired.Empty() {
		return false
	}
	return old.bgpPlan.Equal(s.BGPPlan()) && maps.Equal(old.desired.Addresses, s.desired.Addresses)
}

// ensureOpen opens the nftables rules and the network watcher on first use, because a host without services needs neither.
func (s *Services) ensureOpen() (err error) {
	if s.rules == nil {
		if s.rules, err = nat.Open(s.paths.KernelSettings); err != nil {
			return err
		}
		s.inheritDSRPorts()
		if s.Replicator != nil {
			s.rules.LimitEvents() // Let the kernel skip the connection events that the replicator would discard.
		}
		_ = s.rules.SetPorts(s.sourcePortRange[0], s.sourcePortRange[1]) // cannot fail, because it writes nothing before the first rules.Apply
	}
	if s.hostWatcher == nil && !s.desired.Empty() {
		onChange := func() {} // checkNetwork polls the watcher, so it needs no notification.
		if s.hostWatcher, err = hostnet.NewWatcher(s.placementInSpeaker.network.VIPs, onChange, s.log); err != nil {
			return err
		}
		close(s.watcherReady)
	}
	return nil
}

func (s *Services) refreshNetwork() bool {
	next := hostNetwork{edgeHosts: s.EdgeHosts()}
	var err error
	if next.links, next.tunnels, err = hostnet.Links(); err != nil {
		s.log.Debug("using the last list of interfaces", "err", err)
		return false
	}
	if s.hostWatcher != nil {
		next.Host = s.hostWatcher.Host()
		next.Routes = nil // Leave out the full list of routes, so that a change to an unrelated route does not count as a change of the network.
	}
	slices.SortFunc(next.edgeHosts, netip.Addr.Compare)
	old := s.localNetwork
	s.localNetwork = next
	return !reflect.DeepEqual(old, next)
}

func (s *Services) placeAddresses() *placement {
	s.refreshNetwork()
	if !s.Settings.UsesVIPs() { // This process was started without VIPs and cannot move addresses, so refuse all of them.
		placed := newPlacement(s.Settings, s.BGPPlan(), s.localNetwork, nil)
		for a := range s.desired.Addresses {
			placed.refused[a] = errors.New("the VIP process was started before an address pool was configured: systemctl restart headgate-vip")
		}
		return placed
	}
	// An address without an explicit interface goes to the interface whose subnet contains it. That subnet is briefly missing while
	// systemd-networkd reconfigures the interface, and the address must not move or be refused because of that. So if an address is already
	// placed, but is in none of the host's subnets, pin it to its current interface.
	addresses := maps.Clone(s.desired.Addresses) // the interface of each address; "" lets the subnet decide
	for _, g := range s.placementInSpeaker.groups {
		for _, a := range g.Addresses {
			iface, wanted := addresses[a.IP]
			if !wanted || iface != "" {
				continue
			}
			if inLocalSubnet := s.localNetwork.subnetIndexOf(a.IP) >= 0; !inLocalSubnet {
				addresses[a.IP] = a.Interface
			}
		}
	}
	return newPlacement(s.Settings, s.BGPPlan(), s.localNetwork, addresses)
}

func (ss *serviceState) validateServices(old *serviceState) {
	ss.services = make(map[forward.Key]*forward.Service, len(ss.desired.Services))
	ss.validationErrors = map[forward.Key]error{}
	for key, service := range ss.desired.Services {
		// A changed service has a new pointer. So has one that was only partly valid, because validateService then returns a trimmed copy.
		isUnchangedAndValid := old.validated[key] == service
		if ss.placement != old.placement || !isUnchangedAndValid {
			var err error
			if service, err = ss.validateService(service); err != nil {
				ss.validationErrors[key] = err
			}
		}
		// validateService has set service to nil if the whole service is invalid. In that case, keep its last valid version, so that its source
		// ranges still restrict the clients. But drop the service if this host cannot serve its address at all.
		addressIsUsable := ss.refused[key.Address.Addr()] == nil
		if service == nil && addressIsUsable {
			service = old.validated[key]
		}
		if service != nil {
			ss.services[key] = service
		}
	}
}

// On an address from a LoadBalancer pool, the rules block all ports that belong to no service, such as the host's own SSH port. So the
// rules must be in place before the address is added, and must stay until it is removed.
func (s *Services) install(ctx context.Context, state *serviceState) error {
	if state.placement != s.placementInSpeaker {
		// The addresses have changed. Until the speaker has switched, the rules must cover both the old and the new pool addresses. So first
		// write rules in which the list of pool addresses (Pooled) still includes the removed ones.
		isStillUsed := func(a netip.Addr) bool { return state.vipOf[a] != "" }
		removed := slices.DeleteFunc(slices.Clone(s.placementInSpeaker.network.Pooled), isStillUsed)
		oldAndNew := *state.network
		oldAndNew.Pooled = slices.Concat(oldAndNew.Pooled, removed)
		if err := s.rules.Apply(state.services, &oldAndNew); err != nil {
			return err
		}
		if err := s.SetGroups(ctx, s.placementInSpeaker.groups, state.groups, removed); err != nil {
			return err
		}
		s.placementInSpeaker = state.placement
	}
	if err := s.rules.Apply(state.services, state.network); err != nil {
		return err
	}
	s.OnInstalled(state.groups, state.services)
	return nil
}

func (s *Services) Run(ctx context.Context) error {
	g, ctx := errgroup.WithContext(ctx)
	g.Go(func() error { return s.Server.Run(ctx) })
	if s.controlPlane != nil {
		g.Go(func() error { return s.controlPlane.Run(ctx, s.applyControlPlane) })
	}
	select {
	case <-ctx.Done():
	case <-s.watcherReady:
		g.Go(func() error { return s.hostWatcher.Run(ctx) })
		g.Go(func() error { return s.maintainFlows(ctx) })
		g.Go(func() error { return s.surveyFlows(ctx) })
		g.Go(func() error { return s.watchTables(ctx) })
		g.Go(func() error { return s.DSR.Run(ctx) })
		s.watchNetwork(ctx)
	}
	return g.Wait()
}

func (s *Services) watchTables(ctx context.Context) error {
	// The pause limits how often the tables are checked, both when nat.Watch reports changes and in the polling loop below.
	checkAndPause := func() {
		s.checkTables(ctx)
		select {
		case <-ctx.Done():
		case <-time.After(tableCheckInterval):
		}
	}
	if err := nat.Watch(ctx, checkAndPause); err != nil {
		s.log.Warn("polling the nftables rules of the services, because their changes are not reported", "err", err)
	}
	for ctx.Err() == nil {
		checkAndPause()
	}
	return nil
}

func (s *Services) watchNetwork(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-tick.After(networkCheckInterval):
			s.checkNetwork(ctx)
		}
	}
}

func (s *Services) checkTables(ctx context.Context) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !s.rules.Intact() {
		s.flushes++
		s.reconcile(ctx)
		s.log.Warn("somebody removed the nftables rules of the services; they are back, without counters and session affinity: "+
			"let the firewall flush only its own tables", "table", nat.TableName)
	}
}

func (s *Services) checkNetwork(ctx context.Context) {
	s.mu.Lock()
	defer s.mu.Unlock()
	failedBefore := s.appliedState.Load().err != nil
	networkChanged := s.refreshNetwork()
	if networkChanged || failedBefore || s.rules.SettingsChanged() {
		s.reconcileWithPlacement(ctx, s.placeAddresses())
	}
	state := s.appliedState.Load()
	// An error that is passed to checkObstacles makes this host leave the services' VIPs to other hosts. Pass it only after the second failure
	// in a row, because a firewall that is reloading can cause a single failure.
	var lastingErr error
	if failedBefore {
		lastingErr = state.err
	}
	s.checkObstacles(ctx, state, lastingErr)
	s.readCounters()
}

func (s *Services) Close() {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.rules != nil {
		s.rules.Close()
		s.rules = nil
	}
}

func (ss *serviceState) problems() []string {
	const maxProblems = 10
	var list []string
	for _, err := range ss.refused {
		list = append(list, err.Error())
	}
	for key, err := range ss.validationErrors {
		if ss.refused[key.Address.Addr()] == nil {
			list = append(list, fmt.Sprintf("%s: %v", key, err))
		}
	}
	slices.Sort(list)
	list = slices.Compact(list)
	if len(list) > maxProblems {
		list = append(list[:maxProblems], "more services have faults: see 'headgate services'")
	}
	if ss.err != nil {
		list = slices.Insert(list, 0, "the kernel does not have the TCP and UDP services: "+ss.err.Error())
	}
	return list
}
