package healthcheck

import (
	"cmp"
	"strings"
	"time"

	"headgate/gateway/model"
)

// tenant tracks the health checks of one namespace, so that its slow endpoints cannot delay the checks of other namespaces.
//
// Each running check occupies a slot. A namespace may start a check only while the number of its own running checks is below the number of
// free slots. For example, with 12 slots, a namespace that is alone stops at 6 checks, because 6 slots are then free. Two busy namespaces
// stop at 4 checks each, because 4 slots are then free. So busy namespaces get equal shares, and some slots always stay free for others.
type tenant struct {
	name    string
	running int   // the number of its checks in progress
	waiting queue // due checks that exceed its share; always empty if running is 0
}

// totalSlots returns the limit on concurrent checks of all namespaces together. c.concurrency is the limit for one namespace.
func (c *Checker) totalSlots() int { return 2 * c.concurrency }

// tenantOf returns the namespace that a probe, the recurring check of one endpoint, counts against. If upstreams of several namespaces
// share the probe, tenantOf picks the least busy namespace. Otherwise a busy namespace could delay the checks of another one, by
// configuring the same check for the same endpoint.
func (sched *scheduler) tenantOf(p *probe) *tenant {
	var leastBusy *tenant
	for id := range p.upstreams { // the upstreams that share the probe
		name := namespaceOf(id)
		t := sched.tenants[name]
		if t == nil {
			t = &tenant{name: name}
		}
		if leastBusy == nil || t.isLessBusyThan(leastBusy) {
			leastBusy = t
		}
	}
	sched.tenants[leastBusy.name] = leastBusy // registers the tenant if it is new
	return leastBusy
}

// isLessBusyThan reports whether t runs fewer checks than other. The name breaks a tie.
func (t *tenant) isLessBusyThan(other *tenant) bool {
	if t.running != other.running {
		return t.running < other.running
	}
	return cmp.Less(t.name, other.name)
}

// namespaceOf returns the first part of an upstream's ID, such as "shop" for "shop/web/80".
func namespaceOf(id model.UpstreamID) string {
	name, _, _ := strings.Cut(string(id), "/")
	return name
}

// acquireSlot gives a due probe a slot. If its namespace has used up its share, it puts the probe on the namespace's waiting list and
// returns false.
func (sched *scheduler) acquireSlot(p *probe) bool {
	t := sched.tenantOf(p)
	freeSlots := sched.totalSlots() - sched.running
	if t.running >= freeSlots {
		t.waiting.add(p)
		p.waitingIn = t
		return false
	}
	t.running++
	sched.running++
	p.tenant = t
	return true
}

// releaseSlot frees the slot of a finished check. It then moves as many waiting probes of the namespace as its share allows back to the
// scheduler's main queue, from which they are started.
func (sched *scheduler) releaseSlot(p *probe, now time.Time) {
	t := p.tenant
	t.running--
	sched.running--
	p.tenant = nil
	freeSlots := sched.totalSlots() - sched.running
	unusedShare := freeSlots - t.running // how far the namespace is below its limit
	// Only a finishing check moves the waiting probes of its namespace. So if this was the last running check, move all of them, or they would
	// wait forever.
	moveAll := t.running == 0
	for moved := 0; moveAll || moved < unusedShare; moved++ {
		next := t.waiting.popDue(now)
		if next == nil {
			break
		}
		next.waitingIn = nil
		sched.queue.add(next)
	}
	if t.running == 0 && len(t.waiting) == 0 {
		delete(sched.tenants, t.name)
	}
}

// dequeue removes a probe from the main queue or from its namespace's waiting list.
func (sched *scheduler) dequeue(p *probe) {
	if p.waitingIn != nil {
		p.waitingIn.waiting.remove(p)
		p.waitingIn = nil
		return
	}
	sched.queue.remove(p)
}

// earliestDue returns the earliest due time of all checks that are not running, or the zero time if there is none.
func (sched *scheduler) earliestDue() time.Time {
	var due time.Time
	consider := func(q queue) {
		if len(q) == 0 {
			return
		}
		first := q[0] // a queue keeps its earliest probe at the front
		if due.IsZero() || first.due.Before(due) {
			due = first.due
		}
	}
	consider(sched.queue)
	for _, t := range sched.tenants {
		consider(t.waiting)
	}
	return due
}
