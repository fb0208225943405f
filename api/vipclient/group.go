package vipclient

import (
	"context"
	"errors"

	"headgate/group/gossip"
)

// MessagePath is where Group.Ask posts.
const MessagePath = "/v1/message"

// Message is the body of a request to MessagePath.
type Message struct {
	Host  string       `json:"host"`
	Topic gossip.Topic `json:"topic"`
	Text  []byte       `json:"text"`
}

// Group implements group.Channel through the VIP process.
type Group struct {
	Paths
	Topic gossip.Topic
}

func (g Group) Members(ctx context.Context) (others []string, err error) {
	status, err := gossip.Ask(ctx, g.Socket)
	if err != nil {
		return nil, errors.New("the other edge hosts cannot be reached without the VIP process: systemctl start headgate-vip")
	}
	for _, m := range status.Members {
		if m.Name != status.Host {
			others = append(others, m.Name)
		}
	}
	return others, nil
}

func (g Group) Ask(ctx context.Context, host string, request []byte) ([]byte, error) {
	a, err := relay(ctx, g.Paths, MessagePath, Message{host, g.Topic, request})
	if a.Error == gossip.ErrOlderRelease.Error() {
		err = gossip.ErrOlderRelease
	}
	return a.Answer, err
}
