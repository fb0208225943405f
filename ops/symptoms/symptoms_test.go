package symptoms

import (
	"slices"
	"strings"
	"testing"
	"time"

	"headgate/gateway/model"
	"headgate/gateway/snapshot"
	"headgate/internal/health"
)

// Each case feeds a series of route counts to the detector, and checks whether a loss is reported after the last count. A loss means that
// more than half of the routes vanish within 5 minutes. At least 10 routes must vanish, or at least 2 if no route remains. The report
// expires after 30 minutes, unless no route is left.
func TestOnlyASuddenLargeLossIsReported(t *testing.T) {
	for _, c := range []struct {
		name        string
		interval    time.Duration
		routeCounts []int
		wantReport  bool
	}{
		{"at once", time.Second, []int{100, 49}, true},
		{"in steps", time.Minute, []int{100, 80, 60, 40}, true},
		{"exactly half", time.Second, []int{100, 50}, false},
		{"a slow decline", 4 * time.Minute, []int{100, 80, 60, 40, 30}, false},
		{"a small site shrinks", time.Second, []int{6, 1}, false},
		{"a small site vanishes", time.Second, []int{3, 0}, true},
		{"a new host", time.Second, []int{0, 0}, false},
		{"the routes return", time.Second, []int{100, 0, 90}, false},
		// In the next three cases, 100 routes drop to 10 or to 0, and stay there for 20 or 40 minutes.
		{"the report outlasts the 5-minute window", time.Minute, append([]int{100}, slices.Repeat([]int{10}, 20)...), true},
		{"a partial loss expires", time.Minute, append([]int{100}, slices.Repeat([]int{10}, 40)...), false},
		{"a total loss stays", time.Minute, append([]int{100}, make([]int, 40)...), true},
	} {
		var detector LossDetector
		var conditions health.List
		now := time.Now()
		for _, routes := range c.routeCounts {
			now = now.Add(c.interval)
			conditions = detector.Observe(now, Inventory{Routes: routes})
		}
		if conditions.Has(health.MostRoutesLost) != c.wantReport {
			t.Errorf("%s: got %q", c.name, conditions.Messages())
		}
	}
}

func TestNodesThatAreNotReadyExplainMissingEndpoints(t *testing.T) {
	// The host serves three routes that have no endpoints, and neither of the two nodes is Ready.
	served := InventoryOf(new(model.Model), []*snapshot.Node{{Ready: false}, {Ready: false}})
	served.Routes = 3
	served.Upstreams = 3
	got := new(LossDetector).Observe(time.Now(), served).Messages()
	if !slices.Equal(got, []string{"no route has an endpoint, and no node is Ready"}) {
		t.Errorf("got %q", got)
	}
}

// A build (one computation of the routes) counts as slow after 10 seconds, and stays reported for 5 minutes after it ends.
func TestASlowBuildIsReportedWhileItRunsAndForAWhileAfter(t *testing.T) {
	var timer BuildTimer
	start := time.Now()
	wantConditions := func(sinceStart time.Duration, count int) {
		t.Helper()
		if got := timer.Conditions(start.Add(sinceStart)); len(got) != count {
			t.Errorf("after %s: got %q", sinceStart, got.Messages())
		}
	}
	timer.Start(start)
	wantConditions(9*time.Second, 0)
	wantConditions(11*time.Second, 1)
	timer.Stop(start.Add(time.Minute))
	wantConditions(5*time.Minute, 1)
	wantConditions(7*time.Minute, 0)
}

func TestAFullConntrackTableIsNoReasonToAcceptLostEndpoints(t *testing.T) {
	var detector LossDetector
	now := time.Now()
	detector.Observe(now, Inventory{Endpoints: 16})
	for isFull, wantAdvice := range map[bool]string{true: "conntrack table is full", false: "headgate accept"} {
		got := strings.Join(detector.Observe(now, Inventory{Endpoints: 1, ConntrackIsFull: isFull}).Messages(), "")
		if !strings.Contains(got, wantAdvice) || strings.Contains(got, "accept") == isFull {
			t.Errorf("got %q, want only the advice %q", got, wantAdvice)
		}
	}
}
