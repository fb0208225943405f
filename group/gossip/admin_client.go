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

const maxAdminResponseBytes = 1 << 20

// FetchStatus returns the gossip status of the local process that listens on the Unix socket. Any error wraps ErrUnreachable.
func FetchStatus(ctx context.Context, socketPath string) (Status, error) {
	var s Status
	err := callAdminSocket(ctx, socketPath, http.MethodGet, StatusPath, &s)
	return s, err
}

// RequestRotation makes the local process replace the group's shared key on all hosts (see RotateKey).
// The error wraps ErrUnreachable or ErrRotation. With ErrRotation, the returned Rotation has the outcome for each host.
func RequestRotation(ctx context.Context, socketPath string) (Rotation, error) {
	return postRotation(ctx, socketPath, RotatePath)
}

// RequestFinishRotation makes the local process complete an interrupted rotation (see FinishRotation).
// It returns the same errors as RequestRotation.
func RequestFinishRotation(ctx context.Context, socketPath string) (Rotation, error) {
	return postRotation(ctx, socketPath, FinishPath)
}

func postRotation(ctx context.Context, socketPath, urlPath string) (Rotation, error) {
	var r Reply
	if err := callAdminSocket(ctx, socketPath, http.MethodPost, urlPath, &r); err != nil {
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

// callAdminSocket sends a request without a body over the Unix socket, and decodes the JSON response into result.
func callAdminSocket(ctx context.Context, socketPath, method, urlPath string, result any) error {
	request, err := http.NewRequestWithContext(ctx, method, "http://gossip"+urlPath, nil)
	if err != nil {
		return fmt.Errorf("ask for %s: %w", urlPath, err)
	}
	// The timeout is long enough for the slowest request, a key rotation, plus a margin.
	response, err := socket.Client(socketPath, rotationTimeout+controlTimeout).Do(request)
	if err != nil {
		return fmt.Errorf("%w on %s: %w", ErrUnreachable, socketPath, err)
	}
	defer func() { _ = response.Body.Close() }() // the body was only read, so closing cannot lose data
	body, err := io.ReadAll(io.LimitReader(response.Body, maxAdminResponseBytes))
	switch {
	case err != nil:
		return fmt.Errorf("%w on %s: %w", ErrUnreachable, socketPath, err)
	case response.StatusCode == http.StatusNotFound:
		return fmt.Errorf("%w on %s: the process there does not gossip: configure gossip, and restart it", ErrUnreachable, socketPath)
	}
	// Decode the body for every other status too, because a failed rotation also responds with JSON.
	if err := json.NewDecoder(bytes.NewReader(body)).Decode(result); err != nil {
		return fmt.Errorf("%w on %s: status %d and no answer of ours", ErrUnreachable, socketPath, response.StatusCode)
	}
	return nil
}

// Degraded reports whether two hosts use the same name, or whether there is a fault in the contact with another host.
func (s Status) Degraded() bool { return s.Clash != "" || len(s.Conditions) > 0 }
