package reconcile

import (
	"net/netip"
	"sync"
	"testing"
	"time"

	"headgate/gateway/compose"
	"headgate/gateway/model"
	"headgate/gateway/problem"
	"headgate/gateway/snapshot"
	"headgate/internal/sorted"
)

type fakeChecker struct {
	changed  chan struct{}
	mu       sync.Mutex
	wanted   []*compose.Check
	verdicts []snapshot.Verdict
	delayed  []string
}

func (c *fakeChecker) Delayed() []string { return c.delayed }

func (c *fakeChecker) Changed() <-chan struct{} { return c.changed }

func (c *fakeChecker) SetChecks(checks sorted.List[*compose.Check]) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.wanted = checks.Slice()
}

func (c *fakeChecker) Verdicts() []snapshot.Verdict {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.verdicts
}

// healthCheckBuilder requests a health check for each virtual host.
//
// For each verdict, healthCheckBuilder adds a host "z-down-<upstream>", so that the test can see in nginx that the verdict has arrived. The
// list of hosts must be sorted, and the prefix "z-" puts these hosts last.
type healthCheckBuilder struct{ *fakeBuilder }

func (b healthCheckBuilder) Build(s *snapshot.Snapshot, now time.Time) *compose.Result {
	r := b.fakeBuilder.Build(s, now)
	for _, h := range r.Model.Hosts {
		r.HealthChecks = r.HealthChecks.With(&compose.Check{Upstream: model.UpstreamID(h.Name)})
	}
	for _, v := range s.HealthCheckResults {
		r.Model.Hosts = append(r.Model.Hosts, &model.Host{Name: model.HostName("z-down-" + v.Upstream)})
	}
	return r
}

// TestVerdictsReachTheProxy checks that the loop passes a build's health checks to the checker, and that a new verdict is pushed to
// nginx although no Kubernetes object has changed.
func TestVerdictsReachTheProxy(t *testing.T) {
	runScenario(t, func(t *testing.T, env *loopTestEnv) {
		checker := &fakeChecker{changed: make(chan struct{}, 1)}
		env.cfg.Checker = checker
		env.cfg.Builder = healthCheckBuilder{env.builder}
		env.startAndServe("a")
		checker.mu.Lock()
		if len(checker.wanted) != 1 || checker.wanted[0].Upstream != "a" {
			t.Errorf("the checker got %v, want one check for a", checker.wanted)
		}
		checker.verdicts = []snapshot.Verdict{{Upstream: "a", Address: netip.MustParseAddrPort("10.0.0.1:80"), Down: true}}
		checker.mu.Unlock()
		checker.changed <- struct{}{}
		env.settle()
		env.expectHostsAndEvents("a z-down-a", "push")
		state, err := env.loop.CurrentState(t.Context())
		if err != nil || len(state.Verdicts) != 1 {
			t.Errorf("the loop reports the verdicts %v, %v", state.Verdicts, err)
		}
	})
}

// The health checks in the namespace "slow" run late. The Service slow/web must get a single warning, although it has two checks.
// slow/unchecked has no checks and shop/web is in another namespace, so these two get no warning.
func TestLateChecksAreReportedOnTheirServices(t *testing.T) {
	s := &snapshot.Snapshot{}
	for _, key := range []snapshot.Key{
		{Namespace: "shop", Name: "web"}, {Namespace: "slow", Name: "unchecked"}, {Namespace: "slow", Name: "web"},
	} {
		s.Services = append(s.Services, &snapshot.Service{Key: key, UID: key.String()})
	}
	r := &compose.Result{HealthChecks: sorted.Of(
		&compose.Check{Upstream: "shop/web/80"},
		&compose.Check{Upstream: "slow/web/80"},
		&compose.Check{Upstream: "slow/web/443#policy"},
	)}
	l := &Loop{cfg: Config{Checker: &fakeChecker{delayed: []string{"slow"}}}}
	got := l.withLateCheckWarnings(r, s).Problems
	if len(got) != 1 {
		t.Fatalf("got the problems %+v, want one", got)
	}
	if got[0].Object.UID != "slow/web" || got[0].Reason != problem.HealthChecksLate || !got[0].Warning {
		t.Errorf("got %+v, want the warning HealthChecksLate on slow/web", got[0])
	}
}
