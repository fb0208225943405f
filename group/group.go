// Package group carries questions and answers between the daemons of a group, over the channel of their VIP processes. A message is a line
// of JSON, which any release can extend, and then any bytes. docs/design/0045-one-group.md says what the daemons tell each other.
package group

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"time"

	"headgate/group/gossip"
	"headgate/internal/retry"
)

// MaxBodyBytes leaves room for the line of JSON.
const MaxBodyBytes = gossip.MaxQueryBytes - 2<<10

// Channel reaches the other hosts about one topic; vipclient.Group does.
type Channel interface {
	// Members are the other hosts that are alive.
	Members(ctx context.Context) ([]string, error)
	// Ask returns gossip.ErrOlderRelease if the host does not know the topic.
	Ask(ctx context.Context, host string, request []byte) ([]byte, error)
}

// Message is a question or an answer.
type Message[Head any] struct {
	Head  Head   `json:"head"`
	Error string `json:"error,omitempty"`
	Body  []byte `json:"-"`
}

func (m Message[Head]) encode() ([]byte, error) {
	line, err := json.Marshal(m)
	if err != nil {
		return nil, fmt.Errorf("encode a message: %w", err)
	}
	return append(append(line, '\n'), m.Body...), nil
}

func decode[Head any](text []byte) (m Message[Head], err error) {
	line, body, _ := bytes.Cut(text, []byte("\n"))
	if err := json.Unmarshal(line, &m); err != nil {
		return m, fmt.Errorf("decode a message: %w", err)
	}
	m.Body = body
	return m, nil
}

// Ask sends a question to a host, whose Handler answers it.
func Ask[A, Q any](ctx context.Context, c Channel, host string, question Message[Q]) (Message[A], error) {
	text, err := question.encode()
	if err == nil {
		text, err = c.Ask(ctx, host, text)
	}
	if err != nil {
		return Message[A]{}, err
	}
	answer, err := decode[A](text)
	if err == nil && answer.Error != "" {
		err = errors.New(answer.Error)
	}
	return answer, err
}

// Handler answers what the VIP process delivers.
func Handler[A, Q any](answer func(context.Context, Message[Q]) Message[A]) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		text, err := io.ReadAll(io.LimitReader(r.Body, gossip.MaxQueryBytes))
		var question Message[Q]
		if err == nil {
			question, err = decode[Q](text)
		}
		if err == nil {
			text, err = answer(r.Context(), question).encode()
		}
		if err != nil {
			http.Error(w, err.Error(), http.StatusBadRequest)
			return
		}
		_, _ = w.Write(text) // the host asks again
	})
}

// Backoff returns how long to leave a host alone after an error, given the pause after the error before it, or 0.
func Backoff(last time.Duration, err error) time.Duration {
	const least, most = time.Second / 2, 10 * time.Second
	if errors.Is(err, gossip.ErrOlderRelease) {
		return 5 * time.Minute // it speaks first once it is upgraded
	}
	return retry.Backoff{Initial: least, Max: most}.Next(last)
}
