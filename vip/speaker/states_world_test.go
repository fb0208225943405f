package speaker

// This file simulates edge hosts that read a changing Kubernetes cluster and share a virtual IP (VIP). It tracks which version of the
// cluster each host serves, so that tests can check that the VIP goes to the best host. It runs the real served.Tracker, which
// compares the hosts' versions, and the real VIP state machine. To cover minutes quickly, it has a perfect network and steps of one
// second. world_test.go simulates the network and the kernel instead.

import (
	"fmt"
	"log/slog"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"headgate/vip/election"
	"headgate/vip/grade"
	"headgate/vip/served"
)

// Each host runs two state machines with the same inputs, which take part in separate elections. These are their indexes.
const (
	byGrade = iota // moves the VIP to healthier hosts
	twin           // has those moves turned off (vip.moveByGrade), as a baseline
)

// site is a cluster and its edge hosts.
type site struct {
	t        *testing.T
	seed     uint64
	rand     *rand.Rand
	now      time.Time
	vip      VIP
	edges    []*edge
	versions []clusterVersion
	moves    int // how often a host of mainGroup has taken or left the VIP
	trace    []string
}

type clusterVersion struct {
	sums *served.Sums // checksums of the cluster's objects
	at   time.Time
}

// edgeFaults are the faults that a host has at the moment.
type edgeFaults struct {
	noSource     bool          // the API server is unreachable
	slowReadyz   bool          // the API server's readiness check times out, but watches work
	noStandby    bool          // a second cluster is unreachable
	stalledWatch bool          // watches deliver no events
	stalledLists bool          // list requests do not finish
	lateBy       time.Duration // the delay of each watch event
	failingPush  bool          // the proxy cannot be updated
	slowBuild    bool          // the daemon is busy computing the proxy's configuration
	noFiles      bool          // installed files are missing
	fullDisk     bool
	lostNodes    bool // most nodes of the cluster are unreachable
	otherCluster bool // the host reads the wrong cluster
	oldShares    bool // the host splits traffic between clusters with outdated weights
	empty        bool // the host has no routes
}

// edgeHost is a simulated host. Its daemon reads the cluster and configures its proxy.
type edge struct {
	edgeFaults
	s        *site
	name     string
	priority uint8
	old      bool // release 0.4 does not report which version it serves
	off      bool
	stopped  time.Time // zero while the daemon runs

	version   int         // the index in site.versions of the version that the proxy serves
	appliedAt []time.Time // by version
	wrong     bool        // its proxy serves another cluster, outdated shares or no routes
	state     *served.State
	listed    time.Time // the start of the last completed listing of the cluster
	listing   time.Time // the start of a listing that has not finished
	listings  int       // how often the tracker has asked for a new listing
	tracker   *served.Tracker
	sent      served.Report
	fitness   Fitness
	machines  [2]*machine
	published [2]*message
}

func newSite(t *testing.T, seed uint64, hosts int, v VIP) *site {
	s := &site{t: t, seed: seed, rand: rand.New(rand.NewPCG(seed, 7)), now: time.Unix(1000, 0), vip: v}
	s.versions = []clusterVersion{{&served.Sums{1}, s.now}}
	for i := range hosts {
		s.edges = append(s.edges, &edge{s: s, name: string(rune('a' + i)), priority: uint8(150 - i), off: true})
	}
	return s
}

func (s *site) start() *site {
	for _, e := range s.edges {
		e.boot()
	}
	s.run(4)
	s.moves = 0
	return s
}

func (s *site) note(words ...any) { s.trace = append(s.trace, fmt.Sprintln(s.now.Unix(), words)) }

func (s *site) fail(format string, args ...any) {
	s.t.Helper()
	for _, e := range s.edges {
		s.note(e.name, "0.4:", e.old, "version", e.version, e.fitness.Assessment.Bits(), e.fitness.Serves)
	}
	s.t.Fatalf("HEADGATE_TEST_SEED=%d, mode %q: %s\n%s", s.seed, s.vip.Mode, fmt.Sprintf(format, args...), strings.Join(s.trace, ""))
}

// change changes one of a few objects in the cluster.
func (s *site) change() {
	sums := *s.versions[len(s.versions)-1].sums
	sums[s.rand.IntN(3)] = s.rand.Uint32()
	s.versions = append(s.versions, clusterVersion{&sums, s.now})
}

