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
	running int   // the number of its checks in progress
	waiting queue // due checks that exceed its share; always empty if running is 0
}

// totalSlots returns the limit on concurrent checks of all namespaces together.
func (c *Checker) totalSlots() int { return 2 * c.concurrency }

// tenantOf returns the namespace that a check counts against. If upstreams of several namespaces share the probe, it picks the least
// busy one. So a namespace cannot delay another's check by configuring the same check.
func (w *scheduler) tenantOf(p *probe) *tenant {
	var leastBusy *tenant
	for id := range p.users { // the upstreams that share the probe
		name := namespaceOf(id)
		t := w.tenants[name]
		if t == nil {
			t = &tenant{name: name}
		}
		if leastBusy == nil || cmp.Or(cmp.Compare(t.running, leastBusy.running), cmp.Compare(t.name, leastBusy.name)) < 0 {
			leastBusy = t
		}
	}
	w.tenants[leastBusy.name] = leastBusy
	return leastBusy
}

func namespaceOf(id model.UpstreamID) string {
	name, _, _ := strings.Cut(string(id), "/")
	return name
}

// acquireSlot gives a due probe a slot. If its namespace has used up its share, it puts the probe on the namespace's waiting list and
// returns false.
func (w *scheduler) acquireSlot(p *probe) bool {
	t := w.tenantOf(p)
	if t.running >= w.totalSlots()-w.running {
		t.waiting.add(p)
		p.waitingIn = t
		return false
	}
	t.running++
	w.running++
	p.tenant = t
	return true
}

// releaseSlot frees the slot of a finished check. It moves waiting probes of the namespace back to the main queue, as far as its share
// allows.
func (w *scheduler) releaseSlot(p *probe, now time.Time) {
	t := p.tenant
	t.running--
	w.running--
	p.tenant = nil
	// If that was the namespace's last running check, move all of its waiting probes, because no later call would do it.
	for free := w.totalSlots() - w.running - t.running; free > 0 || t.running == 0; free-- {
		next := t.waiting.popDue(now)
		if next == nil {
			break
		}
		next.waitingIn = nil
		w.queue.add(next)
	}
	if t.running == 0 && len(t.waiting) == 0 {
		delete(w.tenants, t.name)
	}
}

// dequeue removes a probe from the main queue or from its namespace's waiting list.
func (w *scheduler) dequeue(p *probe) {
	if p.waitingIn != nil {
		p.waitingIn.waiting.remove(p)
		p.waitingIn = nil
		return
	}
	w.queue.remove(p)
}

// earliestDue returns the earliest due time of all checks that are not running, or the zero time if there is none.
func (w *scheduler) earliestDue() time.Time {
	var due time.Time
	consider := func(q queue) {
		if len(q) > 0 && (due.IsZero() || q[0].due.Before(due)) {
			due = q[0].due
		}
	}
	consider(w.queue)
	for _, t := range w.tenants {
		consider(t.waiting)
	}
	return due
}
