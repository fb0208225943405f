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

// These tests check that a virtual IP (VIP) moves to the edge host that serves the best version of the Kubernetes cluster's objects
// (its "state"), and does not move without need. A site is a simulated cluster with its edge hosts, and run(n) advances it by n
// seconds. Each site runs two elections with the same inputs: mainGroup moves the VIP by health, and controlGroup does not.
//
// The rule numbers refer to docs/operations/host-health.md.

// servesWorseThan compares what two hosts really serve, not what they report. A missed change counts once the other host has had it
// for longer than lag. Hosts of release 0.4 are exempt, because they do not report their state.
func (e *edgeHost) servesWorseThan(other *edgeHost, lag time.Duration) bool {
	switch {
	case e.runsRelease04 || other.runsRelease04:
		return false
	case e.misconfigured || other.misconfigured:
		return !other.misconfigured
	case other.hasFault(grade.Network) && !e.hasFault(grade.Network) && e.probesNodes():
		return false // an outdated state is better than being unable to reach the pods
	}
	return e.version < other.version && e.site.now.Sub(other.appliedAt[e.version+1]) > lag
}

func (e *edgeHost) hasFault(fact grade.Fact) bool { return e.fitness.Assessment.Has(fact) }

func (e *edgeHost) probesNodes() bool {
	return !e.hasFault(grade.DaemonLost) && !e.hasFault(grade.Starting)
}

// checkMove is called whenever the host takes or leaves the VIP. It checks that traffic never moves to a host that serves worse,
// unless the better host is being drained (rules 1, 4 and 5).
func (e *edgeHost) checkMove(t Transition) {
	const usualLag = 2 * time.Second
	s := e.site
	s.moves++
	s.addTrace(e.name, t.To, t.Reason)
	others := slices.DeleteFunc(s.serving(mainGroup), func(other *edgeHost) bool { return other == e })
	for _, other := range others {
		if t.To == Active && !other.machines[mainGroup].draining && e.servesWorseThan(other, usualLag) {
			s.fail("%s takes traffic from %s, which serves better", e.name, other.name)
		}
	}
	asGood := func(other *edgeHost) bool { return !other.servesWorseThan(e, usualLag) }
	if t.To == Backup && !e.machines[mainGroup].draining && !slices.ContainsFunc(others, asGood) {
		s.fail("%s leaves the VIP to hosts that serve worse", e.name)
	}
}

