package vipd

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"io"
	"net/http"
	"slices"
	"time"

	"headgate/sync/api/admin"
	"headgate/sync/api/vipclient"
	"headgate/sync/gossip"
	"headgate/sync/host/socket"
)

const (
	// deliveryTimeout is below the deadline of the host that asks. The daemon may write a file meanwhile.
	deliveryTimeout = 2500 * time.Millisecond
	// maxDeliveries keeps a daemon that hangs from taking all streams of the gossip port.
	maxDeliveries = 24
)

// serveMessage passes a message of this host's daemon to that of another host.
func (p *Process) serveMessage(w http.ResponseWriter, r *http.Request) {
	var m vipclient.Message
	err := json.NewDecoder(io.LimitReader(r.Body, 2*gossip.MaxQueryBytes)).Decode(&m)
	if err != nil || p.gossip == nil || !slices.Contains(gossip.DaemonTopics(), m.Topic) {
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

// withDaemonTopics adds the other end.
func (p *Process) withDaemonTopics(ctx context.Context, answers gossip.Answers) gossip.Answers {
	slots := make(chan struct{}, maxDeliveries)
	for _, topic := range gossip.DaemonTopics() {
		answers[topic] = func(text []byte) ([]byte, error) {
			select {
			case slots <- struct{}{}:
				defer func() { <-slots }()
				return p.deliver(ctx, topic, text)
			default:
				return nil, errors.New("its daemon is too slow: see systemctl status headgate there")
			}
		}
	}
	return answers
}

func (p *Process) deliver(ctx context.Context, topic gossip.Topic, text []byte) ([]byte, error) {
	p.throttle.yield()
	code, answer, err := socket.Ask(ctx, socket.Question{
		Socket: admin.SocketPath(p.config.RuntimeDir), Method: http.MethodPost, Path: admin.TopicPath + string(topic),
		Body: bytes.NewReader(text), Timeout: deliveryTimeout, Most: gossip.MaxQueryBytes,
	})
	switch {
	case code == http.StatusNotFound && topic == gossip.ACME:
		return nil, errors.New("it has no acme.email, or its daemon needs a restart")
	case code == http.StatusNotFound:
		return nil, gossip.ErrOlderRelease
	case err != nil || code != http.StatusOK:
		return nil, errors.New("its daemon does not answer: see systemctl status headgate there")
	}
	return answer, nil
}
