package reconcile

import (
	"errors"
	"testing"
	"time"

	"headgate/gateway/compose"
	"headgate/gateway/snapshot"
)

// panickingBuilder panics if there are exactly two Ingresses.
type panickingBuilder struct{ Builder }

func (b panickingBuilder) Build(s *snapshot.Snapshot, now time.Time) *compose.Result {
	if len(s.Ingresses) == 2 {
		panic("a bug")
	}
	return b.Builder.Build(s, now)
}

// After a panic in the build, nginx must keep serving Ingress "a". The loop must not retry until the objects change again.
func TestPanicOfTheBuildKeepsTheLastState(t *testing.T) {
	runScenario(t, func(t *testing.T, env *loopTestEnv) {
		env.cfg.Builder = panickingBuilder{env.builder}
		env.start()
		env.updateAndExpect("a", "reload", "push")
		env.source.setIngresses("a", "b")
		env.wait(time.Minute)
		env.expectHostsAndEvents("a")
		if s := env.loop.Status(); !errors.Is(s.Err, errPanic) || s.Failures != 1 || !s.Ready {
			t.Errorf("the error is %v after %d failures, and ready is %t", s.Err, s.Failures, s.Ready)
		}
		env.updateAndExpect("a b c", "push")
		env.expectHealthy()
	})
}
