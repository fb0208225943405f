// Package vipclient is the client of the VIP process: the paths of its socket and files, the types of its answers, and the calls.
// daemon/vipd is the server.
package vipclient

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"time"

	"headgate/internal/socket"
)

// MoveTimeout is how long a move, a release or a drain is waited for.
const MoveTimeout = 10 * time.Second

// Order is the body of a command.
type Order struct {
	VIP  string `json:"vip,omitempty"`
	Host string `json:"host,omitempty"`
}

// Done is the answer to a command: what happened, or why it did not.
type Done struct {
	Message string `json:"message,omitempty"`
	Error   string `json:"error,omitempty"`
}

// ErrUnreachable reports that no VIP process answers on the socket.
var ErrUnreachable = errors.New("no VIP process answers")

// ErrRefused reports that the process answered, and did not do what it was asked for.
var ErrRefused = errors.New("not done")

// maxAnswerBytes bounds what is read of an answer.
const maxAnswerBytes = 16 << 20

// Ask gets the status of the process. The error wraps ErrUnreachable when there is none, or when the caller may not ask it.
func Ask(ctx context.Context, p Paths) (Status, error) { return get[Status](ctx, p, "/v1/status") }

func get[T any](ctx context.Context, p Paths, path string) (T, error) {
	var s T
	code, body, err := call(ctx, p, http.MethodGet, path, nil)
	if err != nil {
		return s, err
	}
	if code != http.StatusOK {
		return s, fmt.Errorf("%w on %s: status %d", ErrUnreachable, p.Socket, code)
	}
	if err := json.Unmarshal(body, &s); err != nil {
		return s, fmt.Errorf("decode the status from %s: %w", p.Socket, err)
	}
	return s, nil
}

// Command gives an order ("move", "release", "drain", "undrain", "start-over") and returns what happened. The error wraps ErrUnreachable,
// or ErrRefused with what the process says.
func Command(ctx context.Context, p Paths, name string, o Order) (string, error) {
	body, err := json.Marshal(o)
	if err != nil {
		return "", fmt.Errorf("encode the order: %w", err)
	}
	var hookTime time.Duration
	if name == "drain" {
		hookTime = timeForHooks(ctx, p)
	}
	code, text, err := send(ctx, socket.Question{
		Socket: p.Socket, Method: http.MethodPost, Path: "/v1/" + name, Body: bytes.NewReader(body), Timeout: callTimeout + hookTime,
	})
	if hookTime > 0 && err != nil && ctx.Err() != nil {
		return "", fmt.Errorf("%w yet: the drain is still waiting for vip.hook; 'headgate vip status' will show the result", ErrRefused)
	}
	if err != nil {
		return "", err
	}
	var done Done
	if err := json.Unmarshal(text, &done); err != nil {
		return "", fmt.Errorf("%w: status %d", ErrRefused, code)
	}
	if code != http.StatusOK {
		return "", fmt.Errorf("%w: %s", ErrRefused, done.Error)
	}
	return done.Message, nil
}

// timeForHooks is how much longer a drain may take with vip.hook: it waits for the hook, and may then move the VIPs back.
func timeForHooks(ctx context.Context, p Paths) time.Duration {
	if s, err := Ask(ctx, p); err == nil && s.Hook != nil { // the command itself reports a process that does not respond
		return s.Hook.timeout() + MoveTimeout
	}
	return 0
}

// callTimeout leaves the process time to report that a move has failed.
const callTimeout = MoveTimeout + 5*time.Second

func call(ctx context.Context, p Paths, method, path string, body io.Reader) (int, []byte, error) {
	return send(ctx, socket.Question{Socket: p.Socket, Method: method, Path: path, Body: body, Timeout: callTimeout})
}

func send(ctx context.Context, q socket.Question) (int, []byte, error) {
	q.Most = maxAnswerBytes
	code, text, err := socket.Ask(ctx, q)
	if err != nil {
		why := socket.Reason(err, "'headgate vip run' does not run, or it has another runtimeDir (give --config or --runtime-dir)")
		return 0, nil, &unreachableError{fmt.Sprintf("%v on %s: %s", ErrUnreachable, q.Socket, why), err}
	}
	return code, text, nil
}

// unreachableError is an ErrUnreachable that keeps its cause.
type unreachableError struct {
	text  string
	cause error
}

func (e *unreachableError) Error() string { return e.text }

func (e *unreachableError) Unwrap() []error { return []error{ErrUnreachable, e.cause} }
