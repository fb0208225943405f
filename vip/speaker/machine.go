package speaker

import (
	"cmp"
	"net"
	"net/netip"
	"slices"
	"time"

	"headgate/vip/election"
	"headgate/vip/grade"
	"headgate/vip/served"
)

// machine is the state machine that decides which virtual IPs (VIPs) this host owns. Event handlers record changes, and step then decides
// and acts. Its methods get the current time as an argument, which must never go backwards.
type machine struct {
	Config
	bootID         uint64
	vipStates      []*vipState
	members        map[election.Host]*member
	links          map[string]Link // the network interfaces of the VIPs, by name
	launchProbe    func(probe)     // starts an ARP or NDP probe, whose result goes to handleProbeResult
	lastProbeToken uint64          // the token of the last probe; a token matches a probe to its result

	started              time.Time
	startupWaitEnd       time.Time // when the start-up wait for the members' messages ends
	startupWaitOver      bool
	proxyHealthKnown     bool // the proxy's health has been reported at least once
	proxyHealth          Health
	drainedByAdmin       bool
	grade                grade.Assessment // the host's grade and its reasons, apart from the proxy
	loadedConfig         served.Summary
	recovery             recovery
	preparing            bool      // the proxy is still getting ready, for example by opening a port
	stoppingSince        time.Time // when the shutdown began; zero before that
	stopped              bool
	moveRequests         []pendingRequest // the administrator's move requests that are being published
	lastMoveRequestID    uint32
	sequence             uint64 // the number of the last published message
	lastPublishedMessage []byte // the last published message without its number, to detect changes
	recentTransitions    []Transition

	// The fields below track the VIPs' addresses in the kernel.
	nothingApplied          bool               // this process has not set any addresses yet, so those of the previous process may remain
	desiredAddressesCache   []Address          // the result of desiredAddresses; nil if it is outdated
	addressesMayHaveChanged bool               // another program may have changed the addresses
	linksStale              bool               // readLinks must read the interfaces and the BGP sessions again
	publishedMACs           []net.HardwareAddr // changes only with the links, but every step needs it

	// The last call of Kernel.Apply, whether or not it succeeded.
	triedAddresses []Address // nil before the first call
	triedLifetime  time.Duration
	applyFailed    bool
	retryAt        time.Time // the earliest time to repeat the call with the same addresses

	// The last successful call of Kernel.Apply.
	appliedLifetime time.Duration
	appliedAt       time.Time

	lastStep        time.Time
	stallGraceUntil time.Time // after a stall, no unowned VIP is taken before this time, because events may still be queued
	stalls          uint64

	announcedByBGP        []netip.Addr // the addresses last announced by BGP; nil before the first announcement
	announcedByBGPIsStale bool
}

func newMachine(c Config, bootID uint64) *machine {
	m := &machine{
		Config: c, bootID: bootID, members: map[election.Host]*member{}, links: map[string]Link{},
		drainedByAdmin: c.Draining, nothingApplied: true,
	}
	m.grade = c.Grade
	if m.grade.Grade == "" {
		m.grade.Grade = grade.Current
	}
	for _, v := range c.VIPs {
		vip := newVIPState(v)
		vip.drainUntil = c.DrainDeadlines[v.Name]
		vip.impeded = slices.Contains(c.ImpededVIPs, v.Name)
		m.vipStates = append(m.vipStates, vip)
	}
	slices.SortFunc(m.vipStates, func(a, b *vipState) int { return cmp.Compare(a.Name, b.Name) })
	return m
}

func missingFrom(held []Address) func(Address) bool {
	type key struct {
		ip    netip.Addr
		iface string
	}
	present := make(map[key]bool, len(held))
	for _, h := range held {
		present[key{h.IP, h.Interface}] = true
	}
	return func(a Address) bool { return !present[key{a.IP, a.Interface}] }
}

func (m *machine) isStopping() bool { return !m.stoppingSince.IsZero() }

// wasJustStalled reports whether this process has only just resumed after a stall. Heartbeats may then still be queued, so that
// healthy members seem to have failed.
func (m *machine) wasJustStalled(now time.Time) bool { return now.Before(m.stallGraceUntil) }

func (m *machine) setHealth(h Health) {
	m.proxyHealthKnown = true
	m.proxyHealth = h
}

func (m *machine) kernelChanged() {
	m.addressesMayHaveChanged = true
	m.linksStale = true
}

// step returns the time by which it must be called again.
func (m *machine) step(now time.Time) time.Time {
	m.handleStall(now)
	if m.linksStale {
		m.linksStale = false
		m.readLinks()
	}
	for _, vip := range m.vipStates {
		vip.priorityLowered = m.lowersPriority(vip)
	}
	m.endStartupWaitIfDue(now)
	for _, vip := range m.vipStates {
		// After a VIP has moved, its previous owners still have open connections, whose packets arrive at the new owner. The "ring" is the
		// order in which the hosts pass such a packet on. Update the ring before deciding, so that it works as soon as this host takes the VIP.
		m.updateRing(vip, now)
		m.decide(vip, now)
		m.probeNewAddresses(vip, now)
	}
	m.reportBGPServingHosts(now)
	m.announceByBGP(now)
	m.reconcileKernelAddresses(now)
	for _, vip := range m.vipStates {
		m.announceIfDue(vip, now) // only now, because the kernel must have the addresses
	}
	for _, vip := range m.vipStates {
		m.extendDrain(vip, now)
	}
	m.finishStop(now)
	m.publish(now)
	m.lastStep = now
	return m.nextWakeup(now)
}

func (m *machine) readLinks() {
	m.announcedByBGPIsStale = true
	for _, vip := range m.vipStates {
		if vip.Mode.BGP() {
			m.readBGPPaths(vip)
		} else if m.Routers != nil {
			m.readPathsOfARPVIP(vip)
		}
		m.updateImpeded(vip)
		for _, name := range vip.interfaces {
			m.links[name] = Link{} // only registers the name for the loop below
		}
	}
	for name := range m.links {
		link, err := m.Kernel.Link(name)
		if err != nil {
			m.Log.Debug("interface is as good as down", "iface", name, "err", err)
			link = Link{}
		}
		m.links[name] = link
	}
	m.publishedMACs = m.macAddressesToPublish()
}
