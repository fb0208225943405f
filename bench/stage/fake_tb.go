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
// It does not call f once ctx has ended, so an interrupted benchmark sets up no further lab.
func RunWithTB(ctx context.Context, f func(t testing.TB)) (err error) {
	if err := ctx.Err(); err != nil {
		return err
	}
	tb := &fakeTB{ctx: ctx}
	defer func() {
		if r := recover(); r != nil {
			failed, ok := r.(fatalPanic)
			if !ok {
				panic(r)
			}
			tb.Error(failed.text)
		}
		tb.runCleanups()
		err = tb.failures
	}()
	f(tb)
	return nil // the deferred function replaces this result with the reported failures
}

func (t *fakeTB) runCleanups() {
	for {
		t.mu.Lock()
		if len(t.cleanups) == 0 {
			t.mu.Unlock()
			return
		}
		last := t.cleanups[len(t.cleanups)-1]
		t.cleanups = t.cleanups[:len(t.cleanups)-1]
		t.mu.Unlock()
		last()
	}
}

func (t *fakeTB) Helper() {}

func (t *fakeTB) Name() string { return "benchmark" }

func (t *fakeTB) Logf(format string, args ...any) {
	_, _ = fmt.Fprintf(os.Stderr, format+"\n", args...)
}

func (t *fakeTB) Error(args ...any) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.failures = errors.Join(t.failures, errors.New(fmt.Sprint(args...)))
}

func (t *fakeTB) Errorf(format string, args ...any) { t.Error(fmt.Sprintf(format, args...)) }

func (t *fakeTB) Failed() bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.failures != nil
}

func (t *fakeTB) TempDir() string {
	dir, err := os.MkdirTemp("", "bench-")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = os.RemoveAll(dir) })
	return dir
}

func (t *fakeTB) Fatal(args ...any) { panic(fatalPanic{fmt.Sprint(args...)}) }

func (t *fakeTB) Fatalf(format string, args ...any) { panic(fatalPanic{fmt.Sprintf(format, args...)}) }

// Skip fails, because a benchmark cannot continue without a prerequisite.
func (t *fakeTB) Skip(args ...any) { t.Fatal(args...) }

func (t *fakeTB) Cleanup(f func()) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.cleanups = append(t.cleanups, f)
}

func (t *fakeTB) Context() context.Context { return t.ctx }
