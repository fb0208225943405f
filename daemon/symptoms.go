package daemon

import (
	"net/netip"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"headgate/api/admin"
	"headgate/gateway/compose"
	"headgate/internal/health"
	"headgate/internal/statefile"
	"headgate/ops/symptoms"
	"headgate/sync/telemetry/traffic"
)

const (
	// failingRoutesInterval is how often the failing routes are recomputed. The traffic statistics are not updated more often than that.
	failingRoutesInterval = 2 * time.Second
	maxFailingRoutes      = 50
	// acceptGracePeriod is the time after `headgate accept` in which disappearing routes are expected, and are not reported again.
	acceptGracePeriod = 30 * time.Second
)

// symptomState holds the history that is needed to detect signs of an outage: routes whose requests fail, and a sudden drop in the
// number of routes or endpoints (a "loss").
type symptomState struct {
	mu              sync.Mutex // guards the fields below
	lossDetector    symptoms.LossDetector
	storedLosses    symptoms.ReportedLosses
	acceptUntil     time.Time // Losses are dismissed until this time.
	inventory       symptoms.Inventory
	countedBuild    *compose.Result // the build that inventory describes
	unreadyServices symptoms.UnreadyServices
	retryDetector   symptoms.RetryDetector
	manyRetries     health.List
	failingRoutes   health.List
	failingRoutesAt time.Time
}

// observeSymptoms needs no timer, because notifySystemd reads the status every second.
func (rp *reporter) observeSymptoms(resources []admin.Resource) health.List {
	s := &rp.symptoms
	s.mu.Lock()
	defer s.mu.Unlock()
	now := time.Now()
	loopStatus := rp.syncer.loop.Status()
	hasBuild := loopStatus.Result != nil && loopStatus.Objects != nil
	if hasBuild && loopStatus.Result != s.countedBuild {
		if s.countedBuild == nil {
			s.storedLosses, _ = statefile.Load(rp.lossFile(), statefile.JSON[symptoms.ReportedLosses]) // A missing file means no losses.
			s.lossDetector.Restore(s.storedLosses)
		}
		s.countedBuild = loopStatus.Result
		s.inventory = symptoms.InventoryOf(loopStatus.Result.Model, loopStatus.Objects.Nodes)
		s.unreadyServices.Observe(now, loopStatus.Result.Model, loopStatus.Objects)
		s.retryDetector.ObserveEndpoints(now, loopStatus.Objects.EndpointSlices)
	}
	if now.Sub(s.failingRoutesAt) >= failingRoutesInterval {
		s.failingRoutesAt = now
		meter := &rp.telemetry.traffic
		rp.dismissObsoleteStreaks()
		recent := traffic.Traffic{Failing: meter.Failing(maxFailingRoutes), Failures: meter.Failures(), Streaks: meter.Streaks()}
		s.failingRoutes = symptoms.FailingRoutes(recent, rp.whyClosed)
		s.manyRetries = s.retryDetector.Observe(now, meter.Retries(symptoms.MinRetriedServices))
	}
	if now.Before(s.acceptUntil) {
		s.lossDetector.Accept()
	}
	s.inventory.ConntrackIsFull = slices.ContainsFunc(resources, func(r admin.Resource) bool {
		return r.Kind == admin.ResourceConntrack && r.State == admin.ResourceExhausted
	})
	lossConditions := s.lossDetector.Observe(now, s.inventory)
	if reported := s.lossDetector.Reported(); reported != s.storedLosses {
		s.storedLosses = reported
		rp.env.savers.losses.WriteNow(func() error { return statefile.Save(rp.lossFile(), reported, 0o640) })
	}
	slowBuilds := rp.syncer.buildTimer.Conditions(now)
	var unpublished health.List
	if hasBuild {
		active := rp.env.active.Load()
		guess := func() []netip.Addr { return rp.syncer.hostAddresses(active) }
		unpublished = slices.Concat(symptoms.UnpublishedAddress(active.config, loopStatus.Result, loopStatus.Objects),
			symptoms.UnlikelyGatewayAddress(active.config, loopStatus.Result, guess, rp.inputs.reachability.Host()))
	}
	return slices.Concat(lossConditions, s.failingRoutes, s.unreadyServices.Conditions(now), s.manyRetries, slowBuilds, unpublished)
}

// The file is in the runtime folder, so that a slow disk cannot block the status.
func (rp *reporter) lossFile() string {
	return filepath.Join(rp.env.config.RuntimeDir, "admin", "losses.json")
}

func (s *symptomState) hasWidespreadRetries() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.retryDetector.IsWidespread()
}

func (s *symptomState) dismissLosses(gracePeriod time.Duration) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.acceptUntil = time.Now().Add(gracePeriod)
	return s.lossDetector.Accept()
}

// dismissObsoleteStreaks needs routes that have been built, because the outline of the stored state lacks those of unmatched requests. It
// also needs a proxy that serves them, because a cause is not gone while the push that removes it fails.
func (rp *reporter) dismissObsoleteStreaks() {
	meter := &rp.telemetry.traffic
	streaks := slices.Concat(meter.Streaks(), meter.Unanswered())
	if len(streaks) == 0 || !rp.syncer.loop.Status().Ready {
		return
	}
	table, isBuilt := rp.routeTable()
	for _, streak := range streaks {
		if route := traffic.RouteOf(streak); isBuilt && !table.CanFail(route, streak.Reason) {
			meter.DismissStreak(route, streak.Reason)
		}
	}
}

func (rp *reporter) whyClosed(key traffic.RouteKey) (why, problemID string) {
	table, _ := rp.routeTable()
	return table.ClosedReason(key)
}
