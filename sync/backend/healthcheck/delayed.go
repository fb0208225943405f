package healthcheck

import (
	"maps"
	"slices"
	"time"

	"headgate/internal/wakeup"
)

const (
	// delayLimit is how long a check may wait for the share of its namespace before that is reported.
	delayLimit = 10 * time.Second
	// delayMemory keeps the report from coming and going with each round of checks.
	delayMemory = 5 * time.Minute
)

// Delayed lists the namespaces whose checks were recently late because they need more than their share, sorted. The caller
// must not change the slice.
func (c *Checker) Delayed() []string { return *c.delayed.Load() }

// publishDelayed updates Delayed, and signals if it has changed.
func (w *scheduler) publishDelayed(now time.Time) {
	for name, t := range w.tenants {
		if len(t.waiting) > 0 && now.Sub(t.waiting[0].due) > delayLimit {
			w.delayedAt[name] = now
		}
	}
	maps.DeleteFunc(w.delayedAt, func(_ string, at time.Time) bool { return now.Sub(at) > delayMemory })
	if names := slices.Sorted(maps.Keys(w.delayedAt)); !slices.Equal(names, w.Delayed()) {
		w.delayed.Store(&names)
		wakeup.Send(w.changed)
	}
}
