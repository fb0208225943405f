package lossguard

import (
	"bytes"
	"context"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"headgate/gateway/snapshot"
	"headgate/internal/wakeup"
)

type fakeSource struct {
	changed chan struct{}

	mu       sync.Mutex
	snap     *snapshot.Snapshot
	complete bool
	health   SourceHealth
	relists  int
}

func (s *fakeSource) Changed() <-chan struct{} { return s.changed }

func (s *fakeSource) Snapshot() (*snapshot.Snapshot, bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.snap, s.complete
}

func (s *fakeSource) Health() SourceHealth {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.health
}

// Relist simulates a successful fresh listing.
func (s *fakeSource) Relist() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.relists++
	s.health.LastListingStart = time.Now()
}

// edit changes the source, signals the change, and waits until the guard has reacted.
func (s *fakeSource) edit(f func()) {
	s.mu.Lock()
	f()
	s.mu.Unlock()
	wakeup.Send(s.changed)
	synctest.Wait()
}

// withGuard runs a test on a fake clock, with a running guard whose source has 40 apps. Each app has one route, one Service and two
// endpoints.
func withGuard(t *testing.T, config Config, test func(guard *Guard, source *fakeSource, c *fakeCluster)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(40)
		source := &fakeSource{changed: make(chan struct{}, 1), snap: c.snapshot(), complete: true}
		source.health = SourceHealth{Healthy: true, LastListingStart: time.Now()}
		config.Source = source
		config.Health = source.Health
		config.Relist = source.Relist
		guard := New(config)
		ctx, cancel := context.WithCancel(t.Context())
		ended := make(chan error, 1)
		go func() { ended <- guard.Run(ctx) }()
		test(guard, source, c)
		cancel()
		if err := <-ended; err != nil {
			t.Errorf("Run: %v", err)
		}
	})
}

const noSnapshot = -1

// Tests also call servedRoutes to make the guard read its first snapshot.
func servedRoutes(t *testing.T, guard *Guard) int {
	t.Helper()
	s, complete := guard.Snapshot()
	if !complete {
		return noSnapshot
	}
	return len(s.Ingresses)
}

func takeSignal(guard *Guard) bool {
	select {
	case <-guard.Changed():
		return true
	default:
		return false
	}
}

func expectSignalAndRoutes(t *testing.T, guard *Guard, want int) {
	t.Helper()
	signaled := takeSignal(guard)
	if !signaled {
		t.Error("the guard has not signaled a change")
	}
	if got := servedRoutes(t, guard); got != want {
		t.Errorf("%d routes are served, want %d", got, want)
	}
}

func advanceClock(d time.Duration) {
	synctest.Sleep(d)
}

// 30 of 40 apps vanish during a connection fault. After 30 s without faults, the guard must request one relist, which confirms the loss.
func TestGuardRelistsAndThenReleases(t *testing.T) {
	var logged bytes.Buffer
	withGuard(t, Config{Logger: slog.New(slog.NewTextHandler(&logged, nil))}, func(guard *Guard, source *fakeSource, c *fakeCluster) {
		if got := servedRoutes(t, guard); got != 40 {
			t.Fatalf("%d routes are served, want 40", got)
		}
		advanceClock(time.Hour)
		c.removeApps(0, 30)
		source.edit(func() {
			source.snap = c.snapshot()
			source.health.LastFault = time.Now()
			source.health.FaultReason = "a watch broke off"
		})
		expectSignalAndRoutes(t, guard, 40)
		if got := guard.Condition(); got.Held().Routes != 30 || got.Holds != 1 || got.Age != 0 {
			t.Errorf("condition %+v, want one new hold of 30 routes", got)
		}
		advanceClock(20 * time.Second)
		if source.relists != 0 {
			t.Error("the guard relists before the connection is stable")
		}
		if got := guard.Condition().Age; got < 20*time.Second || got > 21*time.Second {
			t.Errorf("the served state has the age %s, want about 20 s", got)
		}
		advanceClock(15 * time.Second) // The fault is now 35 s old, so the connection counts as stable.
		if source.relists != 1 {
			t.Errorf("%d relists, want 1", source.relists)
		}
		expectSignalAndRoutes(t, guard, 10)
		advanceClock(time.Hour)
		if source.relists != 1 || takeSignal(guard) {
			t.Error("the guard relists or signals although nothing is held")
		}
	})
	for _, want := range []string{
		`level=WARN msg="the source suddenly lists far fewer objects; still serving the old ones" had="40 routes, 80 endpoints, ` +
			`40 services" has="10 routes, 20 endpoints, 10 services" why="a watch broke off"`,
		`level=INFO msg="serving what the source lists again" why="a complete and error-free reading of the source confirms that they are gone"`,
	} {
		if strings.Count(logged.String(), want) != 1 {
			t.Errorf("want once %s in\n%s", want, logged.String())
		}
	}
}

