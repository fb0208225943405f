package relay

import (
	"sync/atomic"
	"time"
)

// service is a stream that is being served. Its connections keep it after it has left the table.
type service struct {
	Stream
	split split
	share *share
	// removed is when it left the table; zero while it is there.
	removed time.Time
	// complaint waits for the log; complained is the period in which the last one was made.
	complaint  atomic.Pointer[string]
	complained atomic.Int64

	active                                                  atomic.Int64
	connections, bytesIn, bytesOut, denied, failed, retries atomic.Uint64
}

// outcome is how a connection ended, in the words of the access log.
type outcome string

const (
	served       outcome = "served"
	denied       outcome = "denied"
	overLimit    outcome = "too many connections"
	badHeader    outcome = "no valid PROXY header"
	badName      outcome = "unknown server name"
	badHandshake outcome = "TLS handshake failed"
	noPeer       outcome = "no peer"
	unreachable  outcome = "peer unreachable"
)

// share counts the connections of one namespace. It may have only as many as are still free, so it takes at most half of what the others
// leave.
type share struct {
	used atomic.Int64
	free *atomic.Int64 // of all namespaces
}

func (s *share) add(n int64) {
	s.used.Add(n)
	s.free.Add(-n)
}

func (s *share) exceeded() bool { return s.used.Load() > s.free.Load() }

// hold counts a connection until release.
func (s *service) hold() {
	s.active.Add(1)
	s.share.add(1)
}

func (s *service) release(how outcome) {
	switch how {
	case served:
	case denied:
		s.denied.Add(1)
	default:
		s.failed.Add(1)
	}
	s.share.add(-1)
	s.active.Add(-1)
}

func (s *service) status() StreamStatus {
	return StreamStatus{
		Key: s.Key, Active: s.active.Load(), Connections: s.connections.Load(), BytesIn: s.bytesIn.Load(), BytesOut: s.bytesOut.Load(),
		Denied: s.denied.Load(), Failed: s.failed.Load(), Retries: s.retries.Load(),
	}
}

func (s *service) restore(from StreamStatus) {
	s.connections.Store(from.Connections)
	s.bytesIn.Store(from.BytesIn)
	s.bytesOut.Store(from.BytesOut)
	s.denied.Store(from.Denied)
	s.failed.Store(from.Failed)
	s.retries.Store(from.Retries)
}
