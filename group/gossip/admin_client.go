package gossip

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"strings"

	"headgate/internal/socket"
)

const maxAdminResponseBytes = 1 << 20

// FetchStatus returns the gossip status of the local process that listens on the Unix socket. Any error wraps socket.ErrUnreachable.
func FetchStatus(ctx context.Context, socketPath string) (Status, error) {
	return callVIPProcess[Status](ctx, socketPath, socket.Request{Path: StatusPath})
}

// RequestRotation makes the local process replace the group's shared key on all hosts (see RotateKey).
// The error wraps socket.ErrUnreachable or ErrRotation. With ErrRotation, the returned Rotation has the outcome for each host.
func RequestRotation(ctx context.Context, socketPath string) (Rotation, error) {
	return postRotation(ctx, socketPath, RotatePath)
}

// RequestFinishRotation makes the local process complete an interrupted rotation (see FinishRotation).
// It returns the same errors as RequestRotation.
func RequestFinishRotation(ctx context.Context, socketPath string) (Rotation, error) {
	return postRotation(ctx, socketPath, FinishPath)
}

func postRotation(ctx context.Context, socketPath, urlPath string) (Rotation, error) {
	r, err := callVIPProcess[Reply](ctx, socketPath, socket.Request{Method: http.MethodPost, Path: urlPath})
	if err != nil {
		return Rotation{}, err
	}
	// The error has crossed the socket as text, so wrap ErrRotation again. If the text already starts with the message of ErrRotation, cut
	// that off first, so that the message does not appear twice.
	if text, hasPrefix := strings.CutPrefix(r.Error, ErrRotation.Error()+": "); hasPrefix {
		return r.Rotation, fmt.Errorf("%w: %s", ErrRotation, text)
	}
	if r.Error != "" {
		return r.Rotation, fmt.Errorf("%w: %s", ErrRotation, r.Error)
	}
	return r.Rotation, nil
}

func callVIPProcess[T any](ctx context.Context, socketPath string, r socket.Request) (T, error) {
	// The timeout is long enough for the slowest request, a key rotation, plus a margin.
	process := socket.VIPProcess(socketPath, rotationTimeout+controlTimeout)
	process.MaxBytes = maxAdminResponseBytes
	result, err := socket.CallJSON[T](ctx, process, r)
	refused, ok := errors.AsType[*socket.RefusedError](err)
	if !ok {
		return result, err
	}
	process.Name = "process that gossips"
	if refused.Status == http.StatusNotFound {
		return result, process.Unreachable(errors.New("gossip is off in that process: configure gossip, and restart the process"))
	}
	// A failed rotation responds with JSON too.
	if json.Unmarshal(refused.Body, &result) != nil {
		return result, process.Unreachable(fmt.Errorf("unexpected response with status %d", refused.Status))
	}
	return result, nil
}

func (s Status) Degraded() bool { return s.Clash != "" || len(s.Conditions) > 0 }
