package nodeprobe

import (
	"math/rand/v2"
	"slices"
	"time"

	"headgate/gateway/reach"
	"headgate/internal/retry"
)

const confirmDelay = time.Second

type verdict struct {
	reach.Probe
	known          bool          // at least one round was conclusive
	contradictions int           // consecutive rounds that contradict Up
	backoff        time.Duration // the last delay between rounds while the path is down
	wasQuick       bool          // the last measured round trip was at most distantAbove
}

func succeeded(a reach.Attempt) bool { return a.Outcome.Answered() }

// An empty list of attempts stands for an inconclusive round. The first conclusive round sets the verdict at once.
func (v *verdict) recordRound(attempts []reach.Attempt, c Config) time.Duration {
	shortDelay := min(confirmDelay, c.Interval)
	if len(attempts) == 0 {
		return shortDelay
	}
	up := slices.ContainsFunc(attempts, succeeded)
	first := !v.known
	v.Attempts = attempts
	v.known = true
	if !first && up != v.Up {
		v.contradictions++
		roundsNeeded := c.Fall
		if up {
			roundsNeeded = c.Rise
		}
		if v.contradictions < roundsNeeded {
			return shortDelay
		}
	}
	v.Up = up
	v.contradictions = 0
	if !up { // retry quickly at first, because a new node or link may need a moment
		v.backoff = retry.Backoff{Initial: shortDelay, Max: c.Interval}.Next(v.backoff)
		return v.backoff
	}
	v.backoff = 0
	if first { // a random delay spreads out the probes of nodes that were added together
		return c.Interval - rand.N(c.Interval)/2
	}
	return c.Interval
}

// No LAN has a round trip of distantAbove. The gap to nearBelow keeps the verdict from flapping, because each change causes a push.
const distantAbove, nearBelow = 10 * time.Millisecond, 5 * time.Millisecond

// One slow round after a quick one changes nothing, because a busy node on a LAN has those too.
func (v *verdict) recordRoundTrip(roundTrip time.Duration) {
	if roundTrip > 0 {
		v.IsDistant = roundTrip > distantAbove && !v.wasQuick || v.IsDistant && roundTrip >= nearBelow
		v.wasQuick = roundTrip <= distantAbove
	}
}
