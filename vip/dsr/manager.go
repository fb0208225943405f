// Package dsr decides which service ports use direct server return (DSR). With DSR, the gateway host passes a client's packets
// unchanged to a Kubernetes node, which responds to the client directly.
//
// All hosts choose the node by hashing the flow. When the set of nodes changes, existing flows get "pins" that keep them on their
// nodes, and the hosts share these pins.
//
// Two kinds of probes test whether DSR works. Path probes ("checks") send packets through each node, and a node that fails them gets no
// new flows. ARP probes find out whether the nodes would answer ARP for the service's address, which rules out DSR for the whole port.
// A port without DSR is forwarded with NAT.
//
// The package runs in the VIP process, which manages the host's virtual IP addresses, and vip/nat writes the kernel's rules. See
// docs/design/load-balancers.md.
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
	"headgate/internal/realtime"
	"headgate/internal/tick"
	"headgate/internal/wakeup"
)

const (
	// MaxPorts limits the ports with DSR, because every ICMP error has to pass one rule for each port.
	MaxPorts = 2048
	// If a host does not offer a port, that is reported only after offerGracePeriod, because the host may be restarting, or may not have
	// read the Service yet.
	offerGracePeriod = 10 * time.Second
	// The kernel records the node of each flow in a flow table. A scan reads the table of a port, to create and renew pins. The ports with
	// pins are scanned every scanInterval. After a slow scan, the pause grows to scanPauseFactor times its duration, to limit the CPU load.
	scanInterval    = 10 * time.Second
	scanPauseFactor = 20
	// scansAfterChange is the number of scans after a port's nodes have changed. One is not enough, because a listing can miss entries
	// while the kernel adds others.
	scansAfterChange = 2
	// arpProbeInterval is the time between the ARP probes that test whether the nodes would take over a service's address.
	arpProbeInterval = 30 * time.Second
	// inheritedPinLifetime is the lifetime of the pins that a new process finds in the kernel.
	inheritedPinLifetime = 3 * time.Hour
)

// Config holds the dependencies of a Manager. The Manager holds no lock while it calls these functions.
type Config struct {
	Host string
	// Members returns the gossip metadata of the other hosts, by name.
	Members func() map[string]string
	// Call sends a request to another host's HandleRequest, and returns the response.
	Call  func(ctx context.Context, host string, request []byte) ([]byte, error)
	Flows func(forward.Key) ([]Flow, error)
	// Probe sends an ARP probe for an address, and returns the hardware address of the machine that responds.
	Probe      func(ctx context.Context, iface string, a netip.Addr) (net.HardwareAddr, bool, error)
	PathProber Prober
	// Changed is called when Adapt may return a different result, so that the caller updates the kernel.
	Changed func(context.Context)
	// MetadataChanged is called when the result of Metadata has changed.
	MetadataChanged func()
	Log             *slog.Logger
}

// NetworkAttachment describes how a service port is attached to this host's networks.
type NetworkAttachment struct {
	Interface string
	// Obstacle is the reason why this host cannot use DSR for the port, or "".
	Obstacle string
	// Networks lists the host's directly connected networks. The Manager does not modify the list.
	Networks []reach.Network
}

// port is the state of a service port for which DSR is requested, or which still has DSR connections. Requesting DSR only starts the tests
// of whether it is possible. shouldEnableDSR decides when it is turned on.
type port struct {
	NetworkAttachment
	requestedDSR *forward.Direct  // nil if DSR is no longer requested
	service      *forward.Service // the port's configuration as it was passed to Adapt
	dsrEnabled   bool
	nodeChoice   nodeChoice
	drain        drainState
	modeChange   modeChange
	// adapted is the version of the service that Adapt has last returned, and installed is the version in the kernel. Each is nil if that
	// version has no DSR rules.
	adapted, installed         *forward.Service
	adaptedPins, installedPins *Pins     // the pins that belong to those two versions
	pendingScans               int       // scans that must run even if the port has no pins
	scanNow                    bool      // the next scan must not wait for scanInterval
	blockedSince               time.Time // when this host noticed that another host does not offer the port; zero if all do
}

