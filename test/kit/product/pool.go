package product

import (
	"sync"
	"testing"
)

// Pool lends fixtures that are expensive to start, each to one test at a time. It starts another one when all are in use, so no test waits.
type Pool[T any] struct {
	// Start creates a fixture, as in [Shared].
	Start func(testing.TB) T

	mu        sync.Mutex // guards all and idle
	all, idle []*Shared[T]
}

// Borrow returns a fixture that the test has to itself until it ends. The caller resets the fixture in a cleanup, which runs before the
// fixture returns to the pool. The fixture of a failed test is not lent again, so that one failure causes no others.
func (p *Pool[T]) Borrow(tb testing.TB) T {
	tb.Helper()
	shared := p.take()
	tb.Cleanup(func() {
		if !tb.Failed() {
			p.mu.Lock()
			defer p.mu.Unlock()
			p.idle = append(p.idle, shared)
		}
	})
	return shared.Get(tb)
}

func (p *Pool[T]) take() *Shared[T] {
	p.mu.Lock()
	defer p.mu.Unlock()
	if len(p.idle) > 0 {
		shared := p.idle[0]
		p.idle = p.idle[1:]
		return shared
	}
	shared := &Shared[T]{Start: p.Start}
	p.all = append(p.all, shared)
	return shared
}

// Stop ends all fixtures, like [Shared.Stop].
func (p *Pool[T]) Stop(code int) int {
	result := code
	for _, shared := range p.all {
		result = max(result, shared.Stop(code))
	}
	return result
}