// The objects vanish while the connection seems healthy, so the guard passes the deletion on. When a fault shows right afterwards, the
// guard must serve the objects again.
func TestFaultReportedAfterTheLossStartsAHold(t *testing.T) {
	withGuard(t, Config{}, func(guard *Guard, source *fakeSource, c *fakeCluster) {
		servedRoutes(t, guard)
		advanceClock(time.Hour)
		c.removeApps(0, 40)
		source.edit(func() { source.snap = c.snapshot() })
		if got := servedRoutes(t, guard); got != 0 {
			t.Fatalf("%d routes are held although the connection is healthy", got)
		}
		takeSignal(guard) // discards the signal for the deletion
		// The source does not signal this fault, so the guard must notice it by polling.
		source.mu.Lock()
		source.health.Healthy = false
		source.mu.Unlock()
		advanceClock(2 * time.Second)
		expectSignalAndRoutes(t, guard, 40)
	})
}

func TestAcceptReleasesHeldObjects(t *testing.T) {
	withGuard(t, Config{}, func(guard *Guard, source *fakeSource, c *fakeCluster) {
		servedRoutes(t, guard)
		if got := guard.Accept(); !got.Since.IsZero() {
			t.Errorf("accepted %+v, although nothing is held", got)
		}
		c.removeApps(0, 40)
		source.edit(func() {
			source.snap = c.snapshot()
			source.health.Healthy = false
		})
		if got := servedRoutes(t, guard); got != 40 {
			t.Fatalf("%d routes are served, want all 40 to be held", got)
		}
		takeSignal(guard)
		if got := guard.Accept(); got.Before.Routes != 40 || got.Now.Routes != 0 {
			t.Errorf("accepted %+v", got)
		}
		expectSignalAndRoutes(t, guard, 0)
		if got := guard.Condition(); !got.Since.IsZero() {
			t.Errorf("the hold continues after Accept: %+v", got)
		}
	})
}

// The guard saves the numbers of its routes, endpoints, Services and Secrets in a file. If the source is empty after a restart, the file
// reveals the loss. The guard has no old objects to serve then, so it "withholds" the snapshot: for ten minutes, it passes on none at all.
// The file applies only to the same source, which Config.Identity names. The test has the sources "a" and "b".
func TestGuardRemembersOverARestart(t *testing.T) {
	file := filepath.Join(t.TempDir(), "lossguard.json")
	run := func(identity string, test func(guard *Guard, source *fakeSource, c *fakeCluster)) {
		withGuard(t, Config{File: file, Identity: identity}, test)
	}
	// Each call of run is one lifetime of the daemon. The first serves 40 apps, and saves their counts when it ends.
	run("a", func(guard *Guard, _ *fakeSource, _ *fakeCluster) { servedRoutes(t, guard) })
	text, err := os.ReadFile(file)
	if err != nil || !strings.Contains(string(text), `"sizes":{"routes":40,"endpoints":80,"services":40,"secrets":0}`) {
		t.Fatalf("%s, %v", text, err)
	}
	emptyWithFault := func(source *fakeSource) {
		source.edit(func() {
			source.snap = &snapshot.Snapshot{}
			source.complete = true
			source.health.LastFault = time.Now()
			source.health.FaultReason = "the start"
		})
	}
	run("b", func(guard *Guard, source *fakeSource, _ *fakeCluster) { // The saved counts do not apply to another source.
		emptyWithFault(source)
		if got := servedRoutes(t, guard); got != 0 {
			t.Errorf("%d routes are served, want the empty snapshot to be passed on", got)
		}
	})
	// Restore the counts that the first run saved for the source "a".
	if err := os.WriteFile(file, text, 0o600); err != nil {
		t.Fatal(err)
	}
	run("a", func(guard *Guard, source *fakeSource, _ *fakeCluster) {
		emptyWithFault(source)
		if got := servedRoutes(t, guard); got != noSnapshot {
			t.Fatalf("an empty first snapshot is served: %d routes", got)
		}
		if got := guard.Condition(); !got.Withheld || got.Held().Routes != 40 {
			t.Errorf("condition %+v", got)
		}
		advanceClock(5 * time.Minute)
		if got := servedRoutes(t, guard); got != noSnapshot {
			t.Fatalf("%d routes are served after 5 minutes, want the snapshot to be still withheld", got)
		}
		advanceClock(6 * time.Minute)
		if got := servedRoutes(t, guard); got != 0 {
			t.Errorf("%d routes are served after 11 minutes, want the empty snapshot to be passed on", got)
		}
	})
	if err := os.WriteFile(file, []byte("{"), 0o600); err != nil {
		t.Fatal(err)
	}
	run("a", func(guard *Guard, source *fakeSource, _ *fakeCluster) { // A damaged file is ignored.
		emptyWithFault(source)
		if got := servedRoutes(t, guard); got != 0 {
			t.Errorf("%d routes are served, want the empty snapshot to be passed on", got)
		}
	})
}

