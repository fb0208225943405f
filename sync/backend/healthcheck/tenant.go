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
// For example, with 12 slots, one busy namespace gets 6, and two busy namespaces get 4 each.
type tenant struct {
	name    string
	running int   // the number of its checks in progress
	waiting queue // due checks that exceed its share; always empty if running is 0
}

// totalSlots returns the limit on concurrent checks of all namespaces together. c.concurrency is the limit for one namespace.
func (c *Checker) totalSlots() int { return 2 * c.concurrency }

// tenantOf returns the namespace that a probe, the recurring check of one endpoint, counts against. If upstreams of several namespaces
// share the probe, it picks the least busy namespace. So a namespace cannot delay another's check by configuring the same check.
func (sched *scheduler) tenantOf(p *probe) *tenant {
	var leastBusy *tenant
	for id := range p.upstreams { // the upstreams that share the probe
		name := namespaceOf(id)
		t := sched.slotsByNamespace[name]
		if t == nil {
			t = &tenant{name: name}
		}
		if leastBusy == nil || t.isLessBusyThan(leastBusy) {
			leastBusy = t
		}
	}
	sched.slotsByNamespace[leastBusy.name] = leastBusy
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

// releaseSlot frees the slot of a finished check. It moves waiting probes of the namespace back to the main queue, as far as its share
// allows.
func (sched *scheduler) releaseSlot(p *probe, now time.Time) {
	t := p.tenant
	t.running--
	sched.running--
	p.tenant = nil
	freeSlots := sched.totalSlots() - sched.running
	unusedShare := freeSlots - t.running
	// If that was the namespace's last running check, move all of its waiting probes, because no later call would do it.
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
		delete(sched.slotsByNamespace, t.name)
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
	for _, t := range sched.slotsByNamespace {
		consider(t.waiting)
	}
	return due
}
