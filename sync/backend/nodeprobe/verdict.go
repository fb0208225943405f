package nodeprobe

import (
	"math/rand/v2"
	"slices"
	"time"

	"headgate/gateway/reach"
	"headgate/internal/retry"
)

// confirmAfter is when a round that contradicts the verdict is repeated.
const confirmAfter = time.Second

// verdict is what the rounds of one key add up to.
type verdict struct {
	reach.Probe
	known   bool
	against int           // rounds in a row that contradict Up
	backoff time.Duration // the last wait of a key that is down
}

func succeeded(a reach.Attempt) bool { return a.Outcome.Answered() }

// count takes in a round and returns the time until the next one.
func (v *verdict) count(attempts []reach.Attempt, c Config) time.Duration {
	soon := min(confirmAfter, c.Interval)
	if len(attempts) == 0 {
		return soon
	}
	up := slices.ContainsFunc(attempts, succeeded)
	first := !v.known
	v.Attempts = attempts
	v.known = true
	if !first && up != v.Up {
		v.against++
		if up && v.against < c.Rise || !up && v.against < c.Fall {
			return soon
		}
	}
	v.Up = up
	v.against = 0
	if !up { // a node that has just joined, or a link that has just come up, needs a moment
		v.backoff = retry.Backoff{Initial: soon, Max: c.Interval}.Next(v.backoff)
		return v.backoff
	}
	v.backoff = 0
	if first { // spreads the keys that were set together
		return c.Interval - rand.N(c.Interval)/2
	}
	return c.Interval
}
