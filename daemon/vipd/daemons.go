package vipd

import (
	"context"
	"encoding/json"
	"errors"
	"io"
	"net/http"
	"time"

	"headgate/api/admin"
	"headgate/api/vipclient"
	"headgate/group/gossip"
	"headgate/internal/realtime"
	"headgate/internal/socket"
)

const (
	// deliveryTimeout limits a request to the local daemon. It gives the daemon time to write a file, but is shorter than the
	// timeout of the remote host that sent the message.
	deliveryTimeout = 2500 * time.Millisecond
	// maxDeliveries limits the concurrent requests to the daemon, so that a hanging daemon cannot use up all gossip connections.
	maxDeliveries = 24
)

// Daemons have no connection to each other, so the message uses the gossip connection between the two VIP processes.
func (p *Process) serveMessage(w http.ResponseWriter, r *http.Request) {
	var message vipclient.Message
	// The limit leaves room for the JSON encoding of the payload.
	err := json.NewDecoder(io.LimitReader(r.Body, 2*gossip.MaxQueryBytes)).Decode(&message)
	// p.members is nil on a single host. ForDaemon is false for the topics that the VIP processes keep to themselves (see queryHandler).
	if err != nil || p.members == nil || !message.Topic.ForDaemon() {
		http.Error(w, "there is no such host or topic", http.StatusBadRequest)
		return
	}
	realtime.Yield()
	var response vipclient.RelayResponse
	response.Payload, err = p.members.gossip.Query(r.Context(), message.Host, message.Topic, message.Text)
	if err != nil {
		response.Error = err.Error()
	}
	socket.WriteJSON(w, http.StatusOK, response)
}

// Errors are displayed on the host that has asked, so their messages call this host "it" and "there".
func (p *Process) queryHandler(ctx context.Context) gossip.QueryHandler {
	deliveries := make(chan struct{}, maxDeliveries)
	return func(topic gossip.Topic, request []byte) ([]byte, error) {
		switch topic {
		case gossip.TopicVIPHolder:
			return p.handleHolderQuery(ctx, request)
		case gossip.TopicDirectReturn:
			return p.services.DSR.HandleRequest(request)
		case gossip.TopicFloatingIPs:
			return p.handleFloatingQuery()
		case gossip.TopicConnectivityTest:
			return p.handleConnectQuery(ctx, request)
		}
		select {
		case deliveries <- struct{}{}:
			defer func() { <-deliveries }()
			return p.deliverToDaemon(ctx, topic, request)
		default:
			return nil, errors.New("its daemon is too slow: see systemctl status headgate there")
		}
	}
}

func (p *Process) deliverToDaemon(ctx context.Context, topic gossip.Topic, request []byte) ([]byte, error) {
	realtime.Yield()
	daemon := admin.Daemon(p.config.RuntimeDir, deliveryTimeout, gossip.MaxQueryBytes)
	response, err := daemon.Call(ctx, socket.Request{Method: http.MethodPost, Path: admin.TopicPath + string(topic), Body: request})
	switch {
	case errors.Is(err, socket.ErrOlderRelease):
		return nil, gossip.ErrOlderRelease
	case err != nil:
		return nil, errors.New("its daemon does not answer: see systemctl status headgate there")
	}
	return response.Body, nil
}
