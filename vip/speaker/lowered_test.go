package speaker

import (
	"testing"
	"time"
)

func (h *simHost) lower(why string) { h.command(func(m *machine) { m.lower(why) }) }

func (w *world) endsAt(h *simHost) {
	w.t.Helper()
	w.run(time.Second)
	if got := w.owner(); got != h {
		w.fail("the owner is %s, want %s", got.name, h.name)
	}
	w.quiet(3 * time.Second)
	w.noGap()
}

func TestLoweredPriorityMovesTheVIPAndBack(t *testing.T) {
	w := settled(t, 2, vip("192.0.2.10"))
	first := w.owner()
	first.lower("no node answers")
	w.endsAt(w.other(first))
	first.lower("")
	w.endsAt(first)
}

func TestLoweredPriorityOverridesPreemptSettings(t *testing.T) {
	for _, option := range []func(*VIP){noPreempt, preemptAfter(time.Hour)} {
		w := settled(t, 2, vip("192.0.2.10", option))
		first := w.owner()
		first.lower("no node answers")
		w.endsAt(w.other(first))
	}
}

func TestLoweredHostKeepsTheVIPWithoutABetterOne(t *testing.T) {
	w := settled(t, 2, vip("192.0.2.10"))
	first := w.owner()
	second := w.other(first)
	first.lower("no node answers")
	w.endsAt(second)
	second.lower("no node answers")
	w.endsAt(second)
	first.command(func(m *machine) { m.draining = true })
	first.lower("")
	w.endsAt(second)
}

func TestAdministratorOverridesLoweredPriority(t *testing.T) {
	w := settled(t, 2, vip("192.0.2.10"))
	first := w.owner()
	second := w.other(first)
	first.lower("no node answers")
	w.endsAt(second)
	second.command(func(m *machine) { _ = m.move(second.clock(), "192.0.2.10", first.name) })
	w.endsAt(first)
	second.lower("no node answers")
	first.command(func(m *machine) { m.draining = true })
	w.endsAt(second)
}
