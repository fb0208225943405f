package product

import (
	"context"
	"fmt"
	"os"
	"runtime"
	"slices"
	"sync"
	"testing"
)

// Shared is a fixture that several tests use. It starts at its first use, and TestMain ends it with Stop.
type Shared[T any] struct {
	// Start creates the fixture. Its testing.TB lives until Stop, and implements only the methods that this package calls.
	Start func(testing.TB) T

	once    sync.Once
	owner   sharedTB
	fixture T
	started bool
}

// Get returns the fixture. If it cannot be started, every test that asks for it fails.
func (s *Shared[T]) Get(tb testing.TB) T {
	tb.Helper()
	s.once.Do(func() {
		inGoroutine(func() {
			s.fixture = s.Start(&s.owner)
			s.started = true
		})
	})
	if !s.started {
		tb.Fatal("the shared fixture has not started; the reason is printed above")
	}
	return s.fixture
}

// Stop runs the fixture's cleanups. It takes the result of m.Run, and returns the exit code, which also covers the fixture's own checks.
func (s *Shared[T]) Stop(code int) int {
	s.owner.failed = s.owner.failed || code != 0 // makes the cleanups print their logs
	for _, cleanup := range slices.Backward(s.owner.cleanups) {
		inGoroutine(cleanup)
	}
	if s.owner.failed {
		return 1
	}
	return 0
}

// inGoroutine runs f in its own goroutine and waits for it. If f calls Fatal, that ends only this goroutine, and the cleanups still run.
func inGoroutine(f func()) {
	var done sync.WaitGroup
	done.Go(f)
	done.Wait()
}

type sharedTB struct {
	testing.TB // always nil; embedded because the interface has a private method
	cleanups   []func()
	failed     bool
}

func (s *sharedTB) Helper()          {}
func (s *sharedTB) Cleanup(f func()) { s.cleanups = append(s.cleanups, f) }
func (s *sharedTB) Failed() bool     { return s.failed }

func (s *sharedTB) Logf(format string, args ...any) { fmt.Fprintf(os.Stderr, format+"\n", args...) }

func (s *sharedTB) Errorf(format string, args ...any) {
	s.failed = true
	s.Logf(format, args...)
}

func (s *sharedTB) Fatal(args ...any) {
	s.Errorf("%s", fmt.Sprint(args...))
	runtime.Goexit()
}

func (s *sharedTB) Fatalf(format string, args ...any) { s.Fatal(fmt.Sprintf(format, args...)) }

func (s *sharedTB) Context() context.Context { return context.Background() }
