package reconcile

import (
	"time"

	"headgate/internal/retry"
)

// debouncer batches changes into reconciliation passes. A change that arrives at least `window` after the last pass triggers a pass
// immediately. Otherwise the pass waits until there has been no change for `window`, but at most for maxDelay.
type debouncer struct {
	window, maxDelay time.Duration

	lastPass     time.Time
	firstPending time.Time // time of the oldest pending change; zero if there is none
	lastPending  time.Time
}

func (d *debouncer) change(now time.Time) {
	if d.firstPending.IsZero() {
		d.firstPending = now
	}
	d.lastPending = now
}

// due returns when the next pass should run, or the zero time if no change is pending.
func (d *debouncer) due() time.Time {
	switch {
	case d.firstPending.IsZero():
		return time.Time{}
	case d.lastPass.IsZero() || d.firstPending.Sub(d.lastPass) >= d.window:
		return d.firstPending
	}
	quiet := d.lastPending.Add(d.window)
	latest := d.firstPending.Add(d.maxDelay)
	if latest.Before(quiet) {
		return latest
	}
	return quiet
}

// notePass clears the pending changes and restarts the window. The loop calls it at the start and at the end of each pass.
func (d *debouncer) passed(now time.Time) {
	d.lastPass = now
	d.firstPending = time.Time{}
	d.lastPending = time.Time{}
}

// These are the bounds of the retry delay after failures of the API server, nginx or the kernel.
const (
	firstRetry = 100 * time.Millisecond
	lastRetry  = 10 * time.Second
)

// retrySchedule holds the time of the next retry, with exponential backoff. The zero value has no retry scheduled.
type backOff struct {
	wait time.Duration
	at   time.Time
}

// noteFailure schedules a retry with a longer delay, and returns that delay.
func (b *backOff) fail(now time.Time) time.Duration {
	b.wait = retry.Backoff{Initial: firstRetry, Max: lastRetry}.Next(b.wait)
	b.at = now.Add(b.wait)
	return b.wait
}

// scheduleAfter schedules a retry without increasing the backoff.
func (b *backOff) soon(now time.Time, wait time.Duration) { b.at = now.Add(wait) }

// clear cancels the pending retry. reset forgets the failures.
func (b *backOff) clear() { b.at = time.Time{} }
func (b *backOff) reset() { b.wait = 0 }

func (b *backOff) due() time.Time { return b.at }
