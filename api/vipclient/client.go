// Package vipclient is the client of the VIP process.
package vipclient

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"time"

	"headgate/internal/socket"
)

// MoveTimeout is how long the VIP process waits for VIPs to reach another host after a move, release or drain command.
const MoveTimeout = 10 * time.Second

// SuccessorTimeout is how long a drain waits for a successor whose grade is as good as this host's. A host that has just restarted, or has
// missed a change, catches up within that time.
const SuccessorTimeout = 15 * time.Second

// Order holds the arguments of a command: the VIP that it concerns, and the host to which a move sends it.
type Order struct {
	VIP  string `json:"vip,omitempty"`
	Host string `json:"host,omitempty"`
	// Force lets a drain hand VIPs to hosts with a worse grade.
	Force bool `json:"force,omitempty"`
}

// Done is the response to a command. It has a Message on success, and an Error on failure.
type Done struct {
	Message string `json:"message,omitempty"`
	Error   string `json:"error,omitempty"`
}

// ErrRefused means that the VIP process responded with an error.
var ErrRefused = errors.New("not done")

const maxResponseBytes = 16 << 20

// FetchStatus returns the status of the VIP process.
// The error wraps socket.ErrUnreachable if the process is not running, or if the caller may not open its socket.
func FetchStatus(ctx context.Context, p Paths) (Status, error) {
	return getJSON[Status](ctx, p, "/v1/status")
}

func getJSON[T any](ctx context.Context, p Paths, path string) (T, error) {
	result, err := socket.CallJSON[T](ctx, p.process(), socket.Request{Path: path})
	if refused, ok := errors.AsType[*socket.RefusedError](err); ok {
		err = p.process().Unreachable(fmt.Errorf("status %d", refused.Status))
	}
	return result, err
}

// Command sends the command "move", "release", "drain", "undrain" or "start-over", and returns the process's message.
// The error wraps socket.ErrUnreachable, or ErrRefused together with the process's reason.
func Command(ctx context.Context, p Paths, command string, o Order) (string, error) {
	body, err := json.Marshal(o)
	if err != nil {
		return "", fmt.Errorf("encode the request: %w", err)
	}
	var hookTime time.Duration
	process := p.process()
	if command == "drain" {
		hookTime = extraDrainTimeout(ctx, p)
		process.Timeout += SuccessorTimeout + hookTime
	}
	done, err := socket.CallJSON[Done](ctx, process, socket.Request{Method: http.MethodPost, Path: "/v1/" + command, Body: body})
	if refused, ok := errors.AsType[*socket.RefusedError](err); ok {
		if json.Unmarshal(refused.Body, &done) != nil {
			return "", fmt.Errorf("%w: status %d", ErrRefused, refused.Status)
		}
		return "", fmt.Errorf("%w: %s", ErrRefused, done.Error)
	}
	if errors.Is(err, socket.ErrUndecodable) {
		return "", fmt.Errorf("%w: status %d", ErrRefused, http.StatusOK)
	}
	// If the caller gives up during that wait, for example with Ctrl-C, the drain continues in the VIP process.
	callerGaveUp := err != nil && ctx.Err() != nil
	if hookTime > 0 && callerGaveUp {
		return "", fmt.Errorf("%w yet: the drain may still be waiting for vip.hook; 'headgate vip status' will show the result", ErrRefused)
	}
	return done.Message, err
}

// A drain waits for vip.hook, and needs another MoveTimeout to move the VIPs back if the script fails.
func extraDrainTimeout(ctx context.Context, p Paths) time.Duration {
	status, err := FetchStatus(ctx, p)
	if err != nil || status.Hook == nil { // Ignore an error here, because the drain request will report it.
		return 0
	}
	return status.Hook.timeout() + MoveTimeout
}

// callTimeout is longer than MoveTimeout, so that the process has time to report a failed move.
const callTimeout = MoveTimeout + 5*time.Second

func (p Paths) process() socket.Peer {
	process := socket.VIPProcess(p.Socket, callTimeout)
	process.MaxBytes = maxResponseBytes
	return process
}
