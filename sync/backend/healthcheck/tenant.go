package healthcheck

import (
	"cmp"
	"strings"
	"time"

	"headgate/gateway/model"
)

// tenant is a namespace whose peers are checked. It may run only as many checks as there are free slots. So a single namespace gets half of
// the slots, and however slow its peers are, another namespace finds a free one. Several busy namespaces get equal shares.
type tenant struct {
	name    string
	running int
	waiting queue // due checks beyond its share; empty unless some are running
}

// slots is the total number of concurrent checks.
func (c *Checker) slots() int { return 2 * c.concurrency }

// tenantOf returns the namespace that a check counts against. If several share the probe, it is the least busy one, so that no namespace can
// delay the check of another by asking for the same.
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

// admit gives a due probe a slot, or queues it behind the running checks of its namespace.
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

// leave frees the slot of a probe, and requeues the probes that wait in its namespace.
func (w *scheduler) leave(p *probe, now time.Time) {
	t := p.tenant
	t.running--
	w.running--
	p.tenant = nil
	// Without a running check, nothing would wake the waiting ones.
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

// forget removes a probe from its queue.
func (w *scheduler) forget(p *probe) {
	if p.held != nil {
		p.held.waiting.remove(p)
		p.held = nil
		return
	}
	w.queue.remove(p)
}

// oldest is the earliest due time of a waiting check, or the zero time.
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
