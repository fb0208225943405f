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

// daemonTimeout limits a request to the local daemon. It is shorter than the timeout of the remote host that is waiting for the result.
const daemonTimeout = time.Second

// serveHolder relays a request from the local daemon to the daemon of the host that currently holds a virtual IP (VIP).
// The daemon uses it to check that the holder serves a Gateway. If this host is the holder, the response only contains its name.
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

// holderOf returns the name of the host that owns the VIP, or "". It only returns this host if the address really works here: it is
// active, no other device uses it, and it has a BGP session if it needs one.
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

// handleHolderQuery is the remote side of serveHolder. It passes the request to the local daemon, if this host holds the VIP.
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