func (s *site) serving(group int) (edges []*edge) {
	for _, e := range s.edges {
		if !e.off && e.machines[group].vipStates[0].state == Active {
			edges = append(edges, e)
		}
	}
	return edges
}

func (s *site) run(seconds int) {
	for range seconds {
		s.step(time.Second)
	}
}

func (s *site) step(d time.Duration) {
	s.now = s.now.Add(d)
	for _, e := range s.edges {
		if e.hasDaemon() {
			e.readCluster()
		}
	}
	for _, e := range s.edges {
		e.exchange()
	}
	for _, e := range s.edges {
		e.assess()
	}
	s.elect(byGrade)
	s.elect(twin)
}

// elect runs the state machines of one group until they have settled, for at most four rounds within the current second.
func (s *site) elect(group int) {
	for news := true; news; { // first, every host publishes its health, so that no host decides on outdated information
		news = false
		for _, e := range s.edges {
			if !e.off && e.takeFitness(group) {
				e.publish(group, s.now)
				news = true
			}
		}
	}
	for round, busy := 0, true; busy && round < 4; round++ {
		now := s.now.Add(time.Duration(round) * joinDelay)
		busy = false
		for _, e := range s.edges {
			if !e.off && e.decide(group, now) {
				e.publish(group, now)
				busy = true
			}
		}
	}
}

// updateHealth passes the host's health to its state machine, and reports whether the machine has something new to publish.
func (e *edge) takeFitness(group int) bool {
	m, last := e.machines[group], e.published[group]
	newGrade := !m.grade.Equal(e.fitness.Assessment)
	if newGrade {
		m.setGrade(e.s.now, e.fitness.Assessment)
	}
	m.serves = e.fitness.Serves
	u := m.vipStates[0]
	if lowered := m.lowersPriority(u, e.s.now); lowered != u.lowered {
		u.lowered = lowered
		return true
	}
	return newGrade || last == nil || last.Serves != m.serves || last.HoldsBack != m.holdsBack(e.s.now) || last.Draining != m.draining
}

// decide runs one decision of the state machine, and reports whether a move is in progress. ARP probes finish at once, with no response.
func (e *edge) decide(group int, now time.Time) bool {
	m := e.machines[group]
	u := m.vipStates[0]
	claim, offered := m.claim(u), u.offer.to
	m.decide(u, now)
	if u.probe.token != 0 {
		m.probed(now, probeResult{token: u.probe.token, vip: u.id})
	}
	return claim != m.claim(u) || offered != u.offer.to || !u.bgp.leaving.IsZero() || !u.freeSince.IsZero()
}

// publish delivers the host's message to all other running hosts.
func (e *edge) publish(group int, now time.Time) {
	e.published[group] = e.machines[group].message(now)
	for _, other := range e.s.edges {
		if other == e || other.off {
			continue
		}
		m, host := other.machines[group], election.Host(e.name)
		if m.members[host] == nil {
			m.members[host] = newMember(host, now)
		}
		understood := *e.published[group]
		if other.old {
			understood.Serves = served.Summary{}
		}
		before, _ := m.members[host].hear(now, &understood, nil)
		m.learn(now, m.members[host], before)
	}
}

func (e *edge) hasDaemon() bool { return !e.off && e.stopped.IsZero() }

func (e *edge) boot() {
	e.off = false
	v := e.s.vip
	v.Priority = e.priority
	for group := range e.machines {
		m := newMachine(Config{
			Host: election.Host(e.name), VIPs: []VIP{v}, Members: len(e.s.edges) - 1, IgnoreGrade: group == twin,
			Timing: Timing{}.withDefaults(), Log: slog.New(slog.DiscardHandler),
		}, e.s.rand.Uint64())
		m.probe = func(probe) {}
		m.health.Ready = true
		m.links[v.Addresses[0].Interface] = Link{Up: true}
		m.vipStates[0].state = Backup
		m.vipStates[0].bgp.path.Connected = true
		e.machines[group] = m
	}
	e.machines[byGrade].Observe = e.checkMove
	e.startDaemon()
}

func (e *edge) powerOff() {
	e.off = true
	for _, other := range e.s.edges {
		for _, m := range other.machines {
			m.memberEvent(e.s.now, MemberEvent{Host: election.Host(e.name), Kind: MemberSilent})
		}
	}
	e.s.updateMembers()
}

