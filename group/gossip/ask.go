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

// ErrUnreachable reports that no process that gossips answers on the socket, or that the caller may not ask it.
var ErrUnreachable = errors.New("no process that gossips answers")

// maxAnswer bounds what is read of an answer.
const maxAnswer = 1 << 20

// Ask gets the status from the process that mounts Handler on the unix socket. The error wraps ErrUnreachable.
func Ask(ctx context.Context, path string) (Status, error) {
	var s Status
	return s, call(ctx, path, http.MethodGet, StatusPath, &s)
}

// AskToRotate makes the process rotate the key; see RotateKey. The error wraps ErrUnreachable, or ErrRotation with
// what the process says; then the outcomes are in the rotation.
func AskToRotate(ctx context.Context, path string) (Rotation, error) {
	return askForRotation(ctx, path, RotatePath)
}

// AskToFinish makes the process finish a rotation; see FinishRotation. Errors as those of AskToRotate.
func AskToFinish(ctx context.Context, path string) (Rotation, error) {
	return askForRotation(ctx, path, FinishPath)
}

func askForRotation(ctx context.Context, path, question string) (Rotation, error) {
	var r Reply
	if err := call(ctx, path, http.MethodPost, question, &r); err != nil {
		return Rotation{}, err
	}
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
	defer func() { _ = response.Body.Close() }() // it was read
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

// Degraded says whether something is wrong.
func (s Status) Degraded() bool { return s.Clash != "" || len(s.Conditions) > 0 }