func TestStaleStateIsReportedButStillServed(t *testing.T) {
	var logged bytes.Buffer
	withGuard(t, Config{MaxAge: time.Hour, Logger: slog.New(slog.NewTextHandler(&logged, nil))},
		func(guard *Guard, source *fakeSource, _ *fakeCluster) {
			servedRoutes(t, guard)
			advanceClock(2 * time.Hour)
			if got := guard.Condition(); got.Age != 0 || got.TooOld {
				t.Errorf("healthy: %+v", got)
			}
			source.edit(func() { source.health.Healthy = false })
			advanceClock(30 * time.Minute)
			if got := guard.Condition(); got.Age.Round(time.Minute) != 30*time.Minute || got.TooOld {
				t.Errorf("after 30 minutes: %+v", got)
			}
			advanceClock(31 * time.Minute)
			if got := guard.Condition(); !got.TooOld || got.MaxAge != time.Hour {
				t.Errorf("after an hour: %+v", got)
			}
			if got := servedRoutes(t, guard); got != 40 {
				t.Errorf("a stale state must still be served, got %d routes", got)
			}
			source.edit(func() { source.health.Healthy = true })
			advanceClock(2 * time.Second)
			if got := guard.Condition(); got.Age != 0 || got.TooOld {
				t.Errorf("healthy again: %+v", got)
			}
		})
	for _, want := range []string{
		`level=ERROR msg="the served state is older than lossGuard.maxAge: still serving it"`, `level=INFO msg="what is served is current again"`,
	} {
		if strings.Count(logged.String(), want) != 1 {
			t.Errorf("want once %s in\n%s", want, logged.String())
		}
	}
}

func TestNothingIsCompleteBeforeTheSourceIs(t *testing.T) {
	withGuard(t, Config{}, func(guard *Guard, source *fakeSource, _ *fakeCluster) {
		source.edit(func() { source.complete = false })
		if got := servedRoutes(t, guard); got != noSnapshot {
			t.Errorf("%d routes are served, want no snapshot", got)
		}
	})
}

// With a minimum of 1000, a loss of 10 apps passes. After SetLimits has lowered the minimum, a second loss of that size must be held.
func TestSetLimitsTakesEffect(t *testing.T) {
	withGuard(t, Config{Limits: Limits{Minimum: 1000}}, func(guard *Guard, source *fakeSource, c *fakeCluster) {
		before := servedRoutes(t, guard)
		c.removeApps(0, 10)
		source.edit(func() {
			source.snap = c.snapshot()
			source.health.Healthy = false
		})
		if got := servedRoutes(t, guard); got != before-10 {
			t.Fatalf("%d routes of %d: a loss below the minimum must not be held", got, before)
		}
		takeSignal(guard)
		guard.SetLimits(Limits{Minimum: 5, Percent: 1, MaxHoldTime: time.Minute}, time.Hour)
		if !takeSignal(guard) || guard.Condition().MaxAge != time.Hour {
			t.Errorf("SetLimits must signal a change and set MaxAge: %+v", guard.Condition())
		}
		c.removeApps(10, 20)
		source.edit(func() { source.snap = c.snapshot() })
		if got := servedRoutes(t, guard); got <= before-20 {
			t.Errorf("%d routes of %d: the loss is not held", got, before)
		}
	})
}

// When the kubeconfig changes to another cluster, the guard must drop the objects that it holds for the old cluster.
func TestObjectsOfAnotherClusterAreNeverHeld(t *testing.T) {
	config := Config{IdentityOf: func(s *snapshot.Snapshot) string { return s.Kubeconfig }}
	withGuard(t, config, func(guard *Guard, source *fakeSource, _ *fakeCluster) {
		before := servedRoutes(t, guard)
		source.edit(func() {
			source.health.Healthy = false
			source.snap = newCluster(2).snapshot()
		})
		if got := servedRoutes(t, guard); got != before {
			t.Fatalf("%d routes are served after a doubtful loss, want %d", got, before)
		}
		otherCluster := newCluster(3).snapshot()
		otherCluster.Kubeconfig = "/etc/headgate/green"
		source.edit(func() { source.snap = otherCluster })
		if got, _ := guard.Snapshot(); got != otherCluster {
			t.Errorf("%d Ingresses are served, want only the 3 of the new cluster", len(got.Ingresses))
		}
	})
}
