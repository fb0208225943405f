package lossguard

import (
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"testing"
	"time"

	networkingv1 "k8s.io/api/networking/v1"
	"pgregory.net/rapid"

	"headgate/gateway/snapshot"
	"headgate/internal/sorted"
)

// fakeCluster builds snapshots as a real source does: unchanged objects keep their pointers.
type fakeCluster struct {
	ingresses map[snapshot.Key]*snapshot.Ingress
	classes   map[snapshot.Key]*snapshot.IngressClass
	services  map[snapshot.Key]*snapshot.Service
	slices    map[snapshot.Key]*snapshot.EndpointSlice
}

// newCluster returns a cluster with n apps, numbered from 0. Each app has an Ingress with one path, a Service, and two endpoints.
func newCluster(n int) *fakeCluster {
	c := &fakeCluster{
		ingresses: map[snapshot.Key]*snapshot.Ingress{},
		classes:   map[snapshot.Key]*snapshot.IngressClass{},
		services:  map[snapshot.Key]*snapshot.Service{},
		slices:    map[snapshot.Key]*snapshot.EndpointSlice{},
	}
	c.classes[snapshot.Key{Name: "ours"}] = &snapshot.IngressClass{Name: "ours"}
	for i := range n {
		c.addApp(i)
	}
	return c
}

func appKey(i int) snapshot.Key { return snapshot.Key{Namespace: "n", Name: fmt.Sprintf("o%03d", i)} }

func (c *fakeCluster) addApp(i int) {
	class := "ours"
	meta := snapshot.Meta{Key: appKey(i)}
	c.ingresses[appKey(i)] = &snapshot.Ingress{Meta: meta, Spec: networkingv1.IngressSpec{
		IngressClassName: &class,
		Rules: []networkingv1.IngressRule{{IngressRuleValue: networkingv1.IngressRuleValue{HTTP: &networkingv1.HTTPIngressRuleValue{
			Paths: make([]networkingv1.HTTPIngressPath, 1),
		}}}},
	}}
	c.services[appKey(i)] = &snapshot.Service{Meta: meta}
	c.setEndpoints(i, 2)
}

func (c *fakeCluster) setEndpoints(app, count int) {
	slice := &snapshot.EndpointSlice{Key: appKey(app), Service: appKey(app)}
	for at := range count {
		slice.Endpoints = append(slice.Endpoints, snapshot.Endpoint{
			Addresses: []netip.Addr{netip.AddrFrom4([4]byte{10, 0, byte(app), byte(at)})}, Ready: true, Serving: true,
		})
	}
	c.slices[appKey(app)] = slice
}

// removeApps deletes the apps in the range [from, to).
func (c *fakeCluster) removeApps(from, to int) {
	for i := from; i < to; i++ {
		delete(c.ingresses, appKey(i))
		delete(c.services, appKey(i))
		delete(c.slices, appKey(i))
	}
}

func sortedValues[T any](m map[snapshot.Key]*T) []*T {
	var out []*T
	for _, k := range slices.SortedFunc(maps.Keys(m), snapshot.Key.Compare) {
		out = append(out, m[k])
	}
	return out
}

func (c *fakeCluster) snapshot() *snapshot.Snapshot {
	return &snapshot.Snapshot{
		Ingresses: sortedValues(c.ingresses), IngressClasses: sortedValues(c.classes), Services: sortedValues(c.services),
		EndpointSlices: sorted.Of(sortedValues(c.slices)...),
	}
}

// scenario runs a Filter on a fake cluster. The test controls the clock and the health of the connection.
type scenario struct {
	t *testing.T
	*fakeCluster
	filter *Filter
	now    time.Time
	health SourceHealth
}

// newScenario returns a healthy cluster whose apps have been served for a minute, by a filter with the default limits.
func newScenario(t *testing.T, apps int) *scenario {
	t.Helper()
	s := &scenario{t: t, fakeCluster: newCluster(apps), filter: NewFilter(Limits{}, Sizes{}), now: time.Unix(10_000, 0)}
	s.health = SourceHealth{Healthy: true, LastListingStart: s.now}
	s.pass()
	s.advance(time.Minute)
	s.expectServed(apps, 2*apps)
	return s
}

func (s *scenario) pass() *snapshot.Snapshot { return s.filter.Pass(s.now, s.snapshot(), s.health) }
func (s *scenario) advance(d time.Duration)  { s.now = s.now.Add(d) }
func (s *scenario) injectFault() {
	s.health.LastFault = s.now
	s.health.FaultReason = "a watch broke off"
}

