package healthcheck

import "time"

// tickInterval is how often the checker starts due checks and looks for stalls.
const tickInterval = 25 * time.Millisecond

// stalls measures how long this process did not run, because a signal stopped it or it got no CPU. A failure during a stall says nothing about
// the peer. A suspended machine does not count, because Go's clock stops, too.
type stalls struct {
	last  time.Time
	total time.Duration // all time that was missed
}

// look returns the length of the stall since the last call. It must be called at least once a pulse.
func (s *stalls) look(now time.Time) time.Duration {
	var missed time.Duration
	if gap := now.Sub(s.last); !s.last.IsZero() && gap > 2*tickInterval {
		missed = gap - tickInterval
		s.total += missed
	}
	s.last = now
	return missed
}

// pause keeps the time until the next pulse from counting as a stall.
func (s *stalls) pause() { s.last = time.Time{} }

// voids reports whether stalls may have caused a check to time out. before is total at the start of the check.
func (s *stalls) voids(before, timeout time.Duration) bool { return s.total-before >= timeout/4 }
