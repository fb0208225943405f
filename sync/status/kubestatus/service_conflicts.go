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

// If two controllers both consider a LoadBalancer Service theirs, they would overwrite each other's status several times per second.
// The Writer notices when it keeps writing the same status. It then backs off, and reports the conflict as a problem.
const (
	// undelayedWrites is the number of writes before the backoff starts. So a status that was cleared by hand is restored at once.
	undelayedWrites = 3
	firstPause      = 10 * time.Second
	longestPause    = 5 * time.Minute
	// settleTime is how long a status must stay correct before its write count is forgotten.
	settleTime = time.Minute
)

type rewriteRecord struct {
	addresses    []netip.Addr
	directReturn []netip.Addr // those of them that use direct server return, and so have another ipMode
	count        int
	lastWrite    time.Time
	// expiresAt is when the record is deleted. It is zero while the Service's status is wrong.
	expiresAt time.Time
	problem   problem.Problem // zero until the backoff starts
}

func (r *rewriteRecord) matches(addresses, directReturn []netip.Addr) bool {
	return r != nil && slices.Equal(r.addresses, addresses) && slices.Equal(r.directReturn, directReturn)
}

func (w *Writer) recordServiceWrite(uid string, addresses, directReturn []netip.Addr) {
	w.mu.Lock()
	defer w.mu.Unlock()
	r := w.rewrites[uid]
	if !r.matches(addresses, directReturn) {
		r = &rewriteRecord{addresses: addresses, directReturn: directReturn}
		w.rewrites[uid] = r
	}
	r.count++
	r.lastWrite = time.Now()
}

// The caller must hold w.mu.
func (w *Writer) nextWriteTime(service *snapshot.Service, addresses, directReturn []netip.Addr) time.Time {
	r := w.rewrites[service.UID]
	if !r.matches(addresses, directReturn) || r.count < undelayedWrites || len(addresses) == 0 {
		return time.Time{}
	}
	other := "another controller"
	if name := service.LoadBalancer.Status.OtherWriter; name != "" {
		other = "the controller " + problem.Quote(name)
	}
	r.problem = problem.New(problem.ObjectOf("Service", &service.Meta), "status", problem.StatusConflict, fmt.Sprintf(
		"%s keeps overwriting the address %s that headgate writes, so headgate writes it less and less often; stop that controller "+
			"from handling the Service, for example by creating the Service with headgate's spec.loadBalancerClass", other, addresses[0]))
	backoff := retry.Backoff{Initial: firstPause, Max: longestPause}
	return r.lastWrite.Add(backoff.Delay(r.count - undelayedWrites))
}

// needsWrite holds the UIDs of the Services whose status is wrong. The caller must hold w.mu.
func (w *Writer) expireRewriteRecords(needsWrite map[string]bool, now time.Time) (next time.Time) {
	for uid, r := range w.rewrites {
		switch {
		case needsWrite[uid]:
			r.expiresAt = time.Time{}
		case r.expiresAt.IsZero():
			r.expiresAt = now.Add(settleTime)
		case !r.expiresAt.After(now):
			delete(w.rewrites, uid)
			continue
		}
		next = earlier(next, r.expiresAt)
	}
	w.reportConflicts()
	return next
}

// The caller must hold w.mu.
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
		w.updateTrackedEvents(*w.latest.Load())
	}
}

// Conflicts lists the Services whose status another controller keeps overwriting. Only the leader knows about them. The slice is
// immutable.
func (w *Writer) Conflicts() []problem.Problem {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.conflicts
}
