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

	"headgate/api/admin"
	"headgate/api/vipclient"
	"headgate/group/gossip"
	"headgate/internal/socket"
	"headgate/vip/speaker"
)

// daemonTimeout is below the deadline of the host that asks.
const daemonTimeout = time.Second

func (p *Process) serveHolder(w http.ResponseWriter, r *http.Request) {
	var q vipclient.HolderQuestion
	if err := json.NewDecoder(io.LimitReader(r.Body, maxOrderBytes)).Decode(&q); err != nil {
		http.Error(w, err.Error(), http.StatusBadRequest)
		return
	}
	a := vipclient.HolderAnswer{Host: p.holderOf(q.VIP)}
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
	p.throttle.yield()
	address := vip.String()
	v := findVIP(vipclient.Status{Status: p.speaker.Status()}, address)
	if v == nil {
		return ""
	}
	occupied := slices.ContainsFunc(v.Occupied, func(o speaker.Occupied) bool { return o.Address == address })
	if string(v.Owner) == p.host && (v.State != speaker.Active || occupied || v.Unrouted) {
		return ""
	}
	return string(v.Owner)
}

// answerAsHolder passes the question of another host to this host's daemon.
func (p *Process) answerAsHolder(ctx context.Context, text []byte) ([]byte, error) {
	var q vipclient.HolderQuestion
	if json.Unmarshal(text, &q) != nil || p.holderOf(q.VIP) != p.host {
		return nil, errors.New("that host has not taken it: see headgate vip status there")
	}
	code, answer, err := socket.Ask(ctx, socket.Question{
		Socket: admin.SocketPath(p.config.RuntimeDir), Method: http.MethodPost, Path: admin.ProgrammedPath,
		Body: bytes.NewReader(q.Question), Timeout: daemonTimeout, Most: maxOrderBytes,
	})
	if err != nil || code != http.StatusOK || len(answer) == 0 {
		return nil, errors.New("its daemon does not answer: see systemctl status headgate there")
	}
	return answer, nil
}
