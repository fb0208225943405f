package gossip

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strings"

	"headgate/internal/socket"
)

// ErrUnreachable means that no process with gossip responds on the local Unix socket, or that the caller may not open the socket.
var ErrUnreachable = errors.New("no process that gossips answers")

const maxAnswer = 1 << 20

// FetchStatus returns the gossip status of the local process that serves Handler on a Unix socket. Any error wraps ErrUnreachable.
func Ask(ctx context.Context, path string) (Status, error) {
	var s Status
	return s, call(ctx, path, http.MethodGet, StatusPath, &s)
}

// RequestRotation makes the local process replace the group's shared key on all hosts (see RotateKey).
// The error wraps ErrUnreachable or ErrRotation. With ErrRotation, the returned Rotation has the outcome for each host.
func AskToRotate(ctx context.Context, path string) (Rotation, error) {
	return askForRotation(ctx, path, RotatePath)
}

// RequestFinishRotation makes the local process complete an interrupted rotation (see FinishRotation).
// It returns the same errors as RequestRotation.
func AskToFinish(ctx context.Context, path string) (Rotation, error) {
	return askForRotation(ctx, path, FinishPath)
}

func askForRotation(ctx context.Context, path, question string) (Rotation, error) {
	var r Reply
	if err := call(ctx, path, http.MethodPost, question, &r); err != nil {
		return Rotation{}, err
	}
	// Errors cross the socket as text. Wrap ErrRotation again, without repeating its message.
	if text, failed := strings.CutPrefix(r.Error, ErrRotation.Error()+": "); failed {
		return r.Rotation, fmt.Errorf("%w: %s", ErrRotation, text)
	}
	if r.Error != "" {
		return r.Rotation, fmt.Errorf("%w: %s", ErrRotation, r.Error)
	}
	return r.Rotation, nil
}

func call(ctx context.Context, path, method, question string, into any) error {
	request, err := http.NewRequestWithContext(ctx, method, "http://gossip"+question, nil)
	if err != nil {
		return fmt.Errorf("ask for %s: %w", question, err)
	}
	response, err := socket.Client(path, rotationLimit+controlTimeout).Do(request)
	if err != nil {
		return fmt.Errorf("%w on %s: %w", ErrUnreachable, path, err)
	}
	defer func() { _ = response.Body.Close() }() // the body was only read, so closing cannot lose data
	body, err := io.ReadAll(io.LimitReader(response.Body, maxAnswer))
	switch {
	case err != nil:
		return fmt.Errorf("%w on %s: %w", ErrUnreachable, path, err)
	case response.StatusCode == http.StatusNotFound:
		return fmt.Errorf("%w on %s: the process there does not gossip: configure gossip, and restart it", ErrUnreachable, path)
	}
	if err := json.NewDecoder(bytes.NewReader(body)).Decode(into); err != nil {
		return fmt.Errorf("%w on %s: status %d and no answer of ours", ErrUnreachable, path, response.StatusCode)
	}
	return nil
}

// Degraded reports whether two hosts use the same name, or whether there is a fault in the contact with another host.
func (s Status) Degraded() bool { return s.Clash != "" || len(s.Conditions) > 0 }
