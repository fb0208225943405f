package product

import (
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"
)

// WaitTimeout bounds the waits of tests. It is long, because the machine may be busy.
const WaitTimeout = 2 * time.Minute

// Poll calls check until it returns nil, and returns its last error once limit has passed. The pauses grow with the wait and
// with what a check costs, so that waiting leaves the CPU to what is awaited.
func Poll(limit time.Duration, check func() error) error {
	const shortest, longest = 5 * time.Millisecond, 100 * time.Millisecond
	for began := time.Now(); ; {
		asked := time.Now()
		err := check()
		if err == nil || time.Since(began) > limit {
			return err
		}
		// Other processes give a test no signal.
		time.Sleep(min(shortest+time.Since(began)/10, longest) + min(time.Since(asked), longest))
	}
}

// Within waits until check returns nil, and fails the test with its last error once limit has passed.
func Within(tb testing.TB, limit time.Duration, check func() error) {
	tb.Helper()
	if err := Poll(limit, check); err != nil {
		tb.Fatalf("not within %s: %v", limit, err)
	}
}

// Eventually is Within with the usual WaitTimeout.
func Eventually(tb testing.TB, check func() error) {
	tb.Helper()
	Within(tb, WaitTimeout, check)
}

// Until is Eventually for a condition that has nothing to report but its name.
func Until(tb testing.TB, what string, holds func() bool) {
	tb.Helper()
	Eventually(tb, func() error {
		if !holds() {
			return errors.New(what)
		}
		return nil
	})
}

// Mentions waits until what read returns contains text.
func Mentions(tb testing.TB, text string, read func() string) {
	tb.Helper()
	Eventually(tb, func() error {
		if got := read(); !strings.Contains(got, text) {
			return fmt.Errorf("no %q in:\n%s", text, tail(got))
		}
		return nil
	})
}
