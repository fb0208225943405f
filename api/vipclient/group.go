package vipclient

import (
	"context"
	"errors"

	"headgate/group/gossip"
)

// MessagePath is the URL path at which the local VIP process (headgate-vip) accepts a request for another host's daemon.
const MessagePath = "/v1/message"

// Message is the body of a request to MessagePath. Host is the recipient, and Text is the payload.
type Message struct {
	Host  string       `json:"host"`
	Topic gossip.Topic `json:"topic"`
	Text  []byte       `json:"text"`
}

// Group lets the daemon send requests on one topic to the daemons of the other edge hosts. It implements group.Channel.
// The requests go through the local VIP process, which has the connections to those hosts.
type Group struct {
	Paths // locates the Unix socket of the local VIP process
	Topic gossip.Topic
}

// Members returns the names of the other hosts.
func (g Group) Members(ctx context.Context) (others []string, err error) {
	status, err := gossip.FetchStatus(ctx, g.Socket)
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

// Call sends a request to the daemon of one host, and returns its response.
func (g Group) Call(ctx context.Context, host string, request []byte) ([]byte, error) {
	// relay posts the message to the local VIP process. If the other host has failed, reply.Error has the text of err.
	reply, err := relay(ctx, g.Paths, MessagePath, Message{Host: host, Topic: g.Topic, Text: request})
	// Errors cross the socket as text, so restore this sentinel error for errors.Is.
	if reply.Error == gossip.ErrOlderRelease.Error() {
		err = gossip.ErrOlderRelease
	}
	return reply.Payload, err
}
