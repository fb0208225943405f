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
type scope struct {
	testing.TB                 // always nil; the helpers only call the methods below
	ctx        context.Context //nolint:containedctx // needed for the Context method

	mu       sync.Mutex // guards the fields below
	cleanups []func()
	failures error
}

// fatalPanic is the panic value with which Fatal aborts the function that RunWithTB called.
type failure struct{ text string }

// RunWithTB calls f with a testing.TB, runs the registered cleanups, and returns the reported failures as an error.
func Within(ctx context.Context, f func(t testing.TB)) (err error) {
	s := &scope{ctx: ctx}
	defer func() {
		if r := recover(); r != nil {
			failed, ok := r.(failure)
			if !ok {
				panic(r)
			}
			s.Error(failed.text)
		}
		s.clean()
		err = s.failures
	}()
	f(s)
	return nil
}

// runCleanups runs the cleanups in reverse order of registration.
func (s *scope) clean() {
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
func (s *scope) Helper() {}

// Name implements testing.TB.
func (s *scope) Name() string { return "benchmark" }

// Logf implements testing.TB by writing to standard error.
func (s *scope) Logf(format string, args ...any) { _, _ = fmt.Fprintf(os.Stderr, format+"\n", args...) }

// Error implements testing.TB.
func (s *scope) Error(args ...any) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.failures = errors.Join(s.failures, errors.New(fmt.Sprint(args...)))
}

// Errorf implements testing.TB.
func (s *scope) Errorf(format string, args ...any) { s.Error(fmt.Sprintf(format, args...)) }

// Failed implements testing.TB.
func (s *scope) Failed() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.failures != nil
}

// TempDir implements testing.TB.
func (s *scope) TempDir() string {
	dir, err := os.MkdirTemp("", "bench-")
	if err != nil {
		s.Fatal(err)
	}
	s.Cleanup(func() { _ = os.RemoveAll(dir) })
	return dir
}

// Fatal implements testing.TB.
func (s *scope) Fatal(args ...any) { panic(failure{fmt.Sprint(args...)}) }

// Fatalf implements testing.TB.
func (s *scope) Fatalf(format string, args ...any) { panic(failure{fmt.Sprintf(format, args...)}) }

// Skip implements testing.TB. It fails, because a benchmark cannot continue without a prerequisite.
func (s *scope) Skip(args ...any) { s.Fatal(args...) }

// Cleanup implements testing.TB.
func (s *scope) Cleanup(f func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.cleanups = append(s.cleanups, f)
}

// Context implements testing.TB.
func (s *scope) Context() context.Context { return s.ctx }
