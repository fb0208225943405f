package admin

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"time"

	"headgate/api"
	"headgate/internal/socket"
)

// ErrUnreachable reports that no daemon answers on the socket.
var ErrUnreachable = errors.New("no headgate daemon answers")

// ErrRefused reports that a daemon answered, and could not do what it was asked for.
var ErrRefused = errors.New("the daemon cannot answer")

// maxAnswerBytes bounds what Ask reads: a hundred thousand problems still fit.
const maxAnswerBytes = 64 << 20

// Request is a call of the daemon.
type Request struct {
	Method string // "" is GET
	Path   string // with its query
	Alias  string // the path at which a daemon of 0.1 answers, unless that is Path below /v1
	Header http.Header
	Body   any // sent as JSON, unless it is nil or api.YAML
	// Timeout is 10 s for GET and a minute for other methods, if it is 0.
	Timeout time.Duration
}

// Call calls the operation at r.Path below /api/v1 over the admin socket, and decodes the answer. The error wraps ErrUnreachable
// or ErrRefused.
func Call(ctx context.Context, runtimeDir string, r Request, answer any) error {
	path := r.Path
	r.Path = api.Prefix + path
	body, err := Send(ctx, runtimeDir, r)
	if errors.Is(err, errTooOld) {
		r.Path = cmp.Or(r.Alias, "/v1"+path)
		body, err = Send(ctx, runtimeDir, r)
	}
	if err != nil {
		return err
	}
	if err := json.Unmarshal(body, answer); err != nil {
		return fmt.Errorf("decode the answer from %s: %w", SocketPath(runtimeDir), err)
	}
	return nil
}

// Ask gets the status of the daemon, by the path that all releases serve. The error wraps ErrUnreachable if there is no daemon, or
// the caller has no access to it.
func Ask(ctx context.Context, runtimeDir string) (Status, error) {
	return askStatus(ctx, runtimeDir, "/v1/status")
}

func askStatus(ctx context.Context, runtimeDir, path string) (s Status, err error) {
	body, err := Send(ctx, runtimeDir, Request{Path: path})
	if errors.Is(err, ErrRefused) {
		return s, fmt.Errorf("%w on %s: %w", ErrUnreachable, SocketPath(runtimeDir), err)
	} else if err != nil {
		return s, err
	}
	if err := json.Unmarshal(body, &s); err != nil {
		return s, fmt.Errorf("decode the status from %s: %w", SocketPath(runtimeDir), err)
	}
	return s, nil
}

// AskApplied gets what `headgate diff` compares with: a summary of the applied state, or with a pointer that one object.
func AskApplied(ctx context.Context, runtimeDir, pointer string) ([]byte, error) {
	return Send(ctx, runtimeDir, Request{Path: "/v1/applied?pointer=" + url.QueryEscape(pointer)})
}

// Send is Call for a path outside the API. It returns the body of the answer.
func Send(ctx context.Context, runtimeDir string, r Request) ([]byte, error) {
	content, raw := r.Body.(api.YAML)
	if !raw && r.Body != nil {
		var err error
		if content, err = json.Marshal(r.Body); err != nil {
			return nil, fmt.Errorf("encode the request: %w", err)
		}
	}
	q := socket.Question{
		Socket: SocketPath(runtimeDir), Method: cmp.Or(r.Method, http.MethodGet), Path: r.Path, Header: r.Header,
		Body: bytes.NewReader(content), Timeout: cmp.Or(r.Timeout, time.Minute), Most: maxAnswerBytes,
	}
	if q.Method == http.MethodGet {
		q.Timeout = cmp.Or(r.Timeout, 10*time.Second)
	}
	status, body, err := socket.Ask(ctx, q)
	var refused api.Error
	switch {
	case err != nil:
		return nil, fmt.Errorf("%w on %s: %s", ErrUnreachable, q.Socket, advice(err, q.Socket))
	case status == http.StatusOK:
		return body, nil
	case json.Unmarshal(body, &refused) == nil:
		refused.Status = status
		if refused.Message == api.NoSuchOperation {
			refused.Message = "the daemon does not know this request; if `headgate status` shows an older version, restart the daemon"
		}
		return nil, apiRefusal{refusal(printable(refused.Error())), &refused}
	case status == http.StatusNotFound:
		return nil, errTooOld
	}
	return nil, fmt.Errorf("%w: %s", ErrRefused, OneLine(strings.TrimSpace(string(body))))
}

// refusal is an ErrRefused in the daemon's own words.
type refusal string

func (r refusal) Error() string { return string(r) }
func (refusal) Unwrap() error   { return ErrRefused }

// apiRefusal is a refusal from which errors.As also gets the *api.Error, for a caller that needs the HTTP status.
type apiRefusal struct {
	refusal
	cause *api.Error
}

func (r apiRefusal) Unwrap() []error { return []error{r.refusal, r.cause} }

const errTooOld refusal = "the daemon cannot answer: it is of a version without this command; restart it with this one"

// advice says what to do when nobody answers on path.
func advice(err error, path string) string {
	if errors.Is(err, fs.ErrNotExist) {
		if pid := socket.Holder(lockPath(path)); pid != "" {
			return "PID " + pid + " runs, but somebody removed its admin socket: restart the daemon; traffic goes on meanwhile"
		}
	}
	return socket.Reason(err, "it does not run, or it has another runtimeDir (give --config or --runtime-dir)")
}

// printable removes all control characters but line feeds.
func printable(text string) string {
	lines := slices.Collect(strings.SplitSeq(text, "\n"))
	for i := range lines {
		lines[i] = OneLine(lines[i])
	}
	return strings.Join(lines, "\n")
}
