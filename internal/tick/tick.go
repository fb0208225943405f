// Package tick aligns the periodic tasks of a process, to save CPU. Each task runs at the multiples of its period, counted from the start
// of the process. That matters because waking an idle process costs more than most of these tasks.
package tick

import "time"

var processStart = time.Now() //nolint:gochecknoglobals // all tasks must count from the same time

// Until returns the time until the next multiple of the period: more than 0, and at most the period. With the fake clock of
// testing/synctest it is always the period, so that tests do not depend on when their process started.
func Until(period time.Duration) time.Duration {
	elapsed := max(time.Since(processStart), 0) // The fake clock starts in the year 2000, long before processStart.
	return period - elapsed%period
}

// After is time.After for the next multiple of the period.
func After(period time.Duration) <-chan time.Time { return time.After(Until(period)) }

// Later returns the later of two times.
func Later(a, b time.Time) time.Time {
	if a.After(b) {
		return a
	}
	return b
}
