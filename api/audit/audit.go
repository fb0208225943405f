// Package audit records who changed what in a running headgate process. Each entry is written to the log regardless of the log level,
// so it always reaches the journal. The daemon and the VIP process each have their own Trail.
package audit

import (
	"bytes"
	"context"
	"io"
	"log/slog"
	"net/http"
	"slices"
	"strings"
	"sync"
	"time"

	"headgate/internal/socket"
	"headgate/internal/textfile"
)

const (
	maxEntries    = 1000 // kept in memory
	maxFieldBytes = 1024
)

// Entry is one attempt to change something.
type Entry struct {
	Time   time.Time `json:"time"`
	Who    string    `json:"who"`
	Action string    `json:"action"`
	Detail string    `json:"detail,omitempty"`
	Error  string    `json:"error,omitempty"`
}

// Trail writes entries to a log and remembers the latest. It is safe for concurrent use.
type Trail struct {
	log    *slog.Logger
	notify func(Entry)

	mu     sync.Mutex
	latest []Entry
}

// New returns an empty Trail. If notify is not nil, it is called for each entry, and must not block.
func New(log *slog.Logger, notify func(Entry)) *Trail { return &Trail{log: log, notify: notify} }

func (t *Trail) Record(ctx context.Context, e Entry) {
	e.Time = time.Now()
	e.Detail = textfile.Shorten(textfile.OneLine(e.Detail), maxFieldBytes)
	e.Error = textfile.Shorten(textfile.OneLine(e.Error), maxFieldBytes)
	line := slog.NewRecord(e.Time, slog.LevelInfo, "audit", 0)
	line.Add("who", e.Who, "action", e.Action)
	if e.Detail != "" {
		line.Add("detail", e.Detail)
	}
	if e.Error != "" {
		line.Add("err", e.Error)
	}
	// Call the handler directly to bypass the log level. Otherwise a user could hide changes by raising the level first.
	_ = t.log.Handler().Handle(ctx, line) // there is nowhere to report a failure of the log

	t.mu.Lock()
	if len(t.latest) >= maxEntries {
		t.latest = t.latest[1:]
	}
	t.latest = append(t.latest, e)
	t.mu.Unlock()
	if t.notify != nil {
		t.notify(e)
	}
}

// Latest returns the remembered entries, newest first.
func (t *Trail) Latest() []Entry {
	t.mu.Lock()
	defer t.mu.Unlock()
	list := slices.Clone(t.latest)
	slices.Reverse(list)
	return list
}

// Handler wraps h, a handler on a Unix socket, and records every request except GET and HEAD under the given action.
// Request bodies are recorded too, so they must not contain secrets.
func (t *Trail) Handler(action string, h http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Method == http.MethodGet || r.Method == http.MethodHead {
			h.ServeHTTP(w, r)
			return
		}
		e := Entry{Who: socket.Caller(r), Action: action}
		var body bytes.Buffer
		r.Body = io.NopCloser(io.TeeReader(r.Body, &body))
		recorder := &errorRecorder{ResponseWriter: w}
		h.ServeHTTP(recorder, r)
		e.Detail = strings.TrimPrefix(body.String(), "{}") // An empty JSON object is not worth recording.
		e.Error = recorder.text.String()
		t.Record(r.Context(), e)
	})
}

type errorRecorder struct {
	http.ResponseWriter
	failed bool
	text   bytes.Buffer
}

func (r *errorRecorder) WriteHeader(status int) {
	r.failed = status >= http.StatusBadRequest
	r.ResponseWriter.WriteHeader(status)
}

func (r *errorRecorder) Write(p []byte) (int, error) {
	if r.failed {
		r.text.Write(p)
	}
	return r.ResponseWriter.Write(p)
}
