package admin

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"time"

	"headgate/sync/api"
	"headgate/sync/host/socket"
)

// Request is a call of the daemon's API.
type Request struct {
	Method string // "" is GET
	Path   string // below /api/v1, with its query
	Header http.Header
	Body   any // sent as JSON, unless it is nil or api.YAML
}

// Call sends a request over the admin socket and decodes the answer. The error wraps ErrUnreachable like that of Ask, or
// ErrRefused.
func Call(ctx context.Context, runtimeDir string, r Request, answer any) error {
	content, raw := r.Body.(api.YAML)
	if !raw && r.Body != nil {
		var err error
		if content, err = json.Marshal(r.Body); err != nil {
			return fmt.Errorf("encode the request: %w", err)
		}
	}
	q := socket.Question{Method: cmp.Or(r.Method, http.MethodGet), Path: api.Prefix + r.Path, Header: r.Header, Body: bytes.NewReader(content)}
	if q.Method != http.MethodGet {
		q.Timeout = time.Minute
	}
	status, body, err := call(ctx, runtimeDir, q)
	if err != nil {
		return err
	}
	if status != http.StatusOK {
		var told api.Error
		if json.Unmarshal(body, &told) != nil {
			return fmt.Errorf("%w: it is of a version without this command; restart it with this one", ErrRefused)
		}
		return refusal(printable(told.Error()))
	}
	if err := json.Unmarshal(body, answer); err != nil {
		return fmt.Errorf("decode the answer from %s: %w", SocketPath(runtimeDir), err)
	}
	return nil
}

// refusal is an ErrRefused in the daemon's own words.
type refusal string

func (r refusal) Error() string { return string(r) }
func (refusal) Unwrap() error   { return ErrRefused }
