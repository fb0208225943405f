package luapush

import (
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"strings"
)

// These errors say why a call to the proxy (nginx) failed. The first five are wrapped in a *ResponseError, and mean that the proxy rejected
// a push.
var (
	// ErrStale means that the proxy already has this revision or a newer one.
	ErrStale = errors.New("the proxy already holds this revision or a newer one")
	// ErrBaseMismatch means that the push is a delta against a revision that is not the proxy's current revision.
	ErrBaseMismatch = errors.New("the proxy's state changed before the update arrived")
	// ErrBusy means that another process holds the push lock. ResponseError.Pusher names that process.
	ErrBusy = errors.New("another daemon is pushing to the proxy")
	// ErrSchema means that the proxy's Lua code expects a different version of the state format.
	ErrSchema = errors.New("the proxy's Lua code has another schema")
	// ErrMemory means that the shared memory is full. The old state is usually intact, because a push stores all new objects before it
	// activates the first of them.
	ErrMemory = errors.New("the proxy's state memory is full")
	// ErrUnreachable means that nothing responds on the control socket, or that the response was cut off.
	ErrUnreachable = errors.New("the proxy's control socket does not answer")
	// ErrFull means that a worker closed the connection without reading it, because all its connections are in use.
	// The proxy is alive and has kept its state.
	ErrFull = errors.New("the proxy is running, but has no free connection: reduce the load or raise proxy.workerConnections")
)

// ResponseError is an error response from the proxy's control socket.
type ResponseError struct {
	Kind   error
	Status int
	// Revision is the proxy's current revision, or 0 if the response does not include it.
	Revision uint64
	// Pusher identifies the process that pushed last or holds the lock. It is empty if the response does not include it.
	Pusher string
	Detail string
}

func (r *ResponseError) Error() string {
	var b strings.Builder
	if r.Kind != nil {
		b.WriteString(r.Kind.Error())
	} else {
		fmt.Fprintf(&b, "the proxy answered %d", r.Status)
		if r.Detail != "" {
			fmt.Fprintf(&b, ": %s", r.Detail)
		}
	}
	if r.Revision != 0 {
		fmt.Fprintf(&b, " (revision %d)", r.Revision)
	}
	if r.Pusher != "" {
		fmt.Fprintf(&b, " (pusher %s)", r.Pusher)
	}
	return b.String()
}

func (r *ResponseError) Unwrap() error { return r.Kind }

func parseErrorResponse(resp controlResponse) *ResponseError {
	var body struct {
		Error    string `json:"error"`
		Revision uint64 `json:"revision"`
		Pusher   string `json:"pusher"`
		Message  string `json:"message"`
	}
	result := &ResponseError{Status: resp.status}
	if err := json.Unmarshal(resp.body, &body); err != nil {
		result.Detail = firstLine(resp.body)
		return result
	}
	result.Revision = body.Revision
	result.Pusher = body.Pusher
	result.Detail = body.Error
	if body.Message != "" {
		result.Detail += ": " + body.Message
	}
	switch {
	case resp.status == http.StatusConflict && body.Error == "stale":
		result.Kind = ErrStale
	case resp.status == http.StatusConflict && body.Error == "base":
		result.Kind = ErrBaseMismatch
	case resp.status == http.StatusConflict && body.Error == "busy":
		result.Kind = ErrBusy
	case resp.status == http.StatusConflict && body.Error == "schema":
		result.Kind = ErrSchema
	case resp.status == http.StatusInsufficientStorage:
		result.Kind = ErrMemory
	}
	return result
}

func firstLine(b []byte) string {
	const maxBytes = 200
	s, _, _ := strings.Cut(strings.TrimSpace(string(b)), "\n")
	if len(s) > maxBytes {
		s = s[:maxBytes] + "…"
	}
	return s
}
