package gossip

import (
	"context"
	"errors"
	"fmt"
)

// Topic says what a query is about. A release that does not know a topic says so.
type Topic operation

// The topics. Their texts are on the wire.
const (
	// Holder is a question to the daemon of the host that holds a VIP.
	Holder Topic = "query"
	// Connect has a host try ports of the group.
	Connect Topic = "connect"
	// Direct asks a host which ports it can serve by direct return, and for their pins.
	Direct Topic = "direct"
	// ACME is a message between the daemons of two hosts, about their certificates.
	ACME Topic = "acme"
	// Records, Summary and Traffic are between daemons, too: sync/group/replication, sync/group/agreement and sync/telemetry/traffic.
	Records Topic = "records"
	Summary Topic = "summary"
	Traffic Topic = "traffic"
)

// DaemonTopics are those that the VIP processes pass on between their daemons.
func DaemonTopics() []Topic { return []Topic{ACME, Records, Summary, Traffic} }

// ErrOlderRelease reports that a host does not know a topic. Its text is on the wire.
var ErrOlderRelease = errors.New("it runs an older release: upgrade it, and restart headgate-vip")

// MaxQueryBytes fits a frame after two rounds of base64.
const MaxQueryBytes = 32 << 10

// Answers has a function for each topic. It has less than controlTimeout.
type Answers map[Topic]func(question []byte) ([]byte, error)

// HandleQueries sets what answers Query on this host.
func (g *Gossip) HandleQueries(a Answers) { g.queries.Store(&a) }

// Query sends a question to a member, authenticated and encrypted. Question and answer may have MaxQueryBytes each, and 3 KiB for a
// topic that release 0.2 knows. The text of an error stays the same from one attempt to the next.
func (g *Gossip) Query(ctx context.Context, host string, topic Topic, question []byte) ([]byte, error) {
	g.mu.Lock()
	member, known := g.members[host]
	g.mu.Unlock()
	if !known {
		return nil, errors.New("it is not a member of the gossip")
	}
	them, a, err := g.exchange(ctx, member.Address.String(), request{Op: operation(topic), Payload: question})
	switch {
	case err != nil || them.Verdict != welcome:
		g.cfg.Log.Debug("a query failed", "host", host, "verdict", string(them.Verdict), "err", err)
		return nil, errors.New("it does not answer: see headgate gossip status")
	case a.Error == unknownOperation(operation(topic)).Error():
		return nil, ErrOlderRelease
	case a.Error != "":
		return nil, errors.New(a.Error)
	}
	return a.Payload, nil
}

func (g *Gossip) answerQuery(r request) answer {
	answers := g.queries.Load()
	if answers == nil {
		return answer{Error: "it is starting"}
	}
	handler := (*answers)[Topic(r.Op)]
	if handler == nil {
		return answer{Error: unknownOperation(r.Op).Error()}
	}
	payload, err := handler(r.Payload)
	if err != nil {
		return answer{Error: err.Error()}
	}
	return answer{Payload: payload}
}

// unknownOperation has the same text in all releases.
func unknownOperation(op operation) error {
	return fmt.Errorf("this version does not know %q", string(op))
}