// checkSettled checks the group after it has had time to settle. A host that serves the VIP must not be worse than the hosts that the
// control group has chosen, nor than any other running host (rules 3 to 6).
func (s *site) checkSettled() {
	if n := len(s.serving(mainGroup)); n == 0 || n > 1 && s.vip.Mode != ByAll {
		s.fail("%d hosts serve", n)
	}
	for _, e := range s.serving(mainGroup) {
		isBetter := func(other *edgeHost) bool {
			hasOtherFault := other.hasFault(grade.Files) && !e.hasFault(grade.Files)
			return e.servesWorseThan(other, 15*time.Second) && (e.misconfigured || !hasOtherFault)
		}
		if !slices.ContainsFunc(s.serving(controlGroup), func(other *edgeHost) bool { return !isBetter(other) }) {
			s.fail("%s serves a worse state than the group would without moves by grade", e.name)
		}
		for _, other := range s.edges {
			if !other.off && isBetter(other) {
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
		isRight := func(other *edgeHost) bool {
			return other != e && !other.off && !other.runsRelease04 && !other.misconfigured
		}
		if !e.runsRelease04 && slices.ContainsFunc(e.site.edges, isRight) {
			e.die()
			e.edgeFaults = edgeFaults{}
			do(e)
			e.boot()
			e.site.run(1)
		}
	}
}

// die powers the host off, and checks that another host takes over within a second (rule 6). It does nothing to the last running host.
func (e *edgeHost) die() {
	s := e.site
	if e.off || !slices.ContainsFunc(s.edges, func(other *edgeHost) bool { return other != e && !other.off }) {
		return
	}
	e.powerOff()
	if s.run(1); len(s.serving(mainGroup)) == 0 {
		s.fail("no host has taken over from %s", e.name)
	}
}

func (e *edgeHost) repair() {
	e.edgeFaults = edgeFaults{}
	if e.off {
		e.boot()
	} else if !e.hasDaemon() || e.misconfigured {
		e.startDaemon()
	}
}

// In these faults, "the source" is the cluster's API server, and a "push" is an update of the proxy's configuration. "Shares" are the
// weights that split traffic between clusters.
var stateFaults = []stateFault{
	{"loses the source", func(e *edgeHost) { e.noSource = true }},
	{"the API server fails", onAll(func(e *edgeHost) { e.noSource = true })},
	{"the standby cluster fails", onAll(func(e *edgeHost) { e.noStandby = true })},
	{"/readyz is slow", func(e *edgeHost) { e.slowReadyz = true }},
	{"watches stall", func(e *edgeHost) { e.stalledWatch = true }},
	{"watches and lists stall", func(e *edgeHost) { e.stalledWatch, e.stalledLists = true, true }},
	{"watches are late", func(e *edgeHost) { e.lateBy = 20 * time.Second }},
	{"pushes fail", func(e *edgeHost) { e.failingPush = true }},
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
		if e.die(); e.off {
			e.boot()
		}
	}},
	{"boots with another cluster", afterReboot(func(e *edgeHost) { e.otherCluster = true })},
	{"boots with old shares", afterReboot(func(e *edgeHost) { e.oldShares = true })},
	{"is reinstalled without routes", afterReboot(func(e *edgeHost) { e.empty, e.tracker = true, nil })},
}

// TestRandomStates causes two pairs of faults while the cluster changes. After each pair it waits, checks the group, and repairs it.
func TestRandomStates(t *testing.T) {
	first, n := seedRange(t)
	if os.Getenv("HEADGATE_TEST_SCHEDULES") == "" {
		n *= 30
	}
	const maxFailures = 10
	for seed, failures := first, 0; seed < first+n && failures < maxFailures; seed++ {
		if !t.Run(fmt.Sprint("seed=", seed), func(t *testing.T) { runRandomStates(t, seed) }) {
			failures++
		}
	}
}

// runRandomStates derives the mode, preemption and the number of hosts from the lowest three bits of the seed.
func runRandomStates(t *testing.T, seed uint64) {
	v := newVIP("192.0.2.10", withMode([]Mode{ByARP, ByAll}[seed%2]))
	v.NoPreempt = seed/2%2 == 0
	s := newSite(t, seed, 2+int(seed/4%2), v)
	s.edges[s.rand.IntN(len(s.edges))].runsRelease04 = s.rand.IntN(5) == 0
	s.start()
	for range 2 {
		s.causeFault()
		s.causeFault()
		s.run(17)
		s.checkSettled()
		s.addTrace("repair")
		onAll((*edgeHost).repair)(s.edges[0])
		s.run(2)
	}
}

