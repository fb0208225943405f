package speaker

import (
	"cmp"
	"net/netip"
	"slices"
	"time"

	"headgate/vip/election"
	"headgate/vip/grade"
	"headgate/vip/served"
)

// machine is the speaker's state machine. Events update what it knows, and step decides and acts. It reads no clock: every method is given the
// time, which never goes back.
type machine struct {
	Config
	boot      uint64
	vipStates []*vipState
	members   map[election.Host]*member
	links     map[string]Link
	probe     func(probe) // starts a probe, whose result is passed to probed
	token     uint64      // of the last probe

	started   time.Time
	settleAt  time.Time // the end of the start-up wait
	settled   bool
	known     bool // the proxy's health was reported
	health    Health
	draining  bool
	grade     grade.Assessment // without the state of the proxy, which is in health
	serves    served.Summary
	recovery  recovery
	preparing bool      // see Fitness
	stopping  time.Time // zero unless it is stopping
	stopped   bool
	requests  []outgoing
	nonce     uint32
	sequence  uint64
	published []byte // without the sequence
	recent    []Transition

	fresh     bool          // nothing was applied yet, so the kernel has the previous run's addresses
	lifetime  time.Duration // of the last successful Apply
	appliedAt time.Time
	tried     []Address // the addresses of the last Apply; nil before the first
	failed    bool
	wanted    []Address // the cache of desired; nil if it is outdated
	dirty     bool      // another program may have changed the addresses
	retryAt   time.Time
	// triedLifetime belongs to tried.
	triedLifetime time.Duration
	linksStale    bool // the links must be read again
	stepped       time.Time
	graceUntil    time.Time // nothing is claimed before this, because events may still be queued
	stalls        uint64

	advertised  []netip.Addr // as last passed to Routers; nil before the first time
	readvertise bool         // it may be outdated
}

func newMachine(c Config, boot uint64) *machine {
	m := &machine{Config: c, boot: boot, members: map[election.Host]*member{}, links: map[string]Link{}, draining: c.Draining, fresh: true}
	m.grade = c.Grade
	m.grade.Grade = cmp.Or(c.Grade.Grade, grade.Current)
	for _, v := range c.VIPs {
		u := newVIPState(v)
		u.drainUntil = c.Kept[v.Name]
		u.impeded = slices.Contains(c.Impeded, v.Name)
		m.vipStates = append(m.vipStates, u)
	}
	slices.SortFunc(m.vipStates, func(a, b *vipState) int { return cmp.Compare(a.Name, b.Name) })
	return m
}

// lackedBy returns a function that reports whether an address is missing from held.
func lackedBy(held []Address) func(Address) bool {
	type place struct {
		ip    netip.Addr
		iface string
	}
	there := make(map[place]bool, len(held))
	for _, h := range held {
		there[place{h.IP, h.Interface}] = true
	}
	return func(a Address) bool { return !there[place{a.IP, a.Interface}] }
}

func (m *machine) setHealth(h Health) {
	m.known = true
	m.health = h
}

func (m *machine) kernelChanged() { m.dirty, m.linksStale = true, true }

// step decides and acts, and returns the latest time for the next step.
func (m *machine) step(now time.Time) time.Time {
	m.stall(now)
	if m.linksStale {
		m.linksStale = false
		m.readLinks()
	}
	for _, u := range m.vipStates {
		u.lowered = m.lowersPriority(u, now)
	}
	m.settle(now)
	for _, u := range m.vipStates {
		m.updateRing(u, now) // before the VIP is taken, so that the first packets are already forwarded
		m.decide(u, now)
		m.probePending(u, now)
	}
	m.updateServers(now)
	m.advertise(now)
	m.reconcile(now)
	for _, u := range m.vipStates {
		if u.onLink() && u.announceDue(now) {
			m.announce(u)
		}
	}
	m.finish(now)
	m.publish(now)
	m.stepped = now
	return m.next(now)
}

func (m *machine) readLinks() {
	m.readvertise = true
	for _, u := range m.vipStates {
		if u.Mode.BGP() {
			m.readPaths(u)
		} else if m.Routers != nil {
			m.readPathsOfARP(u)
		}
		m.updateImpeded(u)
		for _, name := range u.interfaces {
			m.links[name] = Link{}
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
}
