package speaker

// This file simulates edge hosts that read a changing Kubernetes cluster and share a virtual IP (VIP). It tracks which version of the
// cluster each host serves, so that tests can check that the VIP goes to the best host.
//
// Each host runs two parts of the real code. A served.Tracker compares the host's version with those of the other hosts, and the VIP state
// machine elects the owner. To cover minutes quickly, the simulation has a perfect network and steps of one second.
//
// The hosts exchange two kinds of data. A "report" goes from tracker to tracker, and describes the served version. A "message" goes from
// state machine to state machine. It has the host's health grade, and its claim, which says whether the host owns the VIP or is about to.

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

// The simulation holds two separate elections for the VIP, so that a test can compare their results. Each host has one state machine
// for each election, and gives both the same inputs. These constants are the indexes in edgeHost.machines.
const (
	mainElection    = iota // moves the VIP to healthier hosts
	controlElection        // ignores the grades, as with `vip.moveByGrade: false`; it is the baseline, as in an experiment
)

// site is a cluster and its edge hosts.
type site struct {
	t        *testing.T
	seed     uint64
	rand     *rand.Rand
	now      time.Time
	vip      VIP
	edges    []*edgeHost
	versions []clusterVersion
	moves    int // how often a host has taken or left the VIP in mainElection
	trace    []string
}

type clusterVersion struct {
	sums *served.Sums // checksums of the cluster's objects
	at   time.Time
	uid  string // of the Service default/kubernetes
}

// edgeFaults are the faults that a host has at the moment.
type edgeFaults struct {
	noAPIServer  bool          // the API server is unreachable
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
	noRoutes     bool // the host has no routes
}

// edgeHost is a simulated host. Its daemon reads the cluster and configures its proxy.
type edgeHost struct {
	edgeFaults
	site            *site
	name            string
	priority        uint8
	reportsNoState  bool // its heartbeats have no LoadedConfig, and its daemon exchanges no reports
	poweredOff      bool
	daemonStoppedAt time.Time // zero while the daemon runs

	version       int           // the index in site.versions of the version that the proxy serves
	appliedAt     []time.Time   // for each version, when the proxy began to serve it
	misconfigured bool          // its proxy serves another cluster, outdated traffic weights or no routes
	servedState   *served.State // describes the served version to the tracker; nil until the daemon's first listing has finished

	// In a listing, the daemon reads all objects of the cluster anew, instead of relying on its watches.
	lastListStart    time.Time // the start of the last completed listing
	pendingListStart time.Time // the start of the listing that is in progress; zero if there is none
	listings         int       // how often the tracker has asked for a new listing

	tracker        *served.Tracker
	lastSentReport served.Report // the last report that the tracker has sent to the other hosts
	gradeUpdate    GradeUpdate   // the inputs of the state machines: the host's health grade, and a summary of the served version
	machines       [2]*machine   // one for mainElection, and one for controlElection
	published      [2]*message   // the last message of each machine
}

// newSite returns a site whose hosts are named a, b, c and so on, in order of falling priority. They are all powered off.
func newSite(t *testing.T, seed uint64, hosts int, v VIP) *site {
	s := &site{t: t, seed: seed, rand: rand.New(rand.NewPCG(seed, 7)), now: time.Unix(1000, 0), vip: v}
	s.versions = []clusterVersion{{sums: &served.Sums{1}, at: s.now, uid: "blue"}}
	for i := range hosts {
		s.edges = append(s.edges, &edgeHost{site: s, name: string(rune('a' + i)), priority: uint8(150 - i), poweredOff: true})
	}
	return s
}

// start boots all hosts and gives them four seconds for the first election, which does not count as a move.
func (s *site) start() *site {
	for _, e := range s.edges {
		e.boot()
	}
	s.run(4)
	s.moves = 0
	return s
}

func (s *site) addTrace(words ...any) { s.trace = append(s.trace, fmt.Sprintln(s.now.Unix(), words)) }

func (s *site) fail(format string, args ...any) {
	s.t.Helper()
	for _, e := range s.edges {
		s.addTrace(e.name, "silent:", e.reportsNoState, "version", e.version, e.gradeUpdate.Assessment.Bits(), e.gradeUpdate.LoadedConfig)
	}
	s.t.Fatalf("HEADGATE_TEST_SEED=%d, mode %q: %s\n%s", s.seed, s.vip.Mode, fmt.Sprintf(format, args...), strings.Join(s.trace, ""))
}