func (e *edge) startDaemon() {
	var memory served.Memory
	if e.tracker != nil {
		memory = e.tracker.Memory()
	}
	e.tracker = served.NewTracker(e.s.now, memory)
	e.stopped = time.Time{}
	e.state = nil
	e.listing = e.s.now.Add(time.Millisecond)
	e.s.updateMembers()
}

// updateMembers tells each tracker which hosts are running, and makes all hosts send their reports and messages again.
func (s *site) updateMembers() {
	for _, e := range s.edges {
		var alive []string
		for _, other := range s.edges {
			if other != e && !other.off {
				alive = append(alive, other.name)
			}
		}
		if !e.off {
			e.tracker.SetMembers(alive, len(s.edges)-1)
			e.sent = served.Report{AsOf: -1}
			e.published = [2]*message{}
		}
	}
}

// readCluster simulates one second of the daemon's lists and watches, and passes the result to the tracker.
func (e *edge) readCluster() {
	s := e.s
	switch {
	case e.noSource:
		e.listing = s.now // the daemon lists again when the API server is back
	case e.failingPush || e.slowBuild:
	case !e.listing.IsZero() && !e.stalledLists:
		e.listed = e.listing
		e.listing = time.Time{}
		e.apply(len(s.versions) - 1)
	case e.state != nil && !e.stalledWatch:
		for e.version+1 < len(s.versions) && s.now.Sub(s.versions[e.version+1].at) > e.lateBy {
			e.apply(e.version + 1)
		}
	}
	e.tracker.Observe(s.now, served.Observation{State: e.state, Busy: e.slowBuild, Sources: []served.Source{
		{Bit: served.HomeBit, Failing: e.noSource || e.slowReadyz, Listed: e.listed},
		{Bit: 2, Failing: e.noStandby, Listed: e.listed},
	}})
	if e.tracker.StartListing(s.now) {
		e.listing = s.now
		e.listings++
	}
}

func (e *edge) apply(version int) {
	e.version = version
	for len(e.appliedAt) <= version {
		e.appliedAt = append(e.appliedAt, e.s.now)
	}
	e.state = &served.State{Scope: 1, Cluster: "blue", Sums: e.s.versions[version].sums, Routes: 20, Shares: "new", Shift: 2}
	e.wrong = e.otherCluster || e.oldShares || e.empty
	switch {
	case e.otherCluster:
		e.state = &served.State{Scope: 2, Cluster: "cluster of " + e.name, Sums: &served.Sums{2}, Routes: 20}
	case e.empty:
		e.state = &served.State{Scope: 3, Sums: &served.Sums{}, Shares: "new", Shift: 2}
	case e.oldShares:
		e.state.Shares = "old"
		e.state.Shift = 1
	}
}

// exchangeReports swaps tracker reports with the other daemons, if this host's report has changed.
func (e *edge) exchange() {
	if !e.hasDaemon() || e.old || e.sent == e.tracker.Report() {
		return
	}
	now := e.s.now
	e.sent = e.tracker.Report()
	for _, other := range e.s.edges {
		if other != e && other.hasDaemon() && !other.old {
			other.tracker.Hear(now, e.name, e.tracker.Clock(now), e.tracker.Report())
			e.tracker.Hear(now, other.name, other.tracker.Clock(now), other.tracker.Report())
		}
	}
	e.tracker.SkipCheck()
}

// assessHealth derives the host's health grade from its faults, as the real daemon and VIP process would.
func (e *edge) assess() {
	now := e.s.now
	if !e.hasDaemon() {
		if now.Sub(e.stopped) >= 8*time.Second {
			e.fitness.Assessment = e.fitness.Assessment.With(grade.DaemonLost, "")
			e.fitness.Serves.Flags &^= served.Changing
		}
		return
	}
	a := grade.Healthy()
	add := func(fact grade.Fact, applies bool) {
		if applies {
			a = a.With(fact, "")
		}
	}
	add(grade.Starting, e.state == nil)
	add(grade.Source, e.noSource || e.slowReadyz || e.noStandby)
	add(grade.Behind, e.failingPush && e.version < len(e.s.versions)-1 || e.tracker.Finding(now).Fault != "")
	add(grade.Files, e.noFiles)
	add(grade.Disk, e.fullDisk)
	add(grade.Network, e.lostNodes && e.state != nil)
	e.fitness = Fitness{Assessment: a}
	if !e.old {
		e.fitness.Serves = e.tracker.Summary(now)
	}
}

func (e *edge) serves() bool { return slices.Contains(e.s.serving(byGrade), e) }
