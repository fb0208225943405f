package backend

import (
	"sync"
	"testing"
)

// Pause makes the backend behave like a pod in a long garbage collection: it accepts connections, but reads no body and responds to
// nothing, not even to probes. It serves the waiting requests when resume is called, or when the test ends.
func (b *Backend) Pause(tb testing.TB) (resume func()) {
	resumed := make(chan struct{})
	b.mu.Lock()
	defer b.mu.Unlock()
	b.resumed = resumed
	resume = sync.OnceFunc(func() { close(resumed) })
	tb.Cleanup(resume)
	return resume
}

func (b *Backend) waitWhilePaused() {
	b.mu.Lock()
	resumed := b.resumed
	b.mu.Unlock()
	if resumed != nil {
		<-resumed
	}
}
