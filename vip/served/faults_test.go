package served

import (
	"testing"
	"time"
)

// pair holds the Trackers of two edge hosts, which compare their states to detect a host that serves worse than its group.
type pair struct {
	t    *testing.T
	now  time.Time
	a, b *Tracker
}

// newPair returns two hosts that both read the cluster "blue" with 20 routes, and have confirmed it as the group's cluster.
func newPair(t *testing.T) *pair {
	p := &pair{t: t, now: time.Unix(0, 0)}
	p.a, p.b = NewTracker(p.now, Memory{}), NewTracker(p.now, Memory{})
	p.expectFaults(reads("blue", 20), reads("blue", 20), "", "")
	return p
}

// reads returns the observation of a host that reads a cluster with a number of routes. The cluster "" has an unknown identity.
// The number of routes doubles as the checksum of the served objects (Sums). Checksums can be compared only between hosts with the same
// Scope, so all observations have Scope 1.
func reads(cluster string, routes uint32) Observation {
	return Observation{State: &State{Scope: 1, Cluster: cluster, Routes: routes, Sums: &Sums{routes}}}
}

// expectFaults lets the hosts a and b make the given observations and exchange reports for 10 s. It then checks the fault that each
// host reports about itself, where "" means none.
func (p *pair) expectFaults(observedByA, observedByB Observation, wantA, wantB Fault) {
	p.t.Helper()
	p.a.SetMembers([]string{"b"}, 1)
	p.b.SetMembers([]string{"a"}, 1)
	for range 10 {
		p.now = p.now.Add(time.Second)
		observedByA.Sources = []Source{{Bit: MainSourceBit, ListedAt: p.now}} // The main cluster has just been listed in full.
		observedByB.Sources = observedByA.Sources
		p.a.Observe(p.now, observedByA)
		p.b.Observe(p.now, observedByB)
		p.a.ReceiveReport(p.now, "b", p.b.Clock(p.now), p.b.Report())
		p.b.ReceiveReport(p.now, "a", p.a.Clock(p.now), p.a.Report())
	}
	if a, b := p.a.Finding(p.now).Fault, p.b.Finding(p.now).Fault; a != wantA || b != wantB {
		p.t.Fatalf("the faults are %q and %q, want %q and %q", a, b, wantA, wantB)
	}
}

func TestNewClusterIsConfirmedOnceAllHostsReadIt(t *testing.T) {
	p := newPair(t)
	// An unknown identity is no fault. But a host that reads "green" instead of the group's cluster has the fault OtherCluster.
	p.expectFaults(reads("", 20), reads("blue", 20), "", "")
	p.expectFaults(reads("green", 20), reads("blue", 20), OtherCluster, "")
	// Host a restarts while b is down. On its own, a must not make "green" the group's cluster, so it stays unfit to serve.
	p.a = NewTracker(p.now, p.a.Memory())
	p.a.SetMembers(nil, 1)
	p.a.SkipCheck()
	p.a.Observe(p.now, reads("green", 20))
	if !p.a.Summary(p.now).Is(Unfit) {
		t.Error("a host has confirmed its own cluster while its partner was down")
	}
	// Once both hosts have read "green", that is the group's cluster, and reading "blue" is the fault.
	p.expectFaults(reads("green", 20), reads("green", 20), "", "")
	p.expectFaults(reads("green", 20), reads("blue", 20), "", OtherCluster)
}

// `headgate clusters home` moves the group to a new main cluster, which the administrator has named "next". The first host that completes
// the move, here a, confirms the cluster that it finds under that name ("green"). If host b later finds a different cluster under the same
// name ("red"), b must not confirm that one.
func TestChangeOfHomeConfirmsTheClusterOnce(t *testing.T) {
	p := newPair(t)
	moved := reads("green", 20)
	moved.State.Home = "next"
	stillMoving := reads("blue", 20)
	stillMoving.ChangingHome = true
	p.expectFaults(moved, stillMoving, "", "")

	movedToWrongCluster := reads("red", 20)
	movedToWrongCluster.State.Home = "next"
	p.expectFaults(moved, movedToWrongCluster, "", OtherCluster)
}

