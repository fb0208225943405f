package reconcile

import (
	"time"

	"headgate/internal/retry"
)

// The back-off from another daemon that pushes to the same proxy.
const (
	firstConflictWait = time.Second
	lastConflictWait  = 5 * time.Minute
	// conflictMemory is the time without a conflict after which the back-off starts from the beginning.
	conflictMemory = 15 * time.Minute
)

// daemonConflict keeps two daemons from overwriting each other's pushes without end. A daemon that finds a push of the other one backs off
// exponentially. The zero value has seen no conflict.
type daemonConflict struct {
	name     string // the other pusher; "" while there is none
	wait     time.Duration
	seen     time.Time
	resumeAt time.Time
}

// notePush notes a push of the other daemon, or an attempt.
func (r *daemonConflict) notePush(name string, now time.Time) {
	if now.Sub(r.seen) > conflictMemory {
		r.wait = 0
	}
	if now.Before(r.resumeAt) {
		// It pushed again during our back-off. That is the same conflict, so the delay does not grow.
		r.resumeAt = now.Add(r.wait)
	} else {
		r.wait = retry.Backoff{Initial: firstConflictWait, Max: lastConflictWait}.Next(r.wait)
		r.resumeAt = now.Add(r.wait)
	}
	r.name = name
	r.seen = now
}

// blocked notes that the other daemon holds the push lock. The delay does not grow, because nothing was overwritten. The lock of a dead daemon
// expires within ten seconds.
func (r *daemonConflict) blocked(name string, now time.Time) {
	r.name = name
	r.seen = now
	r.resumeAt = now.Add(firstConflictWait)
}

// until is the end of the back-off; in the past if there is none.
func (r *daemonConflict) until() time.Time { return r.resumeAt }

// settled notes a successful pass, which ends the conflict.
func (r *daemonConflict) settled() { r.name = "" }
