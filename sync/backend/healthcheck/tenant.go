package healthcheck

import (
	"cmp"
	"strings"
	"time"

	"headgate/gateway/model"
)

// tenant tracks the health checks of one namespace, so that its slow endpoints cannot delay the checks of other namespaces.
// Each running check occupies a slot. A namespace may start a check only while it uses fewer slots than are free. So one namespace
// alone gets at most half of the slots, and several busy namespaces get equal shares while some slots stay free.
type tenant struct {
	name    string
	running int
	waiting queue // due checks that exceed its share; always empty if running is 0
}

// totalSlots returns the limit on concurrent checks of all namespaces together.
func (c *Checker) slots() int { return 2 * c.concurrency }

// tenantOf returns the namespace that a check counts against. If upstreams of several namespaces share the probe, it picks the least
// busy one. So a namespace cannot delay another's check by configuring the same check.
func (w *scheduler) tenantOf(p *probe) *tenant {
	var fewest *tenant
	for id := range p.users {
		name := namespaceOf(id)
		t := w.tenants[name]
		if t == nil {
			t = &tenant{name: name}
		}
		if fewest == nil || cmp.Or(cmp.Compare(t.running, fewest.running), cmp.Compare(t.name, fewest.name)) < 0 {
			fewest = t
		}
	}
	w.tenants[fewest.name] = fewest
	return fewest
}

func namespaceOf(id model.UpstreamID) string {
	name, _, _ := strings.Cut(string(id), "/")
	return name
}

// acquireSlot gives a due probe a slot. If its namespace has used up its share, it puts the probe on the namespace's waiting list and
// returns false.
func (w *scheduler) admit(p *probe) bool {
	t := w.tenantOf(p)
	if t.running >= w.slots()-w.running {
		t.waiting.add(p)
		p.held = t
		return false
	}
	t.running++
	w.running++
	p.tenant = t
	return true
}

// releaseSlot frees the slot of a finished check. It moves waiting probes of the namespace back to the main queue, as far as its share
// allows.
func (w *scheduler) leave(p *probe, now time.Time) {
	t := p.tenant
	t.running--
	w.running--
	p.tenant = nil
	// If that was the namespace's last running check, move all of them, because no later call would do it.
	for free := w.slots() - w.running - t.running; free > 0 || t.running == 0; free-- {
		next := t.waiting.next(now)
		if next == nil {
			break
		}
		next.held = nil
		w.queue.add(next)
	}
	if t.running == 0 && len(t.waiting) == 0 {
		delete(w.tenants, t.name)
	}
}

// dequeue removes a probe from the main queue or from its namespace's waiting list.
func (w *scheduler) forget(p *probe) {
	if p.held != nil {
		p.held.waiting.remove(p)
		p.held = nil
		return
	}
	w.queue.remove(p)
}

// earliestDue returns the earliest due time of all checks that are not running, or the zero time if there is none.
func (w *scheduler) oldest() time.Time {
	var due time.Time
	look := func(q queue) {
		if len(q) > 0 && (due.IsZero() || q[0].due.Before(due)) {
			due = q[0].due
		}
	}
	look(w.queue)
	for _, t := range w.tenants {
		look(t.waiting)
	}
	return due
}
