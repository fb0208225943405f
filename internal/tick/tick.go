// Package tick makes the periodic work of a process fall on the same moments: the multiples of its period since the process started. Waking an
// idle process costs more than most of that work, and work that is due together needs one wake-up.
package tick

import "time"

var start = time.Now() //nolint:gochecknoglobals // the whole process shares these moments

// Until returns the time until the next multiple of the period: more than 0, and at most the period. With the fake clock of testing/synctest it
// is always the period, so that tests do not depend on when their process started.
func Until(period time.Duration) time.Duration { return period - max(time.Since(start), 0)%period }

// After is time.After for the next multiple of the period.
func After(period time.Duration) <-chan time.Time { return time.After(Until(period)) }
