package forwarding

import (
	"bytes"
	"context"
	"crypto/rand"
	"fmt"
	"log/slog"
	"maps"
	"net/http"
	"sync"
	"time"

	"headgate/gateway/forward"
	"headgate/internal/statefile"
	"headgate/internal/wakeup"
)

// Kernel is what a Server hands the services to.
type Kernel interface {
	// Apply returns once the kernel has been given d. It reports failures through Figures, and tries again by itself.
	Apply(ctx context.Context, d forward.Desired)
	Figures() (map[forward.Key]forward.Figures, error)
	// Verdicts says where direct return is possible.
	Verdicts() map[forward.Key]forward.Verdict
}

// Server is the VIP process's side. Its fields are set before the first call.
type Server struct {
	File   string
	Kernel Kernel
	// Rest is called between small pieces of work that may be many.
	Rest func()
	Log  *slog.Logger

	mu       sync.Mutex // guards the rest, and lets one change at a time through
	desired  forward.Desired
	version  string                          // "" until the daemon has spoken
	verdicts map[forward.Key]forward.Verdict // as the daemon has them

	once    sync.Once
	changed chan struct{} // capacity 1: the newest services are saved
}

// saveDelay collects the changes for one write of the file, and is the pause after a failed one.
const saveDelay = 200 * time.Millisecond

func (s *Server) changes() chan struct{} {
	s.once.Do(func() { s.changed = make(chan struct{}, 1) })
	return s.changed
}

// Stored returns the services of the last run, or nil if they are unknown. A damaged file is reported and moved aside.
func (s *Server) Stored() *forward.Desired {
	d, err := statefile.Load(s.File, func(text []byte) (*forward.Desired, error) { return parseStored(text, s.Rest) })
	if err != nil {
		s.Log.Warn("cannot read the stored services; the daemon will send them again", "file", s.File, "err", err)
	}
	if d != nil {
		s.mu.Lock()
		defer s.mu.Unlock()
		s.desired.Peering = d.Peering // for a daemon whose own is incomplete
	}
	return d
}

// ServeHTTP answers a GET with the counters. A PUT replaces what is desired, and a PATCH changes it; both wait for the kernel.
func (s *Server) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	switch r.Method {
	case http.MethodGet:
		s.serveFigures(w)
	case http.MethodPut, http.MethodPatch:
		s.serveChange(w, r)
	default:
		http.Error(w, "use GET, PUT or PATCH", http.StatusMethodNotAllowed)
	}
}

func (s *Server) serveFigures(w http.ResponseWriter) {
	all, err := s.Kernel.Figures()
	if err != nil {
		http.Error(w, err.Error(), http.StatusServiceUnavailable)
		return
	}
	lines := make([]line, 0, len(all)+1)
	for key, f := range all {
		lines = append(lines, line{Service: &forward.Service{Key: key}, Figures: f})
	}
	_ = writeLines(w, lines, s.Rest) // the client has left
}

func (s *Server) serveChange(w http.ResponseWriter, r *http.Request) {
	lines, err := readLines(r.Body, s.Rest)
	if err != nil {
		http.Error(w, "invalid list of services: "+err.Error(), http.StatusBadRequest)
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	var base forward.Desired
	if r.Method == http.MethodPatch {
		if base = s.desired; s.version == "" || r.Header.Get(versionHeader) != s.version {
			http.Error(w, "unknown version: send everything with PUT", http.StatusConflict)
			return
		}
	}
	if r.Method == http.MethodPut || len(lines) > 0 {
		d := patched(base, lines)
		if d.Peering.Incomplete {
			d.Peering = s.desired.Peering
		}
		if len(d.Services)+len(d.Addresses) > maxEntries {
			http.Error(w, fmt.Sprintf("more than %d services and addresses", maxEntries), http.StatusBadRequest)
			return
		}
		s.desired, s.version = d, rand.Text()
		wakeup.Send(s.changes())
		s.Kernel.Apply(context.WithoutCancel(r.Context()), d)
	}
	w.Header().Set(versionHeader, s.version)
	var answer []line
	// A daemon that has missed an answer goes on with a PUT.
	if verdicts := s.Kernel.Verdicts(); r.Method == http.MethodPut || !maps.EqualFunc(verdicts, s.verdicts, forward.Verdict.Equal) {
		s.verdicts = verdicts
		answer = []line{{Verdicts: true}}
		for key, v := range verdicts {
			answer = append(answer, line{Service: &forward.Service{Key: key}, Verdict: v})
		}
	}
	_ = writeLines(w, answer, s.Rest) // the client has left
}

// Run keeps the file equal to what is desired until ctx ends, so that a slow disk delays no change.
func (s *Server) Run(ctx context.Context) error {
	saved := ""
	failed := false
	for last := false; !last; {
		if !failed {
			select {
			case <-ctx.Done():
			case <-s.changes():
			}
		}
		select {
		case <-ctx.Done():
			last = true
		case <-time.After(saveDelay):
		}
		s.mu.Lock()
		d := s.desired
		version := s.version
		s.mu.Unlock()
		if version == saved {
			continue
		}
		err := s.save(d)
		if err == nil {
			saved = version
		} else if !failed {
			s.Log.Error("cannot store the services; after a restart they will be outdated until the daemon runs", "err", err)
		}
		failed = err != nil
	}
	return nil
}

func (s *Server) save(d forward.Desired) error {
	if d.Empty() {
		return statefile.Remove(s.File)
	}
	var text bytes.Buffer
	if err := writeLines(&text, difference(forward.Desired{}, d), s.Rest); err != nil {
		return err
	}
	return statefile.Write(s.File, text.Bytes(), 0o600)
}
