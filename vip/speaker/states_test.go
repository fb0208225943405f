package speaker

import (
	"fmt"
	"os"
	"slices"
	"testing"
	"time"

	"headgate/vip/grade"
	"headgate/vip/served"
)

// These tests check that a virtual IP (VIP) moves to the edge host that serves the best version of the Kubernetes cluster's objects (its
// "state"), and does not move without need.
//
// A host "serves" the version that its proxy has.

// handoverDeadline is how long a host may keep the VIP after another host has received a change that it lacks.
const handoverDeadline = 15 * time.Second

// servesWorseThan reports whether e serves worse than the other host. It compares what they really serve, not what they report.
//
// lag is the tolerated delay of a change.
func (e *edgeHost) servesWorseThan(other *edgeHost, lag time.Duration) bool {
	switch {
	case e.reportsNoState || other.reportsNoState:
		return false // The hosts cannot compare themselves.
	case e.misconfigured || other.misconfigured:
		// A misconfigured host serves another cluster, outdated traffic weights or no routes. So e is worse if only e is misconfigured.
		return !other.misconfigured
	case other.hasFault(grade.NodesUnreachable) && !e.hasFault(grade.NodesUnreachable) && e.probesNodes():
		return false // The other host cannot reach the pods, and e can. That makes e better even if its state is outdated.
	}
	if e.version >= other.version {
		return false
	}
	firstMissedAt := other.appliedAt[e.version+1] // when the other host began to serve the first version that e lacks
	return e.site.now.Sub(firstMissedAt) > lag
}

func (e *edgeHost) hasFault(fact grade.Fact) bool { return e.gradeUpdate.Assessment.Has(fact) }

// probesNodes reports whether the host's daemon is up, and so probes the nodes. Only then does the absence of the fault NodesUnreachable
// prove that the host can reach the nodes.
func (e *edgeHost) probesNodes() bool {
	return !e.hasFault(grade.DaemonLost) && !e.hasFault(grade.Starting)
}

// checkMove is called whenever the host takes the VIP (its new role is Active) or leaves it (Backup). It checks that traffic never moves to
// a host that serves worse, unless the better host is being drained.
func (e *edgeHost) checkMove(transition Transition) {
	const usualLag = 2 * time.Second // A host that gets a change no more than this much later than another host is not worse.
	s := e.site
	s.moves++ // One handover counts twice: one host takes the VIP, and another leaves it.
	s.addTrace(e.name, transition.To, transition.Reason)

	otherOwners := slices.DeleteFunc(s.vipOwners(mainElection), func(other *edgeHost) bool { return other == e })
	for _, other := range otherOwners {
		otherIsDrained := other.machines[mainElection].drainedByAdmin
		if transition.To == Active && !otherIsDrained && e.servesWorseThan(other, usualLag) {
			s.fail("%s takes traffic from %s, which serves better", e.name, other.name)
		}
	}
	// A host that leaves the VIP needs at least one remaining owner that serves as well as it does.
	asGood := func(other *edgeHost) bool { return !other.servesWorseThan(e, usualLag) }
	leavesWithoutDrain := transition.To == Backup && !e.machines[mainElection].drainedByAdmin
	if leavesWithoutDrain && !slices.ContainsFunc(otherOwners, asGood) {
		s.fail("%s leaves the VIP to hosts that serve worse", e.name)
	}
}

// checkSettled checks each owner of the VIP, after the hosts have had time to settle. It fails the test if another running host would serve
// better.
func (s *site) checkSettled() {
	servingCount := len(s.vipOwners(mainElection))
	if servingCount == 0 {
		s.fail("no host serves")
	}
	if servingCount > 1 && s.vip.Mode != ByAll { // only in the mode ByAll (BGP with ECMP) do several hosts serve a VIP at once
		s.fail("%d hosts serve, want one", servingCount)
	}
	for _, e := range s.vipOwners(mainElection) {
		isBetterThanOwner := func(other *edgeHost) bool {
			// Suppose that e has an older state, but the other host lacks some of its installed files. Each host then has one flaw, so the VIP
			// may stay on e. That does not excuse e if it is misconfigured, which is the worse flaw.
			onlyOtherLacksFiles := other.hasFault(grade.FilesMissing) && !e.hasFault(grade.FilesMissing)
			if onlyOtherLacksFiles && !e.misconfigured {
				return false
			}
			return e.servesWorseThan(other, handoverDeadline)
		}
		// If all owners in the baseline election are better than e, moving the VIP by health has done harm. That gets its own failure message.
		baselineIsBetter := true
		for _, other := range s.vipOwners(controlElection) {
			baselineIsBetter = baselineIsBetter && isBetterThanOwner(other)
		}
		if baselineIsBetter {
			s.fail("%s serves a worse state than the group would without moves by grade", e.name)
		}
		for _, other := range s.edges {
			if !other.poweredOff && isBetterThanOwner(other) {
				s.fail("%s still serves, although %s would serve better", e.name, other.name)
			}
		}
	}
}

