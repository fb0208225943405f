package vipd

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/netip"
	"slices"
	"time"

	"headgate/sync/api/admin"
	"headgate/sync/gossip"
	"headgate/sync/host/socket"
	"headgate/vip/speaker"
)

const (
	holderPath = "/v1/holder"
	// daemonPatience is below the deadline of the host that asks.
	daemonPatience = time.Second
)

type holderQuestion struct {
	VIP      netip.Addr `json:"vip"`
	Question []byte     `json:"question"`
}

type holderAnswer struct {
	Host   string `json:"host,omitempty"`
	Answer []byte `json:"answer,omitempty"`
	Error  string `json:"error,omitempty"`
}

// AskHolder has the VIP process pass a question of sync/status/programmed to the daemon of the host that holds a VIP. The answer is nil if
// that is this host. The host is "" if no holder is known.
func AskHolder(ctx context.Context, p Paths, vip netip.Addr, question []byte) (host string, answer []byte, err error) {
	body, err := json.Marshal(holderQuestion{vip, question})
	if err != nil {
		return "", nil, fmt.Errorf("encode the question: %w", err)
	}
	var a holderAnswer
	code, text, err := call(ctx, p, http.MethodPost, holderPath, bytes.NewReader(body))
	switch {
	case err != nil:
		return "", nil, errors.New("the VIP process does not answer: systemctl start headgate-vip")
	case code != http.StatusOK || json.Unmarshal(text, &a) != nil:
		return "", nil, errors.New("the VIP process is of an older release: systemctl restart headgate-vip")
	case a.Error != "":
		return a.Host, nil, errors.New(a.Error)
	}
	return a.Host, a.Answer, nil
}

func (p *Process) serveHolder(w http.ResponseWriter, r *http.Request) {
	var q holderQuestion
	if err := json.NewDecoder(io.LimitReader(r.Body, maxOrderBytes)).Decode(&q); err != nil {
		http.Error(w, err.Error(), http.StatusBadRequest)
		return
	}
	a := holderAnswer{Host: p.holderOf(q.VIP)}
	if a.Host == "" {
		a.Error = "no edge host holds it: see headgate vip status"
	} else if a.Host != p.host {
		question, err := json.Marshal(q)
		if err == nil {
			a.Answer, err = p.gossip.Query(r.Context(), a.Host, gossip.Holder, question)
		}
		if err != nil {
			a.Error = fmt.Sprintf("it belongs to edge host %s, but %v", a.Host, err)
		}
	}
	socket.WriteJSON(w, http.StatusOK, a)
}

// holderOf returns "" for nobody. This host counts only once it answers for the address.
func (p *Process) holderOf(vip netip.Addr) string {
	if p.speaker == nil {
		return ""
	}
	p.rest.take()
	address := vip.String()
	v := Status{Status: p.speaker.Status()}.find(address)
	if v == nil {
		return ""
	}
	occupied := slices.ContainsFunc(v.Occupied, func(o speaker.Occupied) bool { return o.Address == address })
	if string(v.Owner) == p.host && (v.State != speaker.Active || occupied) {
		return ""
	}
	return string(v.Owner)
}

// answerAsHolder passes the question of another host to this host's daemon.
func (p *Process) answerAsHolder(ctx context.Context, text []byte) ([]byte, error) {
	var q holderQuestion
	if json.Unmarshal(text, &q) != nil || p.holderOf(q.VIP) != p.host {
		return nil, errors.New("that host has not taken it: see headgate vip status there")
	}
	code, answer, err := socket.Ask(ctx, socket.Question{
		Socket: admin.SocketPath(p.config.RuntimeDir), Method: http.MethodPost, Path: admin.ProgrammedPath,
		Body: bytes.NewReader(q.Question), Timeout: daemonPatience, Most: maxOrderBytes,
	})
	if err != nil || code != http.StatusOK || len(answer) == 0 {
		return nil, errors.New("its daemon does not answer: see systemctl status headgate there")
	}
	return answer, nil
}
