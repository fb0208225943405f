package healthcheck

import (
	"cmp"
	"time"
)

// tenant tracks the health checks of one namespace, so that its slow endpoints cannot delay the checks of other namespaces.
//
// Each running check occupies a slot. A namespace may start a check only while the number of its own running checks is below the number of
// free slots. So busy namespaces get equal shares, and some slots always stay free for others.
type tenant struct {
	name    string
	running int
	waiting queue // due checks that exceed its share; always empty if running is 0
}

func (c *Checker) totalSlots() int { return 2 * c.concurrency }

// If upstreams of several namespaces share the probe, tenantOf picks the least busy namespace. Otherwise a busy namespace could delay the
// checks of another one, by configuring the same check for the same endpoint.
func (sched *scheduler) tenantOf(p *probe) *tenant {
	var leastBusy *tenant
	for id := range p.upstreams {
		name := id.Namespace()
		t := sched.tenants[name]
		if t == nil {
			t = &tenant{name: name}
		}
		if leastBusy == nil || t.isLessBusyThan(leastBusy) {
			leastBusy = t
		}
	}
	sched.tenants[leastBusy.name] = leastBusy
	return leastBusy
}

func (t *tenant) isLessBusyThan(other *tenant) bool {
	if t.running != other.running {
		return t.running < other.running
	}
	return cmp.Less(t.name, other.name)
}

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

func (sched *scheduler) releaseSlot(p *probe, now time.Time) {
	t := p.tenant
	t.running--
	sched.running--
	p.tenant = nil
	freeSlots := sched.totalSlots() - sched.running
	unusedShare := freeSlots - t.running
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

func (sched *scheduler) dequeue(p *probe) {
	if p.waitingIn != nil {
		p.waitingIn.waiting.remove(p)
		p.waitingIn = nil
		return
	}
	sched.queue.remove(p)
}

func (sched *scheduler) earliestDue() time.Time {
	var due time.Time
	consider := func(q queue) {
		if len(q) == 0 {
			return
		}
		first := q[0]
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
