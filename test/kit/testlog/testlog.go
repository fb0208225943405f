// Package testlog collects what a logger or a process writes during a test.
package testlog

import (
	"strings"
	"sync"
)

// Buffer can be read while it is being written. The zero value is ready to use.
type Buffer struct {
	mu   sync.Mutex // guards text
	text strings.Builder
}

func (b *Buffer) Write(p []byte) (int, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.text.Write(p)
}

func (b *Buffer) String() string {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.text.String()
}
