package vipd

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"io"
	"net/http"
	"time"

	"headgate/sync/api/admin"
	"headgate/sync/api/vipclient"
	"headgate/sync/gossip"
	"headgate/sync/host/socket"
)

// acmeTimeout is below the deadline of the host that asks. The daemon writes a file meanwhile.
const acmeTimeout = 2500 * time.Millisecond

// serveACME passes a message of this host's daemon to that of another host.
func (p *Process) serveACME(w http.ResponseWriter, r *http.Request) {
	var m vipclient.Message
	if err := json.NewDecoder(io.LimitReader(r.Body, 2*gossip.MaxQueryBytes)).Decode(&m); err != nil || p.gossip == nil {
		http.Error(w, "there is no such host", http.StatusBadRequest)
		return
	}
	p.throttle.yield()
	var a vipclient.HolderAnswer
	var err error
	if a.Answer, err = p.gossip.Query(r.Context(), m.Host, gossip.ACME, m.Text); err != nil {
		a.Error = err.Error()
	}
	socket.WriteJSON(w, http.StatusOK, a)
}

// answerACME is the other end.
func (p *Process) answerACME(ctx context.Context, text []byte) ([]byte, error) {
	p.throttle.yield()
	code, answer, err := socket.Ask(ctx, socket.Question{
		Socket: admin.SocketPath(p.config.RuntimeDir), Method: http.MethodPost, Path: admin.ACMEPath,
		Body: bytes.NewReader(text), Timeout: acmeTimeout, Most: gossip.MaxQueryBytes,
	})
	switch {
	case code == http.StatusNotFound:
		return nil, errors.New("it has no acme.email, or its daemon needs a restart")
	case err != nil || code != http.StatusOK:
		return nil, errors.New("its daemon does not answer: see systemctl status headgate there")
	}
	return answer, nil
}