func (s *scenario) expectServed(routes, endpoints int) {
	s.t.Helper()
	out := s.pass()
	if out == nil {
		s.t.Fatalf("nothing is passed, want %d routes", routes)
	}
	got := new(counter).measure(out)
	if got.Routes != routes || got.Endpoints != endpoints {
		s.t.Errorf("serves %s, want %d routes and %d endpoints", got, routes, endpoints)
	}
}

// The filter must hold deleted objects only if a mass deletion happens near a connection fault. By default, a mass deletion removes more
// than half of a count, such as the number of routes, and at least 10, within 5 seconds.
func TestLosses(t *testing.T) {
	for _, c := range []struct {
		name       string
		sinceFault time.Duration
		noFault    bool
		deleted    int
		wantHeld   bool
	}{
		{name: "all, while healthy", noFault: true, deleted: 40},
		{name: "all, long after a fault", sinceFault: faultWindow, deleted: 40},
		{name: "all, while a fault is still recent", sinceFault: faultWindow - 1, deleted: 40, wantHeld: true},
		{name: "all, at the moment of a fault", deleted: 40, wantHeld: true},
		{name: "half is not more than half", deleted: 20},
		{name: "more than half", deleted: 21, wantHeld: true},
	} {
		t.Run(c.name, func(t *testing.T) {
			s := newScenario(t, 40)
			if !c.noFault {
				s.injectFault()
			}
			s.advance(c.sinceFault)
			s.removeApps(0, c.deleted)
			left := 40 - c.deleted
			if c.wantHeld {
				s.expectServed(40, 80)
				report := s.filter.Report()
				deleted := Sizes{Routes: c.deleted, Endpoints: 2 * c.deleted, Services: c.deleted}
				if report.Held() != deleted || report.Now.Routes != left {
					t.Errorf("want %s held and %d routes left, got %+v", deleted, left, report)
				}
				if report.Why != "a watch broke off" {
					t.Errorf("want the fault as the reason, got %q", report.Why)
				}
				if !report.Until.Equal(s.now.Add(10 * time.Minute)) {
					t.Errorf("the hold lasts %v, want 10 minutes", report.Until.Sub(s.now))
				}
			} else {
				s.expectServed(left, 2*left)
				if s.filter.Holding() {
					t.Error("the filter holds objects, want none")
				}
			}
		})
	}
	t.Run("fewer than the minimum", func(t *testing.T) {
		s := newScenario(t, 4) // Even the largest count, eight endpoints, is below the minimum of 10.
		s.injectFault()
		s.removeApps(0, 4)
		s.expectServed(0, 0)
	})
	t.Run("the source cannot be read", func(t *testing.T) {
		s := newScenario(t, 40)
		s.health.Healthy = false
		s.removeApps(0, 40)
		s.expectServed(40, 80)
	})
	t.Run("bit by bit within the window", func(t *testing.T) {
		s := newScenario(t, 40)
		s.injectFault()
		for i := range 40 {
			s.removeApps(i, i+1)
			s.pass()
			s.advance(100 * time.Millisecond)
		}
		s.expectServed(40, 80)
	})
	t.Run("bit by bit, slower than the window", func(t *testing.T) {
		s := newScenario(t, 40)
		for i := range 40 {
			s.injectFault()
			s.removeApps(i, i+1)
			s.pass()
			s.advance(2 * time.Second)
		}
		// At most six endpoints are lost within any 5 s, which is below the minimum.
		if got := len(s.pass().Ingresses); got != 0 {
			t.Errorf("%d Ingresses are served, want none", got)
		}
	})
	t.Run("a fault that is reported after the loss brings the objects back", func(t *testing.T) {
		s := newScenario(t, 40)
		s.removeApps(0, 40)
		s.expectServed(0, 0)
		s.advance(time.Second)
		s.injectFault()
		s.expectServed(40, 80)
	})
	t.Run("slices that are emptied, and not removed", func(t *testing.T) {
		s := newScenario(t, 40)
		s.injectFault()
		for i := range 40 {
			s.setEndpoints(i, 0)
		}
		s.expectServed(40, 80)
	})
	t.Run("deleting the IngressClass counts as losing its routes", func(t *testing.T) {
		s := newScenario(t, 40)
		s.injectFault()
		clear(s.classes)
		s.expectServed(40, 80)
	})
	t.Run("services alone", func(t *testing.T) {
		s := newScenario(t, 40)
		s.injectFault()
		clear(s.services)
		if got := len(s.pass().Services); got != 40 {
			t.Errorf("%d Services are served, want all 40", got)
		}
	})
	t.Run("a rollout is no loss", func(t *testing.T) {
		s := newScenario(t, 40)
		s.injectFault()
		s.removeApps(0, 40)
		for i := 100; i < 140; i++ {
			s.addApp(i)
		}
		s.expectServed(40, 80)
		if s.filter.Holding() {
			t.Error("the filter holds objects although the counts have not dropped")
		}
	})
}

