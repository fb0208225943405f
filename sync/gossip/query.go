package gossip

import (
	"context"
	"errors"
	"fmt"
)

// HandleQueries sets what answers Query on this host. It has less than controlTimeout.
func (g *Gossip) HandleQueries(handler func(question []byte) ([]byte, error)) {
	g.queries.Store(&handler)
}

// Query sends a question to a member, authenticated and encrypted. Question and answer may have 3 KiB each. The text of an error
// stays the same from one attempt to the next.
func (g *Gossip) Query(ctx context.Context, host string, question []byte) ([]byte, error) {
	g.mu.Lock()
	member, known := g.members[host]
	g.mu.Unlock()
	if !known {
		return nil, errors.New("it is not a member of the gossip")
	}
	them, a, err := g.exchange(ctx, member.Address.String(), request{Op: opQuery, Payload: question})
	switch {
	case err != nil || them.Verdict != welcome:
		g.cfg.Log.Debug("a query failed", "host", host, "verdict", string(them.Verdict), "err", err)
		return nil, errors.New("it does not answer: see headgate gossip status")
	case a.Error == unknownOperation(opQuery).Error():
		return nil, errors.New("it runs an older release: upgrade it, and restart headgate-vip")
	case a.Error != "":
		return nil, errors.New(a.Error)
	}
	return a.Payload, nil
}

func (g *Gossip) answerQuery(question []byte) answer {
	handler := g.queries.Load()
	if handler == nil {
		return answer{Error: "it is starting"}
	}
	payload, err := (*handler)(question)
	if err != nil {
		return answer{Error: err.Error()}
	}
	return answer{Payload: payload}
}

// unknownOperation has the same text in all releases.
func unknownOperation(op operation) error {
	return fmt.Errorf("this version does not know %q", string(op))
}