func (s *site) changeCluster() {
	sums := *s.versions[len(s.versions)-1].sums
	sums[s.rand.IntN(3)] = s.rand.Uint32()
	s.versions = append(s.versions, clusterVersion{sums: &sums, at: s.now, uid: s.versions[len(s.versions)-1].uid})
}

func (s *site) recreateKubernetesService() {
	s.changeCluster()
	s.versions[len(s.versions)-1].uid = fmt.Sprint("blue ", len(s.versions))
}

func (s *site) vipOwners(electionID int) (edges []*edgeHost) {
	for _, e := range s.edges {
		// There is only one VIP, so a machine's vipStates[0] is always the state of that VIP.
		if !e.poweredOff && e.machines[electionID].vipStates[0].state == Active {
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
		e.exchangeReports()
	}
	for _, e := range s.edges {
		e.assessHealth()
	}
	s.elect(mainElection)
	s.elect(controlElection)
}

func (s *site) elect(electionID int) {
	// First, every host publishes its health until nothing changes any more, so that no host decides on outdated information.
	for changed := true; changed; {
		changed = false
		for _, e := range s.edges {
			if e.poweredOff {
				continue
			}
			mustPublish := e.updateHealth(electionID)
			if mustPublish {
				e.publish(electionID, s.now)
				changed = true
			}
		}
	}
	// Then the hosts decide in rounds, until no move is in progress. The rounds are joinDelay (300 ms) apart, which is the notice that a host
	// gives the others before it announces a VIP. So four rounds fit into the second.
	busy := true
	for round := 0; busy && round < 4; round++ {
		now := s.now.Add(time.Duration(round) * joinDelay)
		busy = false
		for _, e := range s.edges {
			if e.poweredOff {
				continue
			}
			isMoving := e.decide(electionID, now)
			if isMoving {
				e.publish(electionID, now)
				busy = true
			}
		}
	}
}

// updateHealth passes the host's health to its state machine, and reports whether the machine has something new to publish.
func (e *edgeHost) updateHealth(electionID int) bool {
	m := e.machines[electionID]
	last := e.published[electionID]
	newGrade := !m.grade.Equal(e.gradeUpdate.Assessment)
	if newGrade {
		m.setGrade(e.site.now, e.gradeUpdate.Assessment)
	}
	m.loadedConfig = e.gradeUpdate.LoadedConfig
	vip := m.vipStates[0]
	// A host must publish whenever it starts or stops sending the lowest priority.
	if lowered := m.lowersPriority(vip); lowered != vip.priorityLowered {
		vip.priorityLowered = lowered
		return true
	}
	if newGrade || last == nil {
		return true
	}
	// Otherwise, publish only if the served version, the drain flag or the field HoldsBack differs from the last message. HoldsBack says that
	// the host is reluctant to take VIPs. For example, a host that has just recovered takes no VIP from an equally healthy host.
	return last.LoadedConfig != m.loadedConfig || last.HoldsBack != m.isReluctantToTakeVIPs(e.site.now) || last.Draining != m.drainedByAdmin
}

// decide runs one decision of the state machine, and reports whether a move is in progress. Before a machine takes a VIP, it may send an
// ARP probe to find out whether another host has the address. Here, such a probe ends at once, and without a response.
func (e *edgeHost) decide(electionID int, now time.Time) bool {
	m := e.machines[electionID]
	vip := m.vipStates[0]
	claimBefore := m.claimOf(vip)
	successorBefore := vip.handover.successor() // the host that this one has asked to take over the VIP
	m.decide(vip, now)
	if vip.takeover.isProbing() { // the machine waits for the result of an ARP probe
		m.handleProbeResult(now, probeResult{token: vip.takeover.probe.token, vip: vip.id})
	}
	changed := claimBefore != m.claimOf(vip) || successorBefore != vip.handover.successor()
	// A move is also in progress while the machine waits for a timer.
	waitsToLeaveVIP := !vip.bgp.leavingSince.IsZero() // to better hosts that announce it over BGP
	waitsToTakeUnownedVIP := vip.takeover.unownedSince.isRunning()
	return changed || waitsToLeaveVIP || waitsToTakeUnownedVIP
}

func (e *edgeHost) publish(electionID int, now time.Time) {
	e.published[electionID] = e.machines[electionID].buildMessage(now)
	for _, other := range e.site.edges {
		if other == e || other.poweredOff {
			continue
		}
		m := other.machines[electionID]
		host := election.Host(e.name)
		if m.members[host] == nil {
			m.members[host] = newMember(host, now)
		}
		received := *e.published[electionID]
		before, _ := m.members[host].storeMessage(now, &received, nil)
		m.handleClaimChanges(now, m.members[host], before)
	}
}

func (e *edgeHost) hasDaemon() bool { return !e.poweredOff && e.daemonStoppedAt.IsZero() }

// boot powers the host on. Its state machines start as backups that could serve at once: the proxy, the link and BGP are all up.
func (e *edgeHost) boot() {
	e.poweredOff = false
	v := e.site.vip
	v.Priority = e.priority
	for electionID := range e.machines {
		m := newMachine(Config{
			Host: election.Host(e.name), VIPs: []VIP{v}, ExpectedMembers: len(e.site.edges) - 1, IgnoreGrade: electionID == controlElection,
			Timing: Timing{}.WithDefaults(), Log: slog.New(slog.DiscardHandler),
		}, e.site.rand.Uint64())
		m.launchProbe = func(probe) {} // sends no ARP probe; decide supplies the result
		m.proxyHealth.Ready = true
		m.links[v.Addresses[0].Interface] = Link{Up: true}
		m.vipStates[0].state = Backup
		m.vipStates[0].bgp.combinedPath.Connected = true
		e.machines[electionID] = m
	}
	e.machines[mainElection].Observe = e.checkMove
	e.startDaemon()
}

// powerOff stops the host. The other hosts notice at once that its heartbeats have stopped.
func (e *edgeHost) powerOff() {
	e.poweredOff = true
	for _, other := range e.site.edges {
		for _, m := range other.machines {
			m.handleMemberEvent(e.site.now, MemberEvent{Host: election.Host(e.name), Kind: MemberSilent})
		}
	}
	e.site.updateMembers()
}

// startDaemon starts or restarts the daemon, which begins by listing the cluster. The tracker's Memory survives, as it does on disk.
func (e *edgeHost) startDaemon() {
	var memory served.Memory
	if e.tracker != nil {
		memory = e.tracker.Memory()
	}
	e.tracker = served.NewTracker(e.site.now, memory)
	e.daemonStoppedAt = time.Time{}
	e.servedState = nil
	e.pendingListStart = e.site.now.Add(time.Millisecond) // the first listing begins just after the daemon has started
	e.site.updateMembers()
}

// updateMembers tells each tracker which hosts are running, and makes all hosts send their reports and messages again.
func (s *site) updateMembers() {
	for _, e := range s.edges {
		var alive []string
		for _, other := range s.edges {
			if other != e && !other.poweredOff {
				alive = append(alive, other.name)
			}
		}
		if !e.poweredOff {
			e.tracker.SetMembers(alive, len(s.edges)-1)
			e.lastSentReport = served.Report{AsOf: -1} // differs from every real report, so exchangeReports sends the next one
			e.published = [2]*message{}
		}
	}
}

// readCluster simulates one second of the daemon's lists and watches, and passes the result to the tracker.
func (e *edgeHost) readCluster() {
	s := e.site
	switch {
	case e.noAPIServer:
		e.pendingListStart = s.now // the daemon lists again when the API server is back
	case e.failingPush || e.slowBuild: // No change reaches the proxy.
	case !e.pendingListStart.IsZero() && !e.stalledLists: // The pending listing finishes, and yields the newest version.
		e.lastListStart = e.pendingListStart
		e.pendingListStart = time.Time{}
		e.serveVersion(len(s.versions) - 1)
	case e.servedState != nil && !e.stalledWatch: // The watches deliver the changes that are due.
		hasArrived := func(version int) bool {
			return version < len(s.versions) && s.now.Sub(s.versions[version].at) > e.lateBy
		}
		for hasArrived(e.version + 1) {
			e.serveVersion(e.version + 1)
		}
	}
	const standbySourceBit = 2
	e.tracker.Observe(s.now, served.Observation{State: e.servedState, Access: e.access(), Busy: e.slowBuild, Sources: []served.Source{
		{Bit: served.MainSourceBit, Failing: e.noAPIServer || e.slowReadyz, ListedAt: e.lastListStart},
		{Bit: standbySourceBit, Failing: e.noStandby, ListedAt: e.lastListStart},
	}})
	if e.tracker.StartListing(s.now) { // the tracker suspects that the host is behind, and asks for a new listing
		e.pendingListStart = s.now
		e.listings++
	}
}

func (e *edgeHost) access() string {
	if e.noRoutes {
		return ""
	}
	return fmt.Sprint("kubeconfig of another cluster: ", e.otherCluster)
}

// serveVersion loads a version of the cluster into the host's proxy. A misconfigured host ends up with a different state.
func (e *edgeHost) serveVersion(version int) {
	e.version = version
	for len(e.appliedAt) <= version {
		e.appliedAt = append(e.appliedAt, e.site.now)
	}
	e.servedState = &served.State{
		Cluster: e.site.versions[version].uid, Routes: 20,
		Sums: e.site.versions[version].sums,
		// The tracker compares Sums only between states with the same Scope. So a host that reads other objects gets another Scope below.
		Scope:  1,
		Shares: "new", SharesRevision: 2,
	}
	e.misconfigured = e.otherCluster || e.oldShares || e.noRoutes
	switch {
	case e.otherCluster:
		e.servedState = &served.State{Scope: 2, Cluster: "cluster of " + e.name, Sums: &served.Sums{2}, Routes: 20}
	case e.noRoutes:
		e.servedState = &served.State{Scope: 3, Sums: &served.Sums{}, Shares: "new", SharesRevision: 2}
	case e.oldShares:
		e.servedState.Shares = "old"
		e.servedState.SharesRevision = 1
	}
}

// exchangeReports swaps tracker reports with the other daemons, if this host's report has changed.
func (e *edgeHost) exchangeReports() {
	if !e.hasDaemon() || e.reportsNoState || e.lastSentReport == e.tracker.Report() {
		return
	}
	now := e.site.now
	e.lastSentReport = e.tracker.Report()
	for _, other := range e.site.edges {
		if other != e && other.hasDaemon() && !other.reportsNoState {
			other.tracker.ReceiveReport(now, e.name, e.tracker.Clock(now), e.tracker.Report())
			e.tracker.ReceiveReport(now, other.name, other.tracker.Clock(now), other.tracker.Report())
		}
	}
	// A new tracker waits for a first report from another host. End that wait, because all others may be off or report no state.
	e.tracker.SkipCheck()
}

// assessHealth derives the host's health grade from its faults, as the real daemon and VIP process would.
func (e *edgeHost) assessHealth() {
	now := e.site.now
	if !e.hasDaemon() {
		const daemonLostAfter = 8 * time.Second
		if now.Sub(e.daemonStoppedAt) >= daemonLostAfter {
			e.gradeUpdate.Assessment = e.gradeUpdate.Assessment.With(grade.DaemonLost, "")
			e.gradeUpdate.LoadedConfig.Flags &^= served.Changing // without a daemon, the served version no longer changes
		}
		return
	}
	assessment := grade.Healthy()
	add := func(fact grade.Fact, applies bool) {
		if applies {
			assessment = assessment.With(fact, "")
		}
	}
	add(grade.Starting, e.servedState == nil)
	add(grade.SourceUnreadable, e.noAPIServer || e.slowReadyz || e.noStandby)
	proxyLags := e.failingPush && e.version < len(e.site.versions)-1
	add(grade.ProxyOutdated, proxyLags || e.tracker.Finding(now).Fault != "")
	add(grade.FilesMissing, e.noFiles)
	add(grade.DiskUnwritable, e.fullDisk)
	add(grade.NodesUnreachable, e.lostNodes && e.servedState != nil)
	e.gradeUpdate = GradeUpdate{Assessment: assessment}
	if !e.reportsNoState {
		e.gradeUpdate.LoadedConfig = e.tracker.Summary(now)
	}
}

func (e *edgeHost) serves() bool { return slices.Contains(e.site.vipOwners(mainElection), e) }