func TestNewObjectsAreServedDuringAHold(t *testing.T) {
	s := newScenario(t, 40)
	s.injectFault()
	s.removeApps(0, 30)
	s.expectServed(40, 80)
	s.addApp(50)
	s.setEndpoints(35, 5)
	s.expectServed(41, 85) // one more app with two endpoints, and three more endpoints in app 35
	s.addApp(3)            // App 3 returns to the cluster. It was being held, so the served counts do not change.
	s.expectServed(41, 85)
	// Held is the net drop of each count, so the new app 50 lowers it too. The cluster had 40 apps, and has 12: the apps 30 to 39, app 50
	// and app 3.
	const wantHeld = 40 - 12
	if got := s.filter.Report().Held().Routes; got != wantHeld {
		t.Errorf("%d routes are held, want %d", got, wantHeld)
	}
	s.removeApps(36, 40) // The fault is still recent, so these deletions are held too.
	s.expectServed(41, 85)
	s.advance(time.Hour)
	// A full listing of the cluster began a minute ago. That is long after the fault, so the listing confirms the deletions.
	s.health.LastListingStart = s.now.Add(-time.Minute)
	s.expectServed(8, 2*8+3) // The hold is over. Eight apps remain, and app 35 has three extra endpoints.
}

// A hold must restore only the objects that were deleted in the few seconds before it began. App 20 was deleted an hour earlier, and must
// stay deleted no matter how briefly it existed.
func TestHoldDoesNotRestoreOldDeletions(t *testing.T) {
	for _, lifetime := range []time.Duration{time.Millisecond, 2 * time.Second} {
		s := newScenario(t, 20)
		// The filter restores objects from recent snapshots that it has saved (checkpoints). Wait, so that it saves a new one.
		s.advance(2 * time.Second)
		s.addApp(20)
		s.expectServed(21, 42)
		s.advance(lifetime)
		s.removeApps(20, 21)
		s.expectServed(20, 40)
		s.advance(time.Hour)
		s.injectFault()
		s.removeApps(0, 15)
		s.expectServed(20, 40)
	}
}

func TestHowAHoldEnds(t *testing.T) {
	startHold := func(t *testing.T, deletedApps int) *scenario {
		s := newScenario(t, 40)
		s.injectFault()
		s.removeApps(0, deletedApps)
		s.expectServed(40, 80)
		return s
	}
	expectReleased := func(t *testing.T, s *scenario, want ReleaseReason) {
		t.Helper()
		if s.filter.Holding() || s.filter.LastReleaseReason() != want {
			t.Errorf("holding %v, ended as %q, want %q", s.filter.Holding(), s.filter.LastReleaseReason(), want)
		}
	}
	t.Run("they come back", func(t *testing.T) {
		s := startHold(t, 40)
		for i := range 40 {
			s.addApp(i)
		}
		s.expectServed(40, 80)
		expectReleased(t, s, CameBack)
	})
	t.Run("the time is over", func(t *testing.T) {
		s := startHold(t, 40)
		for range 10*60 - 1 {
			s.advance(time.Second)
			s.injectFault() // The faults continue throughout the 10 minutes.
			s.expectServed(40, 80)
		}
		s.advance(time.Second)
		s.injectFault()
		s.expectServed(0, 0)
		expectReleased(t, s, HoldExpired)
		s.advance(time.Second)
		s.injectFault()
		s.expectServed(0, 0) // The released objects must not be held again.
	})
	t.Run("accepted", func(t *testing.T) {
		s := startHold(t, 40)
		s.filter.Accept()
		s.injectFault()
		s.expectServed(0, 0)
		expectReleased(t, s, Accepted)
	})
	// The next tests simulate a full listing of the cluster by setting LastListingStart.
	t.Run("a listing without a recent fault confirms the loss", func(t *testing.T) {
		s := startHold(t, 30)
		s.advance(faultWindow + time.Second)
		s.expectServed(40, 80) // A stable connection alone does not confirm the loss; a fresh listing does.
		s.health.LastListingStart = s.now
		s.expectServed(10, 20)
		expectReleased(t, s, Confirmed)
	})
	t.Run("a listing from before the loss confirms nothing", func(t *testing.T) {
		s := startHold(t, 30)
		s.health.LastListingStart = s.now // the clock has not moved since the loss, so this listing did not start after it
		s.advance(5 * time.Minute)
		s.expectServed(40, 80)
	})
	t.Run("a listing soon after a fault confirms nothing", func(t *testing.T) {
		s := startHold(t, 30)
		s.advance(time.Minute)
		s.injectFault()
		s.advance(faultWindow - time.Second)
		s.health.LastListingStart = s.now // 29 s after the fault, which still counts as recent
		s.advance(5 * time.Minute)
		s.expectServed(40, 80)
	})
	t.Run("no listing confirms a total loss, so the hold lasts until its timeout", func(t *testing.T) {
		s := startHold(t, 40)
		s.advance(5 * time.Minute)
		s.health.LastListingStart = s.now
		s.expectServed(40, 80)
		s.advance(5 * time.Minute)
		s.expectServed(0, 0)
		expectReleased(t, s, HoldExpired)
	})
}

