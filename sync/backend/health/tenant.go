package health

import (
	"cmp"
	"strings"
	"time"

	"headgate/gateway/model"
)

// tenant is a namespace whose peers are checked. It may have as many checks at the same time as there are free places then: alone it
// gets half of them, and however slowly its peers answer, those of another namespace find a free place when they are due. Among
// several that all want more, that leaves each the same.
type tenant struct {
	name    string
	running int
	waiting queue // due, and more than the namespace may have; empty unless some are running
}

// places is how many checks there may be at the same time.
func (c *Checker) places() int { return 2 * c.concurrency }

// tenantOf gives the namespace that pays for a check. Of several that want to know of the peer it is the one with the fewest checks: nobody
// holds up another one's check by asking for the same.
func (w *work) tenantOf(p *probe) *tenant {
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

// admit gives a due probe a place, or has it wait for one of its namespace, which then has checks that run.
func (w *work) admit(p *probe) bool {
	t := w.tenantOf(p)
	if t.running >= w.places()-w.running {
		t.waiting.add(p)
		p.held = t
		return false
	}
	t.running++
	w.running++
	p.tenant = t
	return true
}

// leave gives the place of a probe back, and lets those that wait for one of its namespace try again.
func (w *work) leave(p *probe, now time.Time) {
	t := p.tenant
	t.running--
	w.running--
	p.tenant = nil
	// Without a check that runs, nothing would wake those that wait.
	for free := w.places() - w.running - t.running; free > 0 || t.running == 0; free-- {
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

// forget takes a probe out of where it waits.
func (w *work) forget(p *probe) {
	if p.held != nil {
		p.held.waiting.remove(p)
		p.held = nil
		return
	}
	w.queue.remove(p)
}

// oldest is when the check that waits longest was due; the zero time when none waits.
func (w *work) oldest() time.Time {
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
