// Package script is a fake for unit tests of code that polls many targets, such as health checks. The test edits a table of responses,
// and the fake records when each target was polled. Use it with the fake clock of testing/synctest.
package script

import (
	"context"
	"maps"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"
)

// Script maps each target of type K to a response of type A. An unknown target gets the zero value. It is safe for concurrent use.
type Script[K comparable, A any] struct {
	start time.Time

	mu         sync.Mutex // guards what follows
	responses  map[K]A
	callTimes  map[K][]time.Duration
	delay      time.Duration
	running    int
	maxRunning int
}

// New returns an empty Script. Call times are measured from now.
func New[K comparable, A any]() *Script[K, A] {
	return &Script[K, A]{start: time.Now(), responses: map[K]A{}, callTimes: map[K][]time.Duration{}}
}

// Set changes the response for a target.
func (s *Script[K, A]) Set(key K, a A) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.responses[key] = a
}

// SetDelay makes each call take that long. The default is 0.
func (s *Script[K, A]) SetDelay(delay time.Duration) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.delay = delay
}

// Call is the function that the code under test calls. It returns the response after the delay, or as soon as ctx ends.
func (s *Script[K, A]) Call(ctx context.Context, key K) A {
	delay := s.begin(key)
	if delay > 0 {
		timer := time.NewTimer(delay)
		defer timer.Stop()
		select {
		case <-timer.C:
		case <-ctx.Done():
		}
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.running--
	return s.responses[key]
}

func (s *Script[K, A]) begin(key K) time.Duration {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.callTimes[key] = append(s.callTimes[key], time.Since(s.start))
	s.running++
	s.maxRunning = max(s.maxRunning, s.running)
	return s.delay
}

// Times returns the times of all calls for a target, relative to New.
func (s *Script[K, A]) Times(key K) []time.Duration {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Clone(s.callTimes[key])
}

// AllTimes returns Times for every target that was called.
func (s *Script[K, A]) AllTimes() map[K][]time.Duration {
	s.mu.Lock()
	defer s.mu.Unlock()
	all := maps.Clone(s.callTimes)
	for key, times := range all {
		all[key] = slices.Clone(times)
	}
	return all
}

// Running returns the current and the highest number of concurrent calls.
func (s *Script[K, A]) Running() (now, peak int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.running, s.maxRunning
}

// While runs the function run in the background for as long as the function test takes. It then cancels run's context, and expects run to
// return nil.
// Use it inside synctest.Test.
func While(t *testing.T, run func(ctx context.Context) error, test func()) {
	t.Helper()
	ctx, cancel := context.WithCancel(t.Context())
	ended := make(chan error, 1) // buffered, so that run can finish even if the test has failed
	go func() { ended <- run(ctx) }()
	defer func() {
		cancel()
		if err := <-ended; err != nil {
			t.Errorf("Run: %v", err)
		}
	}()
	test()
}

// After advances the fake clock of synctest by d, and waits until all goroutines have finished the work that became due.
func After(d time.Duration) {
	<-time.After(d)
	synctest.Wait()
}
