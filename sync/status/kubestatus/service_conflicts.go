package kubestatus

import (
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"time"

	"headgate/gateway/problem"
	"headgate/gateway/snapshot"
	"headgate/internal/retry"
)

// Two controllers that both feel responsible for a Service would overwrite each other's status several times a second. The writer
// notices that it writes the same status again and again, waits longer each time, and reports the other controller.
const (
	// freeWrites are not delayed, so that a status which somebody has cleared by hand is restored at once.
	freeWrites = 3
	// firstPause follows the last free write. It doubles with each further write, up to longestPause.
	firstPause   = 10 * time.Second
	longestPause = 5 * time.Minute
	// settleTime is how long nothing must contest a status before its writes are forgotten.
	settleTime = time.Minute
)

// rewrites counts how often the same status was written to one Service.
type rewrites struct {
	addresses, direct []netip.Addr
	count             int
	written           time.Time // of the last write
	// settled is when the record ends. It is zero while the Service lacks the status.
	settled time.Time
	problem problem.Problem // zero until a write is held back
}

func (r *rewrites) isAbout(addresses, direct []netip.Addr) bool {
	return r != nil && slices.Equal(r.addresses, addresses) && slices.Equal(r.direct, direct)
}

// noteWrite counts a successful write.
func (w *Writer) noteWrite(uid string, addresses, direct []netip.Addr) {
	w.mu.Lock()
	defer w.mu.Unlock()
	r := w.rewrites[uid]
	if !r.isAbout(addresses, direct) {
		r = &rewrites{addresses: addresses, direct: direct}
		w.rewrites[uid] = r
	}
	r.count++
	r.written = time.Now()
}

// nextWrite returns when a status that the Service lacks may be written; zero means at once. It is called with w.mu held.
func (w *Writer) nextWrite(service *snapshot.Service, addresses, direct []netip.Addr) time.Time {
	r := w.rewrites[service.UID]
	if !r.isAbout(addresses, direct) || r.count < freeWrites {
		return time.Time{}
	}
	other := "another controller"
	if name := service.LoadBalancer.Status.OtherWriter; name != "" {
		other = "the controller " + problem.Quote(name)
	}
	r.problem = problem.New(problem.ObjectOf("Service", &service.Meta), "status", problem.StatusConflict, fmt.Sprintf(
		"%s keeps overwriting the address %s that headgate writes, so headgate writes it less and less often; stop that controller "+
			"from handling the Service, for example by creating the Service with headgate's spec.loadBalancerClass", other, addresses[0]))
	return r.written.Add(retry.Backoff{Initial: firstPause, Max: longestPause}.Delay(r.count - freeWrites))
}

// settleRewrites ends the records of Services that have needed no write for settleTime, and returns when the next one ends. lacking has
// the UIDs of the Services that need a write. It is called with w.mu held.
func (w *Writer) settleRewrites(lacking map[string]bool, now time.Time) (next time.Time) {
	for uid, r := range w.rewrites {
		switch {
		case lacking[uid]:
			r.settled = time.Time{}
		case r.settled.IsZero():
			r.settled = now.Add(settleTime)
		case !r.settled.After(now):
			delete(w.rewrites, uid)
			continue
		}
		next = earlier(next, r.settled)
	}
	w.reportConflicts()
	return next
}

// reportConflicts brings the problems and their Events up to date. It is called with w.mu held.
func (w *Writer) reportConflicts() {
	var conflicts []problem.Problem
	for r := range maps.Values(w.rewrites) {
		if r.problem != (problem.Problem{}) {
			conflicts = append(conflicts, r.problem)
		}
	}
	slices.SortFunc(conflicts, problem.Compare)
	if !slices.Equal(conflicts, w.conflicts) {
		w.conflicts = conflicts
		w.updateNotes(*w.latest.Load())
	}
}

// Conflicts lists the Services whose status another controller keeps overwriting. Only the host that holds the Lease knows them. The slice
// is never changed.
func (w *Writer) Conflicts() []problem.Problem {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.conflicts
}
