// Package vipclient is the client of the VIP process (headgate-vip), which manages a host's virtual IP addresses (VIPs).
// It defines the paths of that process's socket and files, its request and response types, and the calls. daemon/vipd is the server.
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

// MoveTimeout is how long the VIP process waits for VIPs to reach another host after a move, release or drain command.
const MoveTimeout = 10 * time.Second

// Order holds the arguments of a command: the VIP that it concerns, and the host to which a move sends it.
type Order struct {
	VIP  string `json:"vip,omitempty"`
	Host string `json:"host,omitempty"`
}

// Done is the response to a command. It has a Message on success, and an Error on failure.
type Done struct {
	Message string `json:"message,omitempty"`
	Error   string `json:"error,omitempty"`
}

// ErrUnreachable means that no VIP process responds on the socket.
var ErrUnreachable = errors.New("no VIP process answers")

// ErrRefused means that the VIP process responded with an error.
var ErrRefused = errors.New("not done")

const maxResponseBytes = 16 << 20

// FetchStatus returns the status of the VIP process.
// The error wraps ErrUnreachable if the process is not running, or if the caller may not open its socket.
func FetchStatus(ctx context.Context, p Paths) (Status, error) {
	return getJSON[Status](ctx, p, "/v1/status")
}

func getJSON[T any](ctx context.Context, p Paths, path string) (T, error) {
	var result T
	statusCode, body, err := call(ctx, p, http.MethodGet, path, nil)
	if err != nil {
		return result, err
	}
	if statusCode != http.StatusOK {
		return result, fmt.Errorf("%w on %s: status %d", ErrUnreachable, p.Socket, statusCode)
	}
	if err := json.Unmarshal(body, &result); err != nil {
		return result, fmt.Errorf("decode the status from %s: %w", p.Socket, err)
	}
	return result, nil
}

// Command sends the command "move", "release", "drain", "undrain" or "start-over", and returns the process's message.
// The error wraps ErrUnreachable, or ErrRefused together with the process's reason.
func Command(ctx context.Context, p Paths, command string, o Order) (string, error) {
	body, err := json.Marshal(o)
	if err != nil {
		return "", fmt.Errorf("encode the order: %w", err)
	}
	// A drain hands all VIPs to other hosts. It takes longer if it must wait for the "hook", a script that moves a cloud's floating IP.
	var hookTime time.Duration
	if command == "drain" {
		hookTime = extraDrainTimeout(ctx, p)
	}
	statusCode, text, err := send(ctx, socket.Request{
		Socket: p.Socket, Method: http.MethodPost, Path: "/v1/" + command, Body: bytes.NewReader(body), Timeout: callTimeout + hookTime,
	})
	// If the caller gives up during that wait, for example with Ctrl-C, the drain continues in the VIP process.
	callerGaveUp := err != nil && ctx.Err() != nil
	if hookTime > 0 && callerGaveUp {
		return "", fmt.Errorf("%w yet: the drain is still waiting for vip.hook; 'headgate vip status' will show the result", ErrRefused)
	}
	if err != nil {
		return "", err
	}
	var response Done
	if err := json.Unmarshal(text, &response); err != nil {
		return "", fmt.Errorf("%w: status %d", ErrRefused, statusCode)
	}
	if statusCode != http.StatusOK {
		return "", fmt.Errorf("%w: %s", ErrRefused, response.Error)
	}
	return response.Message, nil
}

// extraDrainTimeout returns the additional time that a drain needs if the setting vip.hook names a script. The drain waits for the script,
// and needs another MoveTimeout to move the VIPs back if the script fails.
func extraDrainTimeout(ctx context.Context, p Paths) time.Duration {
	status, err := FetchStatus(ctx, p)
	if err != nil || status.Hook == nil { // Ignore an error here, because the drain request will report it.
		return 0
	}
	return status.Hook.timeout() + MoveTimeout
}

// callTimeout is longer than MoveTimeout, so that the process has time to report a failed move.
const callTimeout = MoveTimeout + 5*time.Second

// call sends an HTTP request to the socket of the VIP process, and returns the status code and the body of the response.
func call(ctx context.Context, p Paths, method, path string, body io.Reader) (int, []byte, error) {
	return send(ctx, socket.Request{Socket: p.Socket, Method: method, Path: path, Body: body, Timeout: callTimeout})
}

func send(ctx context.Context, request socket.Request) (int, []byte, error) {
	request.MaxBytes = maxResponseBytes
	statusCode, text, err := socket.Call(ctx, request)
	if err != nil {
		why := socket.DescribeError(err, "'headgate vip run' does not run, or it has another runtimeDir (give --config or --runtime-dir)")
		message := fmt.Sprintf("%v on %s: %s", ErrUnreachable, request.Socket, why)
		return 0, nil, &unreachableError{text: message, cause: err}
	}
	return statusCode, text, nil
}

// unreachableError is an ErrUnreachable that keeps its cause.
type unreachableError struct {
	text  string
	cause error
}

func (e *unreachableError) Error() string { return e.text }

func (e *unreachableError) Unwrap() []error { return []error{ErrUnreachable, e.cause} }
