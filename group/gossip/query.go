package gossip

import (
	"context"
	"errors"
	"fmt"

	"headgate/internal/lazyregexp"
)

// Topic selects the handler for a query, which is a request from one edge host to another. A topic consists of up to 32 lower-case letters,
// digits and hyphens. Hosts of different releases must agree on the topics, so never change a topic's value.
//
// Every request between hosts has an operation, which is a string that gives its type. A query uses its topic as its operation.
type Topic operation

// The process that manages virtual IP addresses (VIPs) handles these topics itself.
// It passes all other topics on to the daemon, whose components define them.
const (
	// TopicVIPHolder carries a request for the daemon of the host that holds a VIP.
	TopicVIPHolder Topic = "query"
	// TopicConnectivityTest asks a host to test TCP connections to the group's ports.
	TopicConnectivityTest Topic = "connect"
	// TopicDirectReturn asks a host which ports it can serve with direct server return, and which flows it has pinned to a node.
	TopicDirectReturn Topic = "direct"
	// TopicFloatingIPs asks a host whether its vip.hook script has moved the cloud's floating IPs to it.
	TopicFloatingIPs Topic = "floating"
)

var topicPattern = lazyregexp.New(`^[a-z0-9-]{1,32}$`)

func (t Topic) valid() bool { return topicPattern.MatchString(string(t)) && !operation(t).isControl() }

func (t Topic) ForDaemon() bool {
	switch t {
	case TopicVIPHolder, TopicConnectivityTest, TopicDirectReturn, TopicFloatingIPs:
		return false
	default:
		return t.valid()
	}
}

// ErrOlderRelease reports that a host does not know a topic. Other releases compare its text, so the text must not change.
var ErrOlderRelease = errors.New("it runs an older release: upgrade it, and restart headgate-vip")

// MaxQueryBytes is the size limit of a query and of its response. All hosts of a group must agree on it.
const MaxQueryBytes = 32 << 10

// QueryHandler must respond to a query within three seconds. It must return ErrOlderRelease for an unknown topic.
type QueryHandler func(topic Topic, payload []byte) ([]byte, error)

func (g *Gossip) HandleQueries(handler QueryHandler) { g.queryHandler.Store(&handler) }

// Query sends a payload to a member and returns the response, without retrying. The payload and the response are limited to
// MaxQueryBytes each. Errors omit details that vary between attempts, so that repeated failures have the same message.
func (g *Gossip) Query(ctx context.Context, host string, topic Topic, payload []byte) ([]byte, error) {
	if !topic.valid() {
		return nil, fmt.Errorf("%q is not a valid topic", string(topic))
	}
	peerGreeting, response, err := g.send(ctx, host, request{Op: operation(topic), Payload: payload})
	switch {
	case errors.Is(err, errNoMember):
		return nil, err
	case err != nil || peerGreeting.Verdict != welcome:
		g.cfg.Log.Debug("a query failed", "host", host, "verdict", string(peerGreeting.Verdict), "err", err)
		return nil, errors.New("it does not answer: see headgate gossip status")
	case response.Error == unknownOperation(operation(topic)).Error(): // The host does not know the topic. Errors travel as text.
		return nil, ErrOlderRelease
	case response.Error != "":
		return nil, errors.New(response.Error)
	}
	return response.Payload, nil
}

// Errors are shown to the user of that other host, so in "it is starting", "it" means this host.
func (g *Gossip) handleQuery(topic Topic, payload []byte) ([]byte, error) {
	handler := g.queryHandler.Load()
	switch {
	case handler == nil:
		return nil, errors.New("it is starting")
	case !topic.valid():
		return nil, ErrOlderRelease
	}
	return (*handler)(topic, payload)
}

func unknownOperation(op operation) error {
	return fmt.Errorf("this version does not know %q", string(op))
}
