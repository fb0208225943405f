package daemon

import (
	"path/filepath"
	"slices"
	"sync"
	"time"

	"headgate/gateway/compose"
	"headgate/internal/health"
	"headgate/internal/statefile"
	"headgate/ops/symptoms"
	"headgate/sync/telemetry/traffic"
)

const (
	// failingRoutesInterval matches how often the traffic meter gets new figures. Ranking all routes more often would find nothing new.
	failingRoutesInterval = 2 * time.Second
	maxFailingRoutes      = 50
	// releaseTime is how long a deletion that `headgate accept` has released may take to be applied, without counting as a new loss.
	releaseTime = 30 * time.Second
)

// symptomState is what the daemon remembers in order to detect the conditions of package symptoms.
type symptomState struct {
	mu            sync.Mutex // guards the fields below
	losses        symptoms.Losses
	storedLosses  symptoms.ReportedLosses
	acceptUntil   time.Time
	inventory     symptoms.Inventory
	counted       *compose.Result // the build that inventory describes
	failingRoutes health.List
	rankedAt      time.Time
}

// observeSymptoms takes a sample, and returns the conditions. It needs no timer, because notifySystemd reads the status every second.
func (rp *reporter) observeSymptoms() health.List {
	s := &rp.symptoms
	s.mu.Lock()
	defer s.mu.Unlock()
	now := time.Now()
	if loop := rp.syncer.loop.Status(); loop.Result != nil && loop.Objects != nil && loop.Result != s.counted {
		if s.counted == nil {
			s.storedLosses, _ = statefile.Load(rp.lossFile(), statefile.JSON[symptoms.ReportedLosses]) // without the file, no loss is known
			s.losses.Restore(s.storedLosses)
		}
		s.counted = loop.Result
		s.inventory = symptoms.InventoryOf(loop.Result.Model, loop.Objects.Nodes)
	}
	if now.Sub(s.rankedAt) >= failingRoutesInterval {
		s.rankedAt = now
		meter := &rp.telemetry.traffic
		s.failingRoutes = symptoms.FailingRoutes(meter.Failing(maxFailingRoutes), meter.Failures(), rp.whyClosed)
	}
	if now.Before(s.acceptUntil) {
		s.losses.Accept()
	}
	losses := s.losses.Observe(now, s.inventory)
	if reported := s.losses.Reported(); reported != s.storedLosses {
		s.storedLosses = reported
		if err := statefile.Save(rp.lossFile(), reported, 0o640); err != nil {
			rp.env.log.Warn("a restart will forget the sudden loss of routes or endpoints", "err", err)
		}
	}
	return slices.Concat(losses, s.failingRoutes, rp.syncer.buildTimer.Conditions(now))
}

// lossFile is in the runtime folder, so that writing it cannot block the status on a slow disk.
func (rp *reporter) lossFile() string {
	return filepath.Join(rp.env.config.RuntimeDir, "admin", "losses.json")
}

// acceptLosses dismisses the current loss, and those of the given time from now on. It reports whether there was a loss.
func (s *symptomState) acceptLosses(during time.Duration) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.acceptUntil = time.Now().Add(during)
	return s.losses.Accept()
}

// whyClosed says why the gateway itself refuses the requests of a route, or returns "".
func (rp *reporter) whyClosed(key traffic.RouteKey) string {
	table, _ := rp.routeTable()
	return table.Closed(key)
}