// The previous process served 40 apps. A suspicious first snapshot with far fewer must be withheld as a whole: Pass returns nil,
// and the proxy keeps the state that it already has.
func TestFirstSnapshotAfterRestart(t *testing.T) {
	start := func(t *testing.T, apps int) *scenario {
		s := &scenario{t: t, fakeCluster: newCluster(apps), now: time.Unix(10_000, 0)}
		s.filter = NewFilter(Limits{}, Sizes{Routes: 40, Endpoints: 80, Services: 40})
		s.health = SourceHealth{Healthy: true, IsRemote: true, LastListingStart: s.now}
		return s
	}
	expectWithheld := func(t *testing.T, s *scenario) {
		t.Helper()
		if out := s.pass(); out != nil || !s.filter.Report().Withheld {
			t.Fatalf("passed %v, %+v", out, s.filter.Report())
		}
	}
	t.Run("enough is left", func(t *testing.T) {
		start(t, 20).expectServed(20, 40)
	})
	t.Run("an empty cluster is not believed", func(t *testing.T) {
		s := start(t, 0)
		expectWithheld(t, s)
		s.advance(9 * time.Minute)
		// As long as the cluster is empty, not even a new listing ends the hold. Only the timeout of 10 minutes does.
		s.health.LastListingStart = s.now.Add(-time.Minute)
		expectWithheld(t, s)
		s.advance(time.Minute)
		s.expectServed(0, 0)
	})
	t.Run("a much smaller cluster is withheld until a listing confirms it", func(t *testing.T) {
		s := start(t, 10)
		expectWithheld(t, s)
		s.advance(time.Minute)
		expectWithheld(t, s)
		s.health.LastListingStart = s.now
		s.expectServed(10, 20)
	})
	t.Run("an empty cluster is served once its objects are back", func(t *testing.T) {
		s := start(t, 0)
		expectWithheld(t, s)
		s.fakeCluster = newCluster(30)
		s.expectServed(30, 60)
	})
	t.Run("accepted", func(t *testing.T) {
		s := start(t, 0)
		expectWithheld(t, s)
		s.filter.Accept()
		s.expectServed(0, 0)
	})
	t.Run("the administrator's own files are believed", func(t *testing.T) {
		s := start(t, 1)
		s.health.IsRemote = false // the source is a local folder, and not an API server
		s.expectServed(1, 2)
	})
	t.Run("an empty local folder is withheld if the source reports a fault", func(t *testing.T) {
		s := start(t, 0)
		s.health.IsRemote = false
		s.injectFault()
		expectWithheld(t, s)
	})
	t.Run("nothing is remembered", func(t *testing.T) {
		s := start(t, 0)
		s.filter = NewFilter(Limits{}, Sizes{})
		s.expectServed(0, 0)
	})
}

