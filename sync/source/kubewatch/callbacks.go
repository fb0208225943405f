package kubewatch

import (
	"sync"
	"time"
)

// callbacks are the callbacks by which sessions report to their source.
type callbacks struct {
	changed func() // what a session knows is different

	mu   sync.Mutex // guards what follows
	at   time.Time
	what string
}

// mark notes a fault of the connection. It must precede its consequences, such as a new list.
func (s *callbacks) mark(what string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.at = time.Now()
	s.what = what
}

func (s *callbacks) last() (time.Time, string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.at, s.what
}