type stateFault struct {
	name string
	do   func(e *edgeHost)
}

func onAll(do func(e *edgeHost)) func(*edgeHost) {
	return func(e *edgeHost) {
		for _, each := range e.site.edges {
			do(each)
		}
	}
}

// afterReboot returns a fault that reboots a host and lets do misconfigure it. The fault is skipped for the last correctly configured
// host, because a misconfiguration is only detected by comparison with such a host.
func afterReboot(do func(e *edgeHost)) func(*edgeHost) {
	return func(e *edgeHost) {
		canRevealFault := func(other *edgeHost) bool {
			isRunningPartner := other != e && !other.poweredOff
			return isRunningPartner && !other.reportsNoState && !other.misconfigured
		}
		if !e.reportsNoState && slices.ContainsFunc(e.site.edges, canRevealFault) {
			e.die()
			e.edgeFaults = edgeFaults{}
			do(e)
			e.boot()
			e.site.run(1)
		}
	}
}

// die powers the host off, and checks that another host takes over within a second. It does nothing to the last running host.
func (e *edgeHost) die() {
	s := e.site
	isRunningPartner := func(other *edgeHost) bool { return other != e && !other.poweredOff }
	if e.poweredOff || !slices.ContainsFunc(s.edges, isRunningPartner) {
		return
	}
	e.powerOff()
	s.run(1)
	if len(s.vipOwners(mainElection)) == 0 {
		s.fail("no host has taken over from %s", e.name)
	}
}

// repair ends the host's faults. A misconfigured host needs a restart of its daemon, so that it loads the right state.
func (e *edgeHost) repair() {
	e.edgeFaults = edgeFaults{}
	if e.poweredOff {
		e.boot()
	} else if !e.hasDaemon() || e.misconfigured {
		e.startDaemon()
	}
}

var stateFaults = []stateFault{
	{"loses the API server", func(e *edgeHost) { e.noAPIServer = true }},
	{"the API server fails", onAll(func(e *edgeHost) { e.noAPIServer = true })},
	{"the standby cluster fails", onAll(func(e *edgeHost) { e.noStandby = true })}, // The hosts also read this second cluster.
	{"/readyz is slow", func(e *edgeHost) { e.slowReadyz = true }},
	{"watches stall", func(e *edgeHost) { e.stalledWatch = true }},
	{"watches and lists stall", func(e *edgeHost) { e.stalledWatch, e.stalledLists = true, true }},
	{"watches are late", func(e *edgeHost) { e.lateBy = 20 * time.Second }},
	{"updates of the proxy fail", func(e *edgeHost) { e.failingPush = true }},
	{"lacks files", func(e *edgeHost) { e.noFiles = true }},
	{"the disk fills", func(e *edgeHost) { e.fullDisk = true }},
	{"loses the nodes", func(e *edgeHost) { e.lostNodes = true }},
	{"the nodes die", onAll(func(e *edgeHost) { e.lostNodes = true })},
	{"the daemon stops", func(e *edgeHost) {
		if e.hasDaemon() {
			e.daemonStoppedAt = e.site.now
		}
	}},
	{"dies", (*edgeHost).die},
	{"reboots", func(e *edgeHost) {
		e.die()
		if e.poweredOff { // The last running host does not die.
			e.boot()
		}
	}},
	{"boots with another cluster", afterReboot(func(e *edgeHost) { e.otherCluster = true })},
	{"boots with outdated weights for splitting traffic between clusters", afterReboot(func(e *edgeHost) { e.oldShares = true })},
	{"is reinstalled without routes", afterReboot(func(e *edgeHost) {
		e.noRoutes = true
		e.tracker = nil // The disk is new, so the host's record of its earlier states is lost.
	})},
}

