package reconcile

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"headgate/gateway/model"
	"headgate/gateway/plan"
	"headgate/gateway/problem"
)

// TestReloadsForNewSettingsAreThrottled repeatedly changes a setting of Ingress "a" that needs a reload of nginx.
// Each reload leaves old workers with long-lived connections, and only a few sets of old workers are allowed. So the fifth reload must
// wait for plan.Turn. Meanwhile "a" keeps its old settings, and other Ingresses still get updates. Then the newest settings apply.
//
// updateAndExpect takes all Ingress names ("b*3" is a modified "b") and the expected events. A "push" is an update without a reload.
func TestNewSettingsWaitTheirTurn(t *testing.T) {
	scenario(t, func(t *testing.T, w *world) {
		w.serve("a b")
		w.change(func(n *fakeNginx) { n.lasting = true })
		w.builder.profiles = map[string]model.Profile{}
		tune := func(buffers uint16) { w.builder.profiles["a"] = model.Profile{Buffers: buffers} }
		for n := range uint16(4) {
			tune(10 + n)
			w.follow("a b", "reload", "push")
		}
		waits := func() int {
			return strings.Count(fmt.Sprint(w.loop.Status().Problems), string(problem.SettingsWait))
		}
		if waits() != 0 {
			t.Error("a reload was throttled too early")
		}
		tune(20)
		w.follow("a b")
		w.follow("a b*3", "push")
		w.follow("a b*3 c", "push")
		if waits() != 1 {
			t.Errorf("want one warning about the postponed reload, got %v", w.loop.Status().Problems)
		}
		w.healthy()
		if _, pending, err := w.loop.CatchUp(t.Context()); err != nil || !strings.Contains(pending, "wait for their turn") {
			t.Errorf("pending: %q, %v", pending, err)
		}
		tune(21)
		w.follow("a b*3 c")
		w.wait(plan.Turn + time.Second)
		w.want("a b c", "reload", "push")
		if waits() != 0 {
			t.Errorf("the warning remains after the reload: %v", w.loop.Status().Problems)
		}
		if _, pending, err := w.loop.CatchUp(t.Context()); err != nil || pending != "" {
			t.Errorf("still pending: %q, %v", pending, err)
		}
		w.change(func(n *fakeNginx) { n.draining, n.lasting = 0, false })
		tune(22)
		w.follow("a b*3 c", "reload", "push") // without long-lived connections, reloads are not throttled
	})
}
