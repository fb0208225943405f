package reconcile

import (
	"errors"
	"testing"
	"time"

	"headgate/gateway/compose"
	"headgate/gateway/snapshot"
)

// fragileBuilder panics if there are exactly two Ingresses.
type fragileBuilder struct{ Builder }

func (b fragileBuilder) Build(s *snapshot.Snapshot, now time.Time) *compose.Result {
	if len(s.Ingresses) == 2 {
		panic("a bug")
	}
	return b.Builder.Build(s, now)
}

// After a panic in the build, nginx must keep serving Ingress "a". The loop must not retry until the objects change again.
func TestPanicOfTheBuildKeepsTheLastState(t *testing.T) {
	scenario(t, func(t *testing.T, w *world) {
		w.cfg.Builder = fragileBuilder{w.builder}
		w.start()
		w.follow("a", "reload", "push")
		w.source.set("a", "b")
		w.wait(time.Minute)
		w.want("a")
		if s := w.loop.Status(); !errors.Is(s.Err, errPanic) || s.Failures != 1 || !s.Ready {
			t.Errorf("the error is %v after %d failures, and ready is %t", s.Err, s.Failures, s.Ready)
		}
		w.follow("a b c", "push")
		w.healthy()
	})
}
