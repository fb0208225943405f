package reconcile

import (
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"headgate/gateway/compose"
	"headgate/gateway/model"
	"headgate/gateway/problem"
	"headgate/gateway/snapshot"
	"headgate/internal/sorted"
)

// fakeCluster is an API server that has not answered for some objects.
type fakeCluster struct {
	mu      sync.Mutex
	unread  []problem.Ref
	failing bool
}

func (c *fakeCluster) Unread() []problem.Ref {
	c.mu.Lock()
	defer c.mu.Unlock()
	return slices.Clone(c.unread)
}

func (c *fakeCluster) Answers() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return !c.failing
}

func (c *fakeCluster) Want([]snapshot.Key) bool { return len(c.Unread()) == 0 }

func (c *fakeCluster) change(f func()) {
	c.mu.Lock()
	defer c.mu.Unlock()
	f()
}

func usersSecret() problem.Ref {
	return problem.Ref{Kind: "Secret", Key: snapshot.Key{Namespace: "shop", Name: "users"}}
}

// closingBuilder drops all hosts while the Secret shop/users is unread. Like the real Builder, it then has only the kept upstreams.
type closingBuilder struct {
	*fakeBuilder
	cluster *fakeCluster
}

func (b closingBuilder) Build(s *snapshot.Snapshot, now time.Time) *compose.Result {
	r := b.fakeBuilder.Build(s, now)
	r.BackendSecrets = []snapshot.Key{usersSecret().Key}
	if slices.Contains(b.cluster.Unread(), usersSecret()) {
		r.Problems = []problem.Problem{{Missing: usersSecret(), Message: "it does not exist"}}
		r.Model.Hosts = nil
		if len(b.keptUpstreams) == 0 {
			r.Model.Upstreams = sorted.List[*model.Upstream]{}
		}
	}
	return r
}

// restartWithUnread serves the host "a", and restarts the daemon beside an API server that does not answer for unread.
func restartWithUnread(env *loopTestEnv, unread problem.Ref) *fakeCluster {
	services := map[string]string{"a": "web"}
	env.builder.servicesByHost = services
	env.startAndServe("a*1")
	env.stop()
	env.newDaemon("restarted")
	cluster := &fakeCluster{unread: []problem.Ref{unread}}
	env.builder.servicesByHost = services
	env.cfg.Cluster, env.cfg.Secrets, env.cfg.Builder = cluster, cluster, closingBuilder{env.builder, cluster}
	env.start()
	env.source.setIngresses("a*1", "b")
	return cluster
}

func (e *loopTestEnv) storedObject(key string) string {
	e.nginx.mu.Lock()
	defer e.nginx.mu.Unlock()
	return e.nginx.dict.bodies[e.nginx.dict.pointers[key]]
}

func TestTheStoredStateServesUntilEverythingIsRead(t *testing.T) {
	runScenario(t, func(t *testing.T, env *loopTestEnv) {
		cluster := restartWithUnread(env, usersSecret())
		cluster.change(func() { cluster.failing = true })
		env.wait(10 * unreadTimeout)
		env.expectHostsAndEvents("a")
		if s := env.loop.Status(); s.Synced || !s.LastKnownGood || !slices.Equal(s.WaitsFor, []string{"Secret shop/users"}) {
			t.Errorf("synced: %t, last known good: %t, waits for %q", s.Synced, s.LastKnownGood, s.WaitsFor)
		}

		env.source.setIngresses("a*2", "b")
		env.settle()
		env.expectHostsAndEvents("a", "push")
		if upstream := env.storedObject("upstream/ns/web/80"); !strings.Contains(upstream, "10.0.0.2") {
			t.Errorf("the stored upstream lacks the new endpoint: %s", upstream)
		}

		cluster.change(func() { cluster.unread = nil })
		env.wait(fetchTimeout)
		env.expectHostsAndEvents("a b", "push")
		if s := env.loop.Status(); !s.Synced || s.WaitsFor != nil || env.builder.keptUpstreams != nil {
			t.Errorf("synced: %t, waits for %q, keeps %q", s.Synced, s.WaitsFor, env.builder.keptUpstreams)
		}
	})
}

func TestOnlyTheTimeInWhichTheAPIServerAnswersEndsTheWait(t *testing.T) {
	runScenario(t, func(t *testing.T, env *loopTestEnv) {
		cluster := restartWithUnread(env, usersSecret())
		env.wait(unreadTimeout / 2)
		cluster.change(func() { cluster.failing = true })
		env.wait(unreadTimeout)
		cluster.change(func() { cluster.failing = false })
		env.wait(unreadTimeout - 2*fetchTimeout)
		env.expectHostsAndEvents("a")
		env.wait(3 * fetchTimeout)
		env.expectHostsAndEvents("", "push")
		if problems := env.loop.Status().Problems; len(problems) != 1 ||
			!strings.Contains(problems[0].Message, "shop/users has not been read yet") {
			t.Errorf("problems: %+v", problems)
		}
	})
}

func TestNothingIsBuiltWhileTheNodesAreUnread(t *testing.T) {
	runScenario(t, func(t *testing.T, env *loopTestEnv) {
		cluster := restartWithUnread(env, problem.Ref{Kind: "Node"})
		env.wait(unreadTimeout / 2)
		if s := env.loop.Status(); env.builder.builds != 0 || !slices.Equal(s.WaitsFor, []string{"Node"}) {
			t.Errorf("%d builds, waits for %q", env.builder.builds, s.WaitsFor)
		}
		cluster.change(func() { cluster.unread = nil })
		env.wait(fetchTimeout)
		env.expectHostsAndEvents("a b", "push")
	})
}
