package vipd

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"io"
	"net/http"
	"time"

	"headgate/api/admin"
	"headgate/api/vipclient"
	"headgate/group/gossip"
	"headgate/internal/socket"
)

// deliveryTimeout limits a request to the local daemon. It gives the daemon time to write a file, but is shorter than the timeout of
// the remote host that sent the message.
const (
	// deliveryTimeout is below the deadline of the host that asks. The daemon may write a file meanwhile.
	deliveryTimeout = 2500 * time.Millisecond
	// maxDeliveries limits the concurrent requests to the daemon, so that a hanging daemon cannot use up all gossip connections.
	maxDeliveries = 24
)

// serveMessage relays a message from the local daemon to the daemon of another host, over the gossip connection between the two hosts'
// VIP processes.
func (p *Process) serveMessage(w http.ResponseWriter, r *http.Request) {
	var m vipclient.Message
	err := json.NewDecoder(io.LimitReader(r.Body, 2*gossip.MaxQueryBytes)).Decode(&m)
	if err != nil || p.gossip == nil || !m.Topic.ForDaemon() {
		http.Error(w, "there is no such host or topic", http.StatusBadRequest)
		return
	}
	p.throttle.yield()
	var a vipclient.HolderAnswer
	if a.Answer, err = p.gossip.Query(r.Context(), m.Host, m.Topic, m.Text); err != nil {
		a.Error = err.Error()
	}
	socket.WriteJSON(w, http.StatusOK, a)
}

// queryHandler returns the handler for queries from other hosts. It passes any topic that it does not handle itself to the local daemon.
// Its error messages are displayed on the other host, so they say "its daemon" and "there".
func (p *Process) queryHandler(ctx context.Context) gossip.QueryHandler {
	deliveries := make(chan struct{}, maxDeliveries)
	return func(topic gossip.Topic, question []byte) ([]byte, error) {
		switch topic {
		case gossip.Holder:
			return p.answerAsHolder(ctx, question)
		case gossip.Direct:
			return p.services.direct.Answer(question)
		case gossip.Floating:
			return p.answerFloating()
		case gossip.Connect:
			return p.answerConnect(ctx, question)
		}
		select {
		case deliveries <- struct{}{}:
			defer func() { <-deliveries }()
			return p.deliver(ctx, topic, question)
		default:
			return nil, errors.New("its daemon is too slow: see systemctl status headgate there")
		}
	}
}

func (p *Process) deliver(ctx context.Context, topic gossip.Topic, text []byte) ([]byte, error) {
	p.throttle.yield()
	code, answer, err := socket.Ask(ctx, socket.Question{
		Socket: admin.SocketPath(p.config.RuntimeDir), Method: http.MethodPost, Path: admin.TopicPath + string(topic),
		Body: bytes.NewReader(text), Timeout: deliveryTimeout, Most: gossip.MaxQueryBytes,
	})
	switch {
	case code == http.StatusNotFound:
		return nil, gossip.ErrOlderRelease
	case err != nil || code != http.StatusOK:
		return nil, errors.New("its daemon does not answer: see systemctl status headgate there")
	}
	return answer, nil
}
