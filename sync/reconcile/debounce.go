package reconcile

import (
	"time"

	"headgate/internal/retry"
)

// debouncer decides when changes cause a pass. The first change after a quiet time does so at once. Changes within window of a pass, or of
// each other, are collected for at most maxDelay.
type debouncer struct {
	window, maxDelay time.Duration

	lastPass     time.Time
	firstPending time.Time // zero: nothing pending
	lastPending  time.Time
}

// change notes a change.
func (d *debouncer) change(now time.Time) {
	if d.firstPending.IsZero() {
		d.firstPending = now
	}
	d.lastPending = now
}

// due is the time of the pass for the pending changes; zero if there are none.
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

// passed notes that a pass has begun, which covers all pending changes, or has ended, which starts the window.
func (d *debouncer) passed(now time.Time) {
	d.lastPass = now
	d.firstPending = time.Time{}
	d.lastPending = time.Time{}
}

// The back-off after failures of the API server, nginx or the kernel.
const (
	firstRetry = 100 * time.Millisecond
	lastRetry  = 10 * time.Second
)

// backOff says when to try again. The zero value is ready.
type backOff struct {
	wait time.Duration
	at   time.Time
}

// fail notes a failure and returns how long to wait.
func (b *backOff) fail(now time.Time) time.Duration {
	b.wait = retry.Backoff{Initial: firstRetry, Max: lastRetry}.Next(b.wait)
	b.at = now.Add(b.wait)
	return b.wait
}

// soon asks for another try without counting a failure.
func (b *backOff) soon(now time.Time, wait time.Duration) { b.at = now.Add(wait) }

// clear cancels the pending retry. reset forgets the failures.
func (b *backOff) clear() { b.at = time.Time{} }
func (b *backOff) reset() { b.wait = 0 }

func (b *backOff) due() time.Time { return b.at }