// TestRandomStates causes two pairs of faults while the cluster changes. After each pair it waits, checks the group, and repairs it.
func TestRandomStates(t *testing.T) {
	firstSeed, seedCount := seedRange(t)
	// This simulation is cheap, so try more seeds than the other random tests do, unless the user has chosen their number.
	const extraSeedsFactor = 30
	if os.Getenv("HEADGATE_TEST_SCHEDULES") == "" {
		seedCount *= extraSeedsFactor
	}
	const maxFailures = 10
	failures := 0
	for seed := firstSeed; seed < firstSeed+seedCount && failures < maxFailures; seed++ {
		passed := t.Run(fmt.Sprint("seed=", seed), func(t *testing.T) { runRandomStates(t, seed) })
		if !passed {
			failures++
		}
	}
}

// runRandomStates derives the mode, preemption and the number of hosts from the lowest three bits of the seed.
func runRandomStates(t *testing.T, seed uint64) {
	const settleSeconds = int(handoverDeadline/time.Second) + 2 // with a small margin
	mode := ByARP
	if seed&0b001 != 0 {
		mode = ByAll
	}
	v := newVIP("192.0.2.10", withMode(mode))
	v.NoPreempt = seed&0b010 == 0
	hostCount := 2
	if seed&0b100 != 0 {
		hostCount = 3
	}
	s := newSite(t, seed, hostCount, v)
	randomHost := s.edges[s.rand.IntN(len(s.edges))]
	randomHost.reportsNoState = s.rand.IntN(5) == 0
	s.start()
	for range 2 {
		s.causeFault()
		s.causeFault()
		s.run(settleSeconds)
		s.checkSettled()
		s.addTrace("repair")
		for _, e := range s.edges {
			e.repair()
		}
		s.run(2)
	}
}

func (s *site) causeFault() {
	fault := stateFaults[s.rand.IntN(len(stateFaults))]
	host := s.edges[s.rand.IntN(len(s.edges))]
	s.addTrace(host.name, fault.name)
	fault.do(host)
	changeRate := s.rand.IntN(4) // 0 to 3 changes in three seconds, on average
	for range 1 + s.rand.IntN(8) {
		if s.rand.IntN(3) < changeRate {
			s.changeCluster()
		}
		s.run(1)
	}
}

// inEachSite runs the test for ARP, BGP and ECMP, each time with two hosts. The first host has the higher priority.
func inEachSite(t *testing.T, test func(s *site, first, second *edgeHost)) {
	inEachMode(t, func(t *testing.T, v VIP) {
		s := newSite(t, 1, 2, v).start()
		test(s, s.edges[0], s.edges[1])
	})
}

func (s *site) expect(condition bool, description string) {
	s.t.Helper()
	if !condition {
		s.fail("expected that %s", description)
	}
}

// Four hosts poll the API server's /readyz every 3 s, and some polls time out. In the second half of the test, the cluster also changes.
func TestSlowAPIServerMovesNothing(t *testing.T) {
	inEachMode(t, func(t *testing.T, v VIP) {
		for seed, slowProbability := range []float64{0.1, 0.25, 0.5} {
			s := newSite(t, uint64(seed), 4, v).start()
			for poll := range 600 {
				for _, e := range s.edges {
					e.slowReadyz = s.rand.Float64() < slowProbability
				}
				if poll > 300 {
					s.changeCluster()
				}
				s.run(3)
			}
			s.expect(s.moves == 0, "nothing moves in 30 minutes")
		}
	})
}

// Both hosts lose a second, standby cluster, which must move nothing. Then only the owner also loses the main cluster's API server. The
// cluster does not change, so the owner misses nothing, and hands over only after 120 s.
func TestFaultOfOnlyTheOwnerMovesOnceAfterTwoMinutes(t *testing.T) {
	inEachSite(t, func(s *site, first, second *edgeHost) {
		first.noStandby, second.noStandby = true, true
		s.run(300)
		first.noAPIServer = true
		s.run(119)
		s.expect(s.moves == 0, "nothing moves yet")
		s.run(3)
		s.expect(!first.serves(), "the first host has handed over")
		s.moves = 0
		s.run(600)
		s.expect(s.moves == 0, "nothing moves again")
		s.expect(s.vipOwners(controlElection)[0] == first, "nothing moves with vip.moveByGrade off")
	})
}

// Neither a lag of one second nor a daemon that is busy building the configuration may cause a listing or a move.
func TestUsualLagAndSlowBuildsMoveNothing(t *testing.T) {
	inEachSite(t, func(s *site, first, second *edgeHost) {
		first.lateBy = time.Second
		for i := range 300 {
			first.slowBuild = i%100 > 60 // busy for about 40 of every 100 seconds
			s.changeCluster()
			s.run(1)
		}
		s.expect(s.moves == 0, "nothing moves")
		s.expect(first.listings == 0 && second.listings == 0, "no host lists again")
	})
}

