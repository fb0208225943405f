package reconcile

import "time"

// The back-off from another daemon that pushes to the same proxy.
const (
	firstTruce = time.Second
	lastTruce  = 5 * time.Minute
	// peace is the time without a conflict after which the back-off starts from the beginning.
	peace = 15 * time.Minute
)

// rivalry keeps two daemons from overwriting each other's pushes without end. A daemon that finds a push of the other one backs off
// exponentially. The zero value has seen no conflict.
type rivalry struct {
	name  string // the other pusher; "" while there is none
	wait  time.Duration
	seen  time.Time
	truce time.Time
}

// met notes a push of the other daemon, or an attempt.
func (r *rivalry) met(name string, now time.Time) {
	if now.Sub(r.seen) > peace {
		r.wait = 0
	}
	if now.Before(r.truce) {
		// It pushed again during our back-off. That is the same conflict, so the delay does not grow.
		r.truce = now.Add(r.wait)
	} else {
		r.wait = min(max(2*r.wait, firstTruce), lastTruce)
		r.truce = now.Add(r.wait)
	}
	r.name, r.seen = name, now
}

// blocked notes that the other daemon holds the push lock. The delay does not grow, because nothing was overwritten. The lock of a dead daemon
// expires within ten seconds.
func (r *rivalry) blocked(name string, now time.Time) {
	r.name, r.seen, r.truce = name, now, now.Add(firstTruce)
}

// until is the end of the back-off; in the past if there is none.
func (r *rivalry) until() time.Time { return r.truce }

// settled notes a successful pass, which ends the conflict.
func (r *rivalry) settled() { r.name = "" }
