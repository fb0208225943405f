package product

import (
	"fmt"
	"os"
	"runtime"
	"slices"
	"sync"
	"testing"
)

// Shared calls setUp and then runs the tests, for a package whose tests share what setUp has started. It returns the exit code.
// The TB lasts until all tests have ended. It has only the methods that this package uses.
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

// inGoroutine returns when f has returned or called Fatal.
func inGoroutine(f func()) {
	var done sync.WaitGroup
	done.Go(f)
	done.Wait()
}

type sharedTB struct {
	testing.TB // nil: only embedding implements this interface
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
