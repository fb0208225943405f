package stage

import (
	"context"
	"errors"
	"fmt"
	"os"
	"sync"
	"testing"
)

// fakeTB implements testing.TB outside of `go test`, so that benchmark commands can reuse the helpers of the test suites.
type fakeTB struct {
	testing.TB                 // always nil; the helpers only call the methods below
	ctx        context.Context //nolint:containedctx // needed for the Context method

	mu       sync.Mutex // guards the fields below
	cleanups []func()
	failures error
}

// fatalPanic is the panic value with which Fatal aborts the function that RunWithTB called.
type fatalPanic struct{ text string }

// RunWithTB calls f with a testing.TB, runs the registered cleanups, and returns the reported failures as an error.
func RunWithTB(ctx context.Context, f func(t testing.TB)) (err error) {
	s := &fakeTB{ctx: ctx}
	defer func() {
		if r := recover(); r != nil {
			failed, ok := r.(fatalPanic)
			if !ok {
				panic(r)
			}
			s.Error(failed.text)
		}
		s.runCleanups()
		err = s.failures
	}()
	f(s)
	return nil
}

// runCleanups runs the cleanups in reverse order of registration.
func (s *fakeTB) runCleanups() {
	for {
		s.mu.Lock()
		if len(s.cleanups) == 0 {
			s.mu.Unlock()
			return
		}
		last := s.cleanups[len(s.cleanups)-1]
		s.cleanups = s.cleanups[:len(s.cleanups)-1]
		s.mu.Unlock()
		last()
	}
}

// Helper implements testing.TB.
func (s *fakeTB) Helper() {}

// Name implements testing.TB.
func (s *fakeTB) Name() string { return "benchmark" }

// Logf implements testing.TB by writing to standard error.
func (s *fakeTB) Logf(format string, args ...any) {
	_, _ = fmt.Fprintf(os.Stderr, format+"\n", args...)
}

// Error implements testing.TB.
func (s *fakeTB) Error(args ...any) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.failures = errors.Join(s.failures, errors.New(fmt.Sprint(args...)))
}

// Errorf implements testing.TB.
func (s *fakeTB) Errorf(format string, args ...any) { s.Error(fmt.Sprintf(format, args...)) }

// Failed implements testing.TB.
func (s *fakeTB) Failed() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.failures != nil
}

// TempDir implements testing.TB.
func (s *fakeTB) TempDir() string {
	dir, err := os.MkdirTemp("", "bench-")
	if err != nil {
		s.Fatal(err)
	}
	s.Cleanup(func() { _ = os.RemoveAll(dir) })
	return dir
}

// Fatal implements testing.TB.
func (s *fakeTB) Fatal(args ...any) { panic(fatalPanic{fmt.Sprint(args...)}) }

// Fatalf implements testing.TB.
func (s *fakeTB) Fatalf(format string, args ...any) { panic(fatalPanic{fmt.Sprintf(format, args...)}) }

// Skip implements testing.TB. It fails, because a benchmark cannot continue without a prerequisite.
func (s *fakeTB) Skip(args ...any) { s.Fatal(args...) }

// Cleanup implements testing.TB.
func (s *fakeTB) Cleanup(f func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.cleanups = append(s.cleanups, f)
}

// Context implements testing.TB.
func (s *fakeTB) Context() context.Context { return s.ctx }
