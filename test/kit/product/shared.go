package product

import (
	"fmt"
	"os"
	"runtime"
	"slices"
	"sync"
	"testing"
)

// Shared is for a TestMain whose tests share one fixture. It calls setUp, runs the tests and the cleanups, and returns the exit code.
// The testing.TB that setUp gets lives until all tests have ended. It implements only the methods that this package calls.
func Shared(m *testing.M, setUp func(testing.TB)) int {
	s := &sharedTB{}
	inGoroutine(func() {
		setUp(s)
		s.failed = m.Run() != 0 || s.failed
	})
	for _, cleanup := range slices.Backward(s.cleanups) {
		inGoroutine(cleanup)
	}
	if s.failed {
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