// Manager holds the DSR state of one host. Its methods are safe for concurrent use.
//
// The caller works in a cycle: it passes the requested services to Adapt, writes the result to the kernel, and calls MarkInstalled.
// Meanwhile Run watches the nodes, the flows and the other hosts.
type Manager struct {
	Config
	bootID string        // a random ID by which other hosts detect a restart
	wake   chan struct{} // capacity 1; wakes up Run

	mu                sync.Mutex // guards the fields below
	ports             map[forward.Key]*port
	pinStore          pinStore
	members           map[string]*member
	arpProbes         map[arpTarget]arpProbeState
	nodeChecks        checkSet
	kernelNeedsUpdate bool // Run must call Config.Changed, so that the caller runs Adapt again
}

// New returns a Manager.
func New(c Config) *Manager {
	return &Manager{
		Config: c, bootID: rand.Text(), wake: make(chan struct{}, 1),
		ports: map[forward.Key]*port{}, pinStore: newPinStore(), members: map[string]*member{}, arpProbes: map[arpTarget]arpProbeState{},
		nodeChecks: checkSet{all: map[checkKey]*check{}},
	}
}

// Wake makes Run check the other hosts now. It does not block.
func (manager *Manager) Wake() { wakeup.Send(manager.wake) }

// Inherit takes over the ports and pins that an earlier process has left in the kernel. Call it before the first Adapt.
func (manager *Manager) Inherit(ports map[forward.Key]*Pins) {
	manager.mu.Lock()
	defer manager.mu.Unlock()
	until := time.Now().Add(inheritedPinLifetime)
	for key, pins := range ports {
		manager.ports[key] = &port{dsrEnabled: true, pendingScans: scansAfterChange}
		for hash, node := range pins.Nodes {
			manager.pinStore.put(key, hash, pin{node: node, until: until})
		}
	}
}

// Adapt replaces the requested services in the map with the versions to install in the kernel, and returns their pins.
func (manager *Manager) Adapt(
	services map[forward.Key]*forward.Service, attachmentOf func(*forward.Service) NetworkAttachment,
) map[forward.Key]*Pins {
	manager.mu.Lock()
	defer manager.mu.Unlock()
	maps.DeleteFunc(manager.ports, func(key forward.Key, _ *port) bool { return services[key] == nil })
	for key, service := range services {
		requestsDSR := service.Direct != nil
		// After DSR was turned off, a port "drains" until its old DSR connections have ended. For that time, the daemon sets Masquerade, which
		// makes NAT use this host's own address as the source. So Masquerade tells this package that the port is draining.
		isDraining := service.Masquerade
		hasPins := len(manager.pinStore.pinsByPort[key]) > 0
		needsTracking := requestsDSR || isDraining || hasPins
		if needsTracking && manager.ports[key] == nil {
			manager.ports[key] = &port{}
		}
	}
	manager.nodeChecks.needsPlanning = true // The ports or their nodes may have changed, so Run must rebuild its list of path probes.
	probes := manager.collectProbeResults()
	pins := map[forward.Key]*Pins{}
	for i, key := range slices.SortedFunc(maps.Keys(manager.ports), forward.Key.Compare) {
		p := manager.ports[key]
		p.modeChange.observe(services[key], time.Now())
		p.service = services[key]
		adapted := *p.service
		p.requestedDSR = adapted.Direct
		p.NetworkAttachment = NetworkAttachment{}
		if p.requestedDSR != nil {
			p.NetworkAttachment = attachmentOf(&adapted)
			if i >= MaxPorts {
				p.Obstacle = fmt.Sprintf("the limit is %d ports with direct server return: turn it off for some Services", MaxPorts)
			}
		}
		manager.switchDSR(key, p)
		manager.adaptService(key, p, &adapted, probes)
		p.adaptedPins = manager.pinStore.snapshotOf(key)
		services[key] = &adapted
		pins[key] = p.adaptedPins
	}
	return pins
}

// The caller must hold the lock.
func (manager *Manager) switchDSR(key forward.Key, p *port) {
	enable := manager.shouldEnableDSR(key, p)
	if p.dsrEnabled && !enable {
		p.pendingScans = scansAfterChange
		p.drain = drainState{turnedOffAt: time.Now()}
	}
	if enable && !p.dsrEnabled {
		p.modeChange.noteStart(time.Now())
	}
	p.dsrEnabled = enable
	// If a draining port has no turnedOffAt, DSR was turned off before this process started. Other hosts may still have DSR connections, so
	// count the draining from now.
	if isDraining := p.service.Masquerade; isDraining && p.drain.turnedOffAt.IsZero() {
		p.drain.turnedOffAt = time.Now()
	}
}

