package reconcile

import (
	"time"

	"headgate/internal/retry"
)

// These constants control the backoff when a second daemon sends state updates (pushes) to the same nginx.
const (
	initialConflictWait = time.Second
	maxConflictWait     = 5 * time.Minute
	// conflictResetTime is the time without a conflict after which the backoff starts over.
	conflictResetTime = 15 * time.Minute
)

// daemonConflict keeps two daemons from overwriting each other's pushes without end. A daemon that finds a push of the other one backs off
// exponentially. The zero value has seen no conflict.
type daemonConflict struct {
	otherDaemon string // ID of the other daemon; "" if there is no conflict
	wait        time.Duration
	lastSeen    time.Time
	resumeAt    time.Time
}

// notePush records that the other daemon has pushed, and starts or extends the backoff.
func (r *daemonConflict) notePush(name string, now time.Time) {
	if now.Sub(r.lastSeen) > conflictResetTime {
		r.wait = 0
	}
	if now.Before(r.resumeAt) {
		// It pushed again during our back-off. That is the same conflict, so the delay does not grow.
		r.resumeAt = now.Add(r.wait)
	} else {
		r.wait = retry.Backoff{Initial: initialConflictWait, Max: maxConflictWait}.Next(r.wait)
		r.resumeAt = now.Add(r.wait)
	}
	r.otherDaemon = name
	r.lastSeen = now
}

// noteLocked notes that the other daemon holds the push lock. The delay does not grow, because nothing was overwritten. The lock of a
// dead daemon expires within ten seconds.
func (r *daemonConflict) noteLocked(name string, now time.Time) {
	r.otherDaemon = name
	r.lastSeen = now
	r.resumeAt = now.Add(initialConflictWait)
}

// until returns the end of the backoff. The time is in the past if no backoff is active.
func (r *daemonConflict) until() time.Time { return r.resumeAt }

// markResolved ends the conflict after this daemon has applied its state successfully.
func (r *daemonConflict) markResolved() { r.otherDaemon = "" }