// A host whose watch misses a change must notice that, and catch up by listing the whole cluster again, before the VIP has to move.
func TestNewListingCuresAStalledWatch(t *testing.T) {
	inEachSite(t, func(s *site, first, second *edgeHost) {
		first.stalledWatch = true
		s.changeCluster()
		s.run(60)
		s.expect(s.moves == 0, "nothing moves")
		s.expect(first.version == 1, "the first host has caught up") // the cluster began with version 0
		s.expect(first.listings == 1, "one listing is enough")
		s.expect(second.listings == 0, "the healthy host does not list again")
	})
}

// The first host receives every change 20 s late, which is longer than handoverDeadline. Listing the cluster again does not cure that.
func TestUniformlyLateWatchHandsOver(t *testing.T) {
	inEachSite(t, func(s *site, first, second *edgeHost) {
		first.lateBy = 20 * time.Second
		for range 1800 {
			s.changeCluster()
			s.run(1)
			if first.servesWorseThan(second, handoverDeadline) {
				s.expect(!first.serves(), "the late host does not serve")
			}
		}
		s.expect(s.moves <= 2, "it hands over only once") // One host leaves the VIP, and the other takes it.
		s.expect(first.listings <= 8, "it rarely lists again in 30 minutes")
	})
}

// Restoring etcd from a backup brings back old objects. The host that has read them after the restore has the newer state.
func TestRestoredEtcdIsTheNewerState(t *testing.T) {
	inEachSite(t, func(s *site, first, second *edgeHost) {
		s.changeCluster()
		s.run(5)
		first.noAPIServer, second.noAPIServer = true, true
		s.run(5)
		restored := s.versions[0] // a new version with the objects of the first one
		restored.at = s.now
		s.versions = append(s.versions, restored)
		second.noAPIServer = false
		s.run(15)
		s.expect(!first.serves(), "the host that has read the restored cluster serves alone")
	})
}

func TestDrainOverridesAWrongCluster(t *testing.T) {
	inEachSite(t, func(s *site, first, second *edgeHost) {
		rebootWithWrongCluster := afterReboot(func(e *edgeHost) { e.otherCluster = true })
		rebootWithWrongCluster(second)
		s.run(10)
		first.machines[mainElection].drainedByAdmin = true
		s.run(30)
		s.expect(second.serves() && !first.serves(), "the drained host has handed over, even to a host with the wrong cluster")
	})
}

func TestHostsThatBeginToReportTheirStateMoveNothing(t *testing.T) {
	inEachMode(t, func(t *testing.T, v VIP) {
		s := newSite(t, 1, 3, v)
		for _, e := range s.edges {
			e.reportsNoState = true
		}
		s.start()
		for _, e := range s.edges {
			e.reportsNoState = false
			e.tracker = nil
			e.startDaemon()
			s.changeCluster()
			s.run(150)
		}
		s.expect(s.moves == 0, "nothing moves")
	})
}

// Both hosts have lost the API server, but one has a newer state. After any fault, the VIP must return to that host.
//
// A site has a perfect network, so this test uses the package's network simulation (world_test.go) instead. There, the hosts learn each
// other's states from heartbeats, and faults() lists failures such as crashes and partitions.
func TestNewerOfTwoStaleHostsServesAfterAnyFault(t *testing.T) {
	for _, f := range faults() {
		if f.name == "move" { // a manual move takes precedence over the comparison of states
			continue
		}
		sim := startGradedGroup(t, 2, newVIP("192.0.2.10"))
		newer := sim.owner()
		older := sim.hostAfter(newer)
		// This simulation has no cluster, so becomeStale sets the version that a host serves directly, and marks its API server as unreachable.
		becomeStale := func(h *simHost, version uint32) {
			h.setFaults(grade.SourceUnreadable)
			h.command(func(m *machine) {
				m.loadedConfig = served.Summary{
					Scope:  1, // Two states can be compared only if they have the same scope.
					Digest: version,
					AsOf:   time.Duration(version) * time.Hour,
				}
			})
		}
		becomeStale(older, 1)
		becomeStale(newer, 2)
		sim.run(time.Second)
		f.do(sim, newer, older)
		sim.run(6 * time.Second)
		sim.repair()
		becomeStale(older, 1) // A restart loses the state, so set it again.
		becomeStale(newer, 2)
		sim.runUntil("the newer state serves after "+f.name, 20*time.Second, sim.servedBy(newer))
	}
}