// The caller must hold the lock.
func (manager *Manager) adaptService(key forward.Key, p *port, s *forward.Service, probes probeResults) {
	var nodes []forward.Peer
	if p.dsrEnabled {
		nodes = p.nodeChoice.choose(key.Address.Addr(), p.requestedDSR.Nodes, probes, time.Now())
	} else {
		p.nodeChoice = nodeChoice{}
	}
	if probes.haveAllAnswered(nodes, key.Address.Addr()) || p.modeChange.isOverdue(time.Now()) {
		p.modeChange.until = time.Time{}
	}
	if p.modeChange.isUnderWay() {
		nodes, s.Masquerade = nil, true
	}
	// If no node is usable, new connections fall back to NAT. NAT normally uses the service address as the source of the packets, but the
	// nodes may drop those, because they regard that address as their own. Masquerade makes NAT use this host's own address instead.
	s.Masquerade = s.Masquerade || p.nodeChoice.fallsBackToNAT

	if len(nodes) > 0 {
		s.Direct = &forward.Direct{On: true, Nodes: nodes, Lingering: p.requestedDSR.Lingering}
		p.adapted = s
		return
	}
	// No node gets new connections, because DSR is off or no node is usable. The port still needs DSR rules if it may have old connections.
	// While scans are pending, such connections may not have been found and pinned yet.
	mayHaveConnections := p.dsrEnabled || p.pendingScans > 0 || len(manager.pinStore.pinsByPort[key]) > 0
	if key.Transport == model.TCP && mayHaveConnections { // A UDP flow can move to another node, but a TCP connection would break.
		s.Direct = &forward.Direct{} // DSR rules without nodes serve only the existing connections.
		p.adapted = s
		return
	}
	s.Direct = nil
	p.adapted = nil
	p.drain.hasConnections = false
	if p.requestedDSR == nil && !s.Masquerade {
		delete(manager.ports, key)
	}
}

// The caller must hold the lock.
func (manager *Manager) shouldEnableDSR(key forward.Key, p *port) bool {
	// The daemon sets On once the Service's status has the ipMode VIP, which tells the nodes to accept the service address.
	if p.requestedDSR == nil || !p.requestedDSR.On {
		return false
	}
	if p.service.Local || manager.localVerdict(p).Obstacle != "" {
		return false
	}
	// The other hosts matter only for turning DSR on. Once it is on, it stays on even if another host stops offering the port.
	if p.dsrEnabled {
		return true
	}
	anotherHostLacksDSR := manager.blockerOf(key).knownNotToOffer // A host that has merely not responded does not count.
	return !anotherHostLacksDSR
}

// MarkInstalled records that the result of the last Adapt is now in the kernel.
func (manager *Manager) MarkInstalled() {
	manager.mu.Lock()
	defer manager.mu.Unlock()
	for _, p := range manager.ports {
		// Scan at once if flows now hash to other nodes, to pin the existing flows.
		if p.changesFlowHashing() {
			p.pendingScans = scansAfterChange
			p.scanNow = true
		}
		p.installed = p.adapted
		p.installedPins = p.adaptedPins
	}
	manager.Wake()
}

func (p *port) changesFlowHashing() bool {
	if p.adapted == nil {
		return false
	}
	if p.installed == nil {
		return true
	}
	nodesChange := !p.installed.Direct.Equal(p.adapted.Direct)
	affinityChanges := p.installed.AffinityTimeout != p.adapted.AffinityTimeout // With affinity, the client IP is hashed instead of the flow.
	return nodesChange || affinityChanges
}

