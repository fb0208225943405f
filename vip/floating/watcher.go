package floating

import (
	"context"
	"slices"
	"sync"
	"time"

	"headgate/internal/retry"
	"headgate/internal/tick"
)

const (
	// watchEvery is how often Run looks for new owners, and asks those whose hook has not succeeded yet.
	watchEvery = time.Second
	// awaitEvery is the same for Await, for which an administrator is waiting.
	awaitEvery = 200 * time.Millisecond
)

// Ownership says that another host owns a VIP. The term differs each time that a host takes the VIP.
type Ownership struct {
	VIP   string
	Owner string
	Term  uint32
}

// Group is what a Watcher needs from the rest of the process. Its methods are called from several goroutines.
type Group interface {
	// OwnedElsewhere lists the floating VIPs that other hosts own.
	OwnedElsewhere() []Ownership
	// HasHook returns false if the host is known to have no hook.
	HasHook(host string) bool
	// Ask returns Assigner.Assignments of another host.
	Ask(ctx context.Context, host string) ([]Assignment, error)
	// Accept makes this host accept traffic for a VIP during the next seconds, without owning it.
	Accept(vip string)
}

// Watcher follows the hooks of other hosts. It sends nothing once all owners have confirmed their VIPs.
type Watcher struct {
	group Group

	mu    sync.Mutex // guards known
	known map[Ownership]Assignment
}

// NewWatcher returns a watcher that knows nothing yet.
func NewWatcher(group Group) *Watcher { return &Watcher{group: group} }

// Run keeps this host accepting the traffic of pending VIPs, until ctx ends.
func (w *Watcher) Run(ctx context.Context) error {
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-tick.After(watchEvery):
			w.refresh(ctx)
		}
	}
}

// Await waits until no VIP of another host is pending, or ctx ends. It returns the assignments as they are then.
func (w *Watcher) Await(ctx context.Context) []Assignment {
	for {
		w.refresh(ctx)
		list := w.Assignments()
		if ctx.Err() != nil || !slices.ContainsFunc(list, Assignment.Pending) {
			return list
		}
		retry.Sleep(ctx, awaitEvery)
	}
}

// Assignments lists the VIPs that other hosts own. It does not block.
func (w *Watcher) Assignments() []Assignment {
	var list []Assignment
	for _, o := range w.group.OwnedElsewhere() {
		list = append(list, w.lookUp(o))
	}
	return list
}

func (w *Watcher) lookUp(o Ownership) Assignment {
	w.mu.Lock()
	defer w.mu.Unlock()
	if a, found := w.known[o]; found {
		return a
	}
	return Assignment{VIP: o.VIP, Owner: o.Owner, State: Assigning}
}

// response is the result of Group.Ask.
type response struct {
	assignments []Assignment
	err         error
}

// refresh asks each owner that has an unconfirmed VIP once.
func (w *Watcher) refresh(ctx context.Context) {
	known := map[Ownership]Assignment{}
	responses := map[string]response{}
	for _, o := range w.group.OwnedElsewhere() {
		a := w.lookUp(o)
		switch {
		case a.Confirmed:
		case !w.group.HasHook(o.Owner):
			a = Assignment{VIP: o.VIP, Owner: o.Owner, State: NoHook}
		default:
			r, asked := responses[o.Owner]
			if !asked {
				r.assignments, r.err = w.group.Ask(ctx, o.Owner)
				responses[o.Owner] = r
			}
			if ctx.Err() != nil {
				return // the previous response says more than a cancelled request
			}
			a = r.about(o)
		}
		if a.Pending() {
			w.group.Accept(o.VIP)
		}
		known[o] = a
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	for o, a := range w.known {
		if _, current := known[o]; current && a.Confirmed { // Run and Await overlap, and the slower one has the older response
			known[o] = a
		}
	}
	w.known = known
}

func (r response) about(o Ownership) Assignment {
	if r.err != nil {
		return Assignment{VIP: o.VIP, Owner: o.Owner, State: Unknown, Error: r.err.Error()}
	}
	for _, a := range r.assignments {
		if a.VIP != o.VIP {
			continue
		}
		if a.Confirmed { // the owner is not asked again, so a later failure would be shown for ever
			return Assignment{VIP: o.VIP, Owner: o.Owner, State: Assigned, Confirmed: true}
		}
		return a
	}
	return Assignment{VIP: o.VIP, Owner: o.Owner, State: Assigning}
}
