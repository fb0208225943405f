// Package backends implements `headgate backends`. An upstream is a port of a Service, and its peers are the endpoints that the proxy
// balances over. The package combines the daemon's list of upstreams with the proxy's live state, to show which peers are up,
// draining, down, or ejected after failed requests.
package backends

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"

	"headgate/gateway/failure"
	"headgate/gateway/model"
	"headgate/internal/health"
	"headgate/sync/nginx/luapush"
)

// Proxy reports the live state of upstreams. *luapush.Client implements it.
type Proxy interface {
	View(ctx context.Context, upstream string) (luapush.UpstreamPeers, error)
	Overview(ctx context.Context) (luapush.Overview, error)
}

// Upstream summarizes one upstream in a List.
type Upstream struct {
	Upstream string `json:"upstream"`
	Peers    int    `json:"peers"`
	Draining int    `json:"draining"` // how many of the peers are draining
	Down     int    `json:"down"`
	Ejected  int    `json:"ejected"`
	InFlight int    `json:"inFlight"`
	Panic    bool   `json:"panic"` // too few peers are usable, so the proxy also uses failed ones
	// Verdict is the state to show.
	Verdict health.Verdict `json:"verdict"`
	// Unready counts the pods that are not peers because they are not ready. Only the operation listUpstreams sets it.
	Unready int `json:"unready,omitempty"`
	// Queued is the number of requests that wait for a peer.
	Queued int `json:"queued,omitempty"`
	// InFlightUnknown is true if the proxy does not count the requests in flight, or has not reported the upstream. InFlight is then 0.
	InFlightUnknown bool `json:"inFlightUnknown,omitempty"`
	// FailureReason says why the requests of a route to this upstream fail, if they do.
	FailureReason failure.Reason `json:"failureReason,omitempty"`
	// Clusters is missing unless several clusters may serve the upstream.
	Clusters []luapush.ClusterShare `json:"clusters,omitempty"`
}

// List is the response to a request that names no upstream.
type List struct {
	Revision  uint64     `json:"revision"`
	Upstreams []Upstream `json:"upstreams"` // sorted by name
}

// ErrUnknown means that a name matches no upstream, or more than one.
var ErrUnknown = errors.New("no such Service port")

// PeersOf returns the peers of the named upstream. The error wraps ErrUnknown if there is no such upstream.
func PeersOf(ctx context.Context, proxy Proxy, configured []*model.Upstream, name string) (luapush.UpstreamPeers, error) {
	id, err := resolveName(configured, name)
	if err != nil {
		return luapush.UpstreamPeers{}, err
	}
	view, err := proxy.View(ctx, id)
	if refused, ok := errors.AsType[*luapush.ResponseError](err); ok && refused.Status == http.StatusNotFound {
		return view, fmt.Errorf("%w in the proxy: %s has not been pushed yet; try again", ErrUnknown, id)
	}
	return view, err
}

// ListAll summarizes all configured upstreams, adding live figures for the upstreams that the proxy has used.
func ListAll(ctx context.Context, proxy Proxy, configured []*model.Upstream) (List, error) {
	overview, err := proxy.Overview(ctx)
	if err != nil {
		return List{}, err
	}
	liveByName := make(map[string]luapush.UpstreamSummary, len(overview.Upstreams))
	for _, u := range overview.Upstreams {
		liveByName[u.Upstream] = u
	}
	out := List{Revision: overview.Revision, Upstreams: make([]Upstream, 0, len(configured))}
	for _, u := range configured {
		summary := summarize(u)
		live, isReported := liveByName[summary.Upstream]
		summary.Ejected = live.Ejected
		summary.InFlight = live.InFlight
		summary.InFlightUnknown = live.InFlightUnknown || !isReported
		summary.Queued = live.Queued
		summary.Panic = live.Panic
		summary.FailureReason = live.FailureReason
		summary.Verdict = judgeUpstream(summary, live.IsAnswering)
		out.Upstreams = append(out.Upstreams, summary)
	}
	return out, nil
}

func summarize(u *model.Upstream) Upstream {
	out := Upstream{Upstream: string(u.ID), Peers: len(u.Peers), Clusters: luapush.ClusterSharesOf(u)}
	for i := range u.Peers {
		if u.Peers[i].Draining {
			out.Draining++
		}
		if u.Peers[i].Down {
			out.Down++
		}
	}
	return out
}

// resolveName returns the ID of the upstream that equals name, or of the only one that belongs to it.
func resolveName(configured []*model.Upstream, name string) (string, error) {
	var matches []string
	for _, u := range configured {
		id := string(u.ID)
		if id == name {
			return id, nil
		}
		if u.ID.BelongsTo(name) {
			matches = append(matches, id)
		}
	}
	slices.Sort(matches)
	switch len(matches) {
	case 0:
		return "", fmt.Errorf("%w: %q; write one of those that `headgate backends` lists, such as namespace/service/port", ErrUnknown, name)
	case 1:
		return matches[0], nil
	}
	const maxListed = 10
	more := ""
	if len(matches) > maxListed {
		more = fmt.Sprintf(" and %d more", len(matches)-maxListed)
		matches = matches[:maxListed]
	}
	return "", fmt.Errorf("%w: %q matches several Service ports; write one of %s%s", ErrUnknown, name, strings.Join(matches, ", "), more)
}