// causeFault injects a random fault, and then runs for up to 8 s while the cluster changes at a random rate.
func (s *site) causeFault() {
	f, e := stateFaults[s.rand.IntN(len(stateFaults))], s.edges[s.rand.IntN(len(s.edges))]
	s.addTrace(e.name, f.name)
	f.do(e)
	changeRate := s.rand.IntN(4)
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

// A fault that both hosts share moves nothing. If only the owner loses the API server, but misses no change, it hands over after 120 s.
func TestFaultOfOnlyTheOwnerMovesOnceAfterTwoMinutes(t *testing.T) {
	inEachSite(t, func(s *site, first, second *edgeHost) {
		first.noStandby, second.noStandby = true, true
		s.run(300)
		first.noSource = true
		s.run(119)
		s.expect(s.moves == 0, "nothing moves yet")
		s.run(3)
		s.expect(!first.serves(), "the first host has handed over")
		s.moves = 0
		s.run(600)
		s.expect(s.moves == 0, "nothing moves again")
		s.expect(s.serving(controlGroup)[0] == first, "nothing moves with vip.moveByGrade off")
	})
}

func TestUsualLagAndSlowBuildsMoveNothing(t *testing.T) {
	inEachSite(t, func(s *site, first, second *edgeHost) {
		first.lateBy = time.Second
		for i := range 300 {
			first.slowBuild = i%100 > 60
			s.changeCluster()
			s.run(1)
		}
		s.expect(s.moves == 0 && first.listings+second.listings == 0, "nothing moves, and no host lists again")
	})
}

func TestNewListingCuresAStalledWatch(t *testing.T) {
	inEachSite(t, func(s *site, first, second *edgeHost) {
		first.stalledWatch = true
		s.changeCluster()
		s.run(60)
		s.expect(s.moves == 0 && first.version == 1 && first.listings == 1 && second.listings == 0, "one listing is enough")
	})
}

func TestUniformlyLateWatchHandsOver(t *testing.T) {
	inEachSite(t, func(s *site, first, second *edgeHost) {
		first.lateBy = 20 * time.Second
		for range 1800 {
			s.changeCluster()
			s.run(1)
			s.expect(!first.serves() || !first.servesWorseThan(second, 15*time.Second), "the late host does not serve")
		}
		s.expect(s.moves <= 2 && first.listings <= 8, "it hands over once, and rarely lists again")
	})
}

// Restoring etcd from a backup brings back old objects. The host that has read them after the restore has the newer state.
func TestRestoredEtcdIsTheNewerState(t *testing.T) {
	inEachSite(t, func(s *site, first, second *edgeHost) {
		s.changeCluster()
		s.run(5)
		first.noSource, second.noSource = true, true
		s.run(5)
		s.versions = append(s.versions, clusterVersion{s.versions[0].sums, s.now})
		second.noSource = false
		s.run(15)
		s.expect(!first.serves(), "the host that has read the restored cluster serves alone")
	})
}

func TestDrainOverridesAWrongCluster(t *testing.T) {
	inEachSite(t, func(s *site, first, second *edgeHost) {
		afterReboot(func(e *edgeHost) { e.otherCluster = true })(second)
		s.run(10)
		first.machines[mainGroup].draining = true
		s.run(30)
		s.expect(second.serves() && !first.serves(), "the drained host has handed over, even to a host with the wrong cluster")
	})
}

func TestRollingUpgradeMovesNothing(t *testing.T) {
	inEachMode(t, func(t *testing.T, v VIP) {
		s := newSite(t, 1, 3, v)
		onAll(func(e *edgeHost) { e.runsRelease04 = true })(s.edges[0])
		for _, e := range s.start().edges {
			e.runsRelease04, e.tracker = false, nil
			e.startDaemon()
			s.changeCluster()
			s.run(150)
		}
		s.expect(s.moves == 0, "nothing moves")
	})
}

// Both hosts are stale, but one has a newer state. After any fault, the VIP must return to that host. This test uses the simulation
// with a network, so that the summaries of the states travel in heartbeats.
func TestNewerOfTwoStaleHostsServesAfterAnyFault(t *testing.T) {
	for _, f := range faults() {
		if f.name == "move" { // a manual move takes precedence over the comparison of states
			continue
		}
		sim := startGradedGroup(t, 2, newVIP("192.0.2.10"))
		newer := sim.owner()
		becomeStale := func(h *simHost, version uint32) {
			h.setFaults(grade.Source)
			h.command(func(m *machine) {
				m.loadedConfig = served.Summary{Scope: 1, Digest: version, AsOf: time.Duration(version) * time.Hour}
			})
		}
		becomeStale(sim.hostAfter(newer), 1)
		becomeStale(newer, 2)
		sim.run(time.Second)
		f.do(sim, newer, sim.hostAfter(newer))
		sim.run(6 * time.Second)
		sim.repair()
		becomeStale(sim.hostAfter(newer), 1)
		becomeStale(newer, 2)
		sim.runUntil("the newer state serves after "+f.name, 20*time.Second, sim.servedBy(newer))
	}
}
