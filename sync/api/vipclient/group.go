package vipclient

import (
	"context"
	"errors"

	"headgate/sync/gossip"
)

// ACMEPath is where Group.Ask posts.
const ACMEPath = "/v1/acme"

// Message is the body of a request to ACMEPath.
type Message struct {
	Host string `json:"host"`
	Text []byte `json:"text"`
}

// Group implements acme.Group through the VIP process.
type Group Paths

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
	a, err := relay(ctx, Paths(g), ACMEPath, Message{host, request})
	return a.Answer, err
}