func (manager *Manager) Run(ctx context.Context) error {
	var syncing sync.WaitGroup
	defer syncing.Wait()
	var checking sync.WaitGroup
	defer checking.Wait()
	var nextScan time.Time
	lastChecksum := ""
	for {
		metadataByHost := manager.Members()
		manager.mu.Lock()
		hostsToSync := manager.updateMembers(metadataByHost, time.Now())
		manager.mu.Unlock()
		for _, name := range hostsToSync {
			syncing.Go(func() { manager.syncWith(ctx, name) })
		}
		if began := time.Now(); began.After(nextScan) {
			manager.scanFlows(manager.preparePeriodicScan())
			nextScan = time.Now().Add(max(scanInterval, scanPauseFactor*time.Since(began)))
		}
		manager.scanFlows(manager.takeUrgentScans())
		manager.runARPProbes(ctx)
		for _, job := range manager.dueChecks(time.Now()) {
			checking.Go(func() { manager.runCheck(ctx, job) })
		}
		manager.mu.Lock()
		checksum := manager.stateChecksum()
		manager.kernelNeedsUpdate = manager.kernelNeedsUpdate || manager.anyModeChangeIsOverdue(time.Now())
		// kernelNeedsUpdate is also set whenever a host joins or leaves the group. Ignore the flag if this host does not use DSR.
		hasState := len(manager.ports)+len(manager.pinStore.pinsByPort) > 0
		hadStateInLastRound := lastChecksum != ""
		mustReportChange := manager.kernelNeedsUpdate && (hasState || hadStateInLastRound)
		manager.kernelNeedsUpdate = false
		manager.mu.Unlock()
		if checksum != lastChecksum {
			lastChecksum = checksum
			manager.MetadataChanged()
		}
		if mustReportChange {
			manager.Changed(ctx)
		}
		select {
		case <-ctx.Done():
			return nil
		case <-manager.wake:
		case <-tick.After(time.Second):
		}
	}
}

func (manager *Manager) takeUrgentScans() (list []*forward.Service) {
	manager.mu.Lock()
	defer manager.mu.Unlock()
	for _, p := range manager.ports {
		if p.scanNow && p.installed != nil {
			p.scanNow = false
			list = append(list, p.installed)
		}
	}
	return list
}

func (manager *Manager) preparePeriodicScan() (list []*forward.Service) {
	manager.mu.Lock()
	defer manager.mu.Unlock()
	for key, p := range manager.ports {
		needsScan := p.pendingScans > 0 || len(manager.pinStore.pinsByPort[key]) > 0
		if needsScan && p.installed != nil {
			list = append(list, p.installed)
		}
		// While a port has fallen back to NAT, rerun Adapt regularly, because a node may have passed its probes in the meantime.
		manager.kernelNeedsUpdate = manager.kernelNeedsUpdate || p.nodeChoice.fallsBackToNAT
	}
	someExpired := manager.pinStore.expire(time.Now())
	manager.kernelNeedsUpdate = manager.kernelNeedsUpdate || someExpired
	return list
}

func (manager *Manager) scanFlows(services []*forward.Service) {
	const flowsPerBatch = 4096
	for _, s := range services {
		flows, err := manager.Flows(s.Key)
		if err != nil {
			manager.Log.Warn("cannot read the connections of a port with direct server return; a failover may cut some",
				"port", s.String(), "err", err)
			continue
		}
		for chunk := range slices.Chunk(flows, flowsPerBatch) {
			realtime.Yield()
			manager.mu.Lock()
			pinsChanged := manager.pinStore.pinFlows(s, chunk, time.Now())
			manager.kernelNeedsUpdate = manager.kernelNeedsUpdate || pinsChanged
			manager.mu.Unlock()
		}
		manager.finishScan(s, flows)
	}
}

func (manager *Manager) finishScan(s *forward.Service, flows []Flow) {
	hasOpenConnections := s.Transport == model.TCP && slices.ContainsFunc(flows, Flow.Established)
	manager.mu.Lock()
	defer manager.mu.Unlock()
	p := manager.ports[s.Key]
	if p == nil {
		return // The port was removed during the scan.
	}
	p.drain.hasConnections = hasOpenConnections
	// If scanNow is set, the nodes have changed again during the scan, so it does not count.
	if p.pendingScans == 0 || p.scanNow {
		return
	}
	p.pendingScans--
	// After the last scan of a port whose DSR is off, Adapt may be able to remove its rules.
	if p.pendingScans == 0 && !p.dsrEnabled {
		manager.kernelNeedsUpdate = true
	}
}

func (manager *Manager) PinCount() (n int) {
	manager.mu.Lock()
	defer manager.mu.Unlock()
	for _, pins := range manager.pinStore.pinsByPort {
		n += len(pins)
	}
	return n
}