// After any random sequence of changes and faults, these invariants must hold:
//   - The incremental counts equal a count from scratch.
//   - Each EndpointSlice of the source is served in its current version, or in an older one with more endpoints.
//   - No deleted Ingress is served for much longer than Limits.MaxHoldTime.
//   - If nothing is held, the output is the input.
func TestInvariantsUnderRandomChanges(t *testing.T) {
	rapid.Check(t, func(r *rapid.T) {
		c := newCluster(30)
		filter := NewFilter(Limits{Minimum: 5, MaxHoldTime: time.Minute}, Sizes{})
		now := time.Unix(10_000, 0)
		health := SourceHealth{Healthy: true, LastListingStart: now}
		lastSeen := map[*snapshot.Ingress]time.Time{}
		for range rapid.IntRange(1, 40).Draw(r, "steps") {
			now = now.Add(time.Duration(rapid.IntRange(1, 20_000).Draw(r, "ms")) * time.Millisecond)
			app := rapid.IntRange(0, 29).Draw(r, "at")
			switch rapid.IntRange(0, 7).Draw(r, "what") {
			case 0, 1:
				c.removeApps(app, min(30, app+rapid.IntRange(1, 30).Draw(r, "many")))
			case 2:
				c.addApp(app)
			case 3:
				if c.slices[appKey(app)] != nil {
					c.setEndpoints(app, rapid.IntRange(0, 4).Draw(r, "endpoints"))
				}
			case 4:
				health.LastFault, health.FaultReason = now, "x"
			case 5:
				health.Healthy = !health.Healthy
			case 6:
				health.LastListingStart = now
			case 7:
				filter.Accept()
			}
			input := c.snapshot()
			for _, ingress := range input.Ingresses {
				lastSeen[ingress] = now
			}
			out := filter.Pass(now, input, health)
			if got, want := filter.inputSizes, new(counter).measure(input); got != want {
				r.Fatalf("counted %s, from scratch %s", got, want)
			}
			if got, want := filter.outputSizes, new(counter).measure(out); got != want {
				r.Fatalf("counted %s of the output, from scratch %s", got, want)
			}
			served := map[snapshot.Key]*snapshot.EndpointSlice{}
			for o := range out.EndpointSlices.All() {
				served[o.Key] = o
			}
			for o := range input.EndpointSlices.All() {
				got := served[o.Key]
				if got == nil {
					r.Fatalf("%s is not served", o.Key)
				}
				if got != o && countEndpoints(got) <= countEndpoints(o) {
					r.Fatalf("%s is served in an old version that has no additional endpoints: %v", o.Key, got)
				}
			}
			for _, ingress := range out.Ingresses {
				// The hold lasts a minute. Add one step of up to 20 s, and the window before the hold in which deletions are added up.
				if gone := now.Sub(lastSeen[ingress]); gone > time.Minute+20*time.Second+filter.limits.Window {
					r.Fatalf("%s is served %s after it was gone", ingress.Key, gone)
				}
			}
			if !filter.Holding() && out != input {
				r.Fatal("nothing is held, and yet something else is served")
			}
			if again := filter.Pass(now, input, health); again != out {
				r.Fatal("passing the same snapshot again gives a different result")
			}
		}
	})
}

// Losing 12 of 100 apps is no mass deletion, unless those 12 are all the Services of the type LoadBalancer.
func TestLoadBalancersAreCountedSeparately(t *testing.T) {
	s := newScenario(t, 100)
	for i := range 12 {
		s.services[appKey(i)] = &snapshot.Service{Key: appKey(i), LoadBalancer: &snapshot.LoadBalancer{}}
	}
	s.pass()
	s.injectFault()
	s.removeApps(0, 12)
	if got := len(s.pass().Services); got != 100 {
		t.Errorf("%d Services are served: the loss of all load balancers was believed", got)
	}
}

// Losing headgate's GatewayClass would disable all 20 routes, so the class must be held. Another controller's class is not held.
func TestRoutesAreLostWithTheirGatewayClass(t *testing.T) {
	class := &snapshot.GatewayClass{}
	class.Name = "edge"
	class.Spec.ControllerName = "example.org/ours"
	gateway := &snapshot.Gateway{}
	gateway.Spec.GatewayClassName = "edge"
	complete := snapshot.Snapshot{GatewayClasses: []*snapshot.GatewayClass{class}, Gateways: []*snapshot.Gateway{gateway}}
	for i := range 20 {
		complete.HTTPRoutes = append(complete.HTTPRoutes, &snapshot.HTTPRoute{Key: appKey(i)})
	}
	now := time.Unix(10_000, 0)
	withoutClass := complete
	withoutClass.GatewayClasses = nil
	for controller, want := range map[string]int{"example.org/ours": 1, "example.org/other": 0} {
		f := NewFilter(Limits{Controllers: []string{controller}}, Sizes{})
		f.Pass(now, &complete, SourceHealth{Healthy: true})
		if got := len(f.Pass(now, &withoutClass, SourceHealth{Healthy: false}).GatewayClasses); got != want {
			t.Errorf("as %s: %d classes are served, want %d", controller, got, want)
		}
	}
}