func TestAcceptRefusesAClusterWithoutMostRoutes(t *testing.T) {
	p := newPair(t)
	p.expectFaults(reads("green", 3), reads("blue", 20), OtherCluster, "")
	if _, err := p.a.Accept(p.now); err == nil {
		t.Error("a cluster with 3 of 20 routes was accepted")
	}
	p.expectFaults(reads("green", 18), reads("blue", 20), OtherCluster, "")
	if fault, err := p.a.Accept(p.now); fault != OtherCluster || err != nil {
		t.Errorf("accept returns %q, %v", fault, err)
	}
	p.expectFaults(reads("green", 18), reads("blue", 20), "", OtherCluster)
}

// All routes vanish from the cluster. Host a keeps serving them (LossGuardActive), because it suspects a faulty API server. Which host is
// at fault depends on whether host b has ever had those routes.
func TestHeldRoutesCountOnlyAgainstAHostThatNeverHadThem(t *testing.T) {
	holding := reads("blue", 20)
	holding.LossGuardActive = true
	// Host b had the routes, and has accepted their deletion. So host a has missed a change.
	newPair(t).expectFaults(holding, reads("blue", 0), MissedChanges, "")

	// Host b is new, and has never had the routes. So b is at fault, until host a accepts the deletion too.
	p := newPair(t)
	p.b = NewTracker(p.now, Memory{})
	p.expectFaults(holding, reads("blue", 0), "", MissingRoutes)
	p.expectFaults(reads("blue", 0), reads("blue", 0), "", "")
}

// If the states still differ after both hosts have re-read their sources, as with different manifest folders, neither host is behind.
func TestPermanentDifferenceMakesNoHostBehind(t *testing.T) {
	p := newPair(t)
	p.expectFaults(reads("", 20), reads("", 21), "", "")
	verdict := Compare(&Host{State: p.a.Summary(p.now)}, &Host{State: p.b.Summary(p.now)})
	if verdict != Equal || p.a.StartListing(p.now) {
		t.Errorf("the verdict is %d, or the host lists again", verdict)
	}
}

// The group has moved from "blue" to a new main cluster, "green", which the administrator has named "next" (Home). Host a has missed the
// move, so `headgate accept` on a must not move the group back. Once a has followed the move, it may accept a rebuilt cluster under the
// name "next".
func TestAcceptDoesNotUndoAMissedChangeOfHome(t *testing.T) {
	p := newPair(t)
	moved := reads("green", 20)
	moved.State.Home = "next"
	p.expectFaults(reads("blue", 20), moved, OtherCluster, "")
	if _, err := p.a.Accept(p.now); err == nil {
		t.Error("a host that missed the change of home has accepted the previous cluster")
	}
	p.expectFaults(reads("blue", 20), moved, OtherCluster, "")

	rebuilt := reads("rebuilt green", 20)
	rebuilt.State.Home = "next"
	p.expectFaults(rebuilt, moved, OtherCluster, "")
	if _, err := p.a.Accept(p.now); err != nil {
		t.Errorf("a host that knows the new home cannot accept its replacement: %v", err)
	}
}

// A partner that cannot take the VIPs must not drive them away from this host, or the group could be left without a fit host.
func TestOnlyAFitLivePartnerOnTheGroupsClusterMakesAHostUnfit(t *testing.T) {
	for name, c := range map[string]struct {
		changeReport func(*Report)
		alive        []string
		wantUnfit    bool
	}{
		"a fit partner":                {func(*Report) {}, []string{"b"}, true},
		"an unfit partner":             {func(r *Report) { r.Unfit = true }, []string{"b"}, false},
		"a partner that is down":       {func(*Report) {}, nil, false},
		"a partner on another cluster": {func(r *Report) { r.State.Cluster = "green" }, []string{"b"}, false},
	} {
		t.Run(name, func(t *testing.T) {
			p := newPair(t)
			reportOf20Routes := p.b.Report()
			c.changeReport(&reportOf20Routes)

			reinstalled := NewTracker(p.now, Memory{})
			reinstalled.SetMembers(c.alive, 1)
			reinstalled.Observe(p.now, reads("blue", 3))
			reinstalled.ReceiveReport(p.now, "b", p.b.Clock(p.now), reportOf20Routes)
			if unfit := reinstalled.Summary(p.now).Is(Unfit); unfit != c.wantUnfit {
				t.Errorf("the host with 3 routes is unfit: %t, want %t", unfit, c.wantUnfit)
			}
		})
	}
}
