package luapush

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"net/url"

	"headgate/gateway/failure"
)

// UpstreamPeers is the proxy's load balancing state for one upstream and its endpoints, or "peers" (GET /v1/peers?upstream=ID).
type UpstreamPeers struct {
	Upstream  string `json:"upstream"`
	Revision  uint64 `json:"revision"`
	Pool      string `json:"pool"` // the name of the pool of keepalive connections
	Algorithm string `json:"algorithm"`
	// Panic is true if so many endpoints are down or ejected that the balancer ignores their health and uses all of them.
	Panic  bool       `json:"panic"`
	Queued int        `json:"queued"`
	Peers  []PeerView `json:"peers"`
	// Clusters is set only if several clusters may serve the upstream.
	Clusters []ClusterShare `json:"clusters,omitempty"`
}

// PeerView is the proxy's state for one endpoint.
type PeerView struct {
	Address  string `json:"address"` // IP and port
	Weight   int    `json:"weight"`
	Draining bool   `json:"draining"`
	Cluster  string `json:"cluster,omitempty"`
	// Down is true if the endpoint fails its active health check.
	Down bool `json:"down"`
	// EjectedMs is the remaining time for which the endpoint is ejected after failed requests, or 0 if it is not ejected.
	EjectedMs int64 `json:"ejectedMs"`
	Ejections int   `json:"ejections"`
	Failures  int   `json:"failures"` // number of consecutive failures
	InFlight  int   `json:"inFlight"`
	// InFlightUnknown is true if the proxy does not count the requests in flight to this upstream. InFlight is then 0.
	InFlightUnknown bool `json:"inFlightUnknown,omitempty"`
	// Share is the fraction of its normal traffic that the endpoint gets: 1, or less during slow start.
	Share float64 `json:"share"`
	// EWMAMs is the exponentially weighted moving average of the response time, or 0 if the balancing algorithm does not track it.
	EWMAMs float64 `json:"ewmaMs"`
	// LastError is the newest failure of the last five minutes. The proxy does not report it; the daemon fills it in afterwards.
	LastError *failure.EndpointError `json:"lastError,omitempty"`
	// LatencyMs is the mean time until the response headers, in a sample of the last one to two minutes. The daemon fills it in.
	LatencyMs *float64 `json:"latencyMs,omitempty"`
	// Recent is omitted if the endpoint has no request in that sample. The daemon fills it in.
	Recent *PeerTraffic `json:"recent,omitempty"`
	// Pod is the name of the pod that has the address, if there is one. The daemon fills it in.
	Pod string `json:"pod,omitempty"`
}

// PeerTraffic describes the requests of an endpoint in the last one to two minutes. It is exact up to 50 requests a second for each worker,
// and comes from a sample above that. An error is a status of 500 or above, a try without a response, or a client that gave up.
type PeerTraffic struct {
	// ShareOfRequests and ShareOfErrors are the endpoint's fractions, from 0 to 1, of those of all endpoints of the upstream.
	ShareOfRequests float64 `json:"shareOfRequests"`
	ShareOfErrors   float64 `json:"shareOfErrors"`
	// ErrorRate is the fraction of its own requests that were errors.
	ErrorRate float64 `json:"errorRate"`
	// IsAnswering is set if it has had an answer, and no later error.
	IsAnswering bool `json:"isAnswering"`
}

// UnmarshalJSON accepts {} for the list of peers, because Lua's JSON encoder writes an empty list that way.
func (u *UpstreamPeers) UnmarshalJSON(b []byte) error {
	type plain UpstreamPeers
	v := struct {
		*plain
		Peers json.RawMessage `json:"peers"`
	}{plain: (*plain)(u)}
	err := json.Unmarshal(b, &v)
	if err != nil {
		return err
	}
	u.Peers, err = decodeLuaList[PeerView](v.Peers)
	return err
}

// notReported marks a count that the proxy has left out, because it does not keep it.
const notReported = -1

func (p *PeerView) UnmarshalJSON(b []byte) error {
	type plain PeerView
	v := plain{Share: 1, InFlight: notReported}
	err := json.Unmarshal(b, &v)
	if v.InFlight == notReported {
		v.InFlight, v.InFlightUnknown = 0, true
	}
	*p = PeerView(v)
	return err
}

// Overview lists the upstreams that were used recently or have an ejected endpoint (GET /v1/peers).
type Overview struct {
	Revision  uint64            `json:"revision"`
	Upstreams []UpstreamSummary `json:"upstreams"`
}

// UpstreamSummary has the endpoint and request counts of one upstream.
type UpstreamSummary struct {
	Upstream string `json:"upstream"`
	Peers    int    `json:"peers"`
	Down     int    `json:"down"`
	Ejected  int    `json:"ejected"`
	InFlight int    `json:"inFlight"`
	Panic    bool   `json:"panic"`
	Queued   int    `json:"queued"`
	// FailureReason is the most frequent reason why requests to the upstream have failed in the last 30 seconds. The proxy does not report it;
	// the daemon fills it in afterwards.
	FailureReason failure.Reason `json:"failureReason,omitempty"`
	// IsAnswering is set if an endpoint has answered recently, and none has failed since. The daemon fills it in.
	IsAnswering bool `json:"-"`
	// InFlightUnknown is true if the proxy does not count the requests in flight. InFlight is then 0.
	InFlightUnknown bool `json:"inFlightUnknown,omitempty"`
}

func (u *UpstreamSummary) UnmarshalJSON(b []byte) error {
	type plain UpstreamSummary
	v := plain{InFlight: notReported}
	err := json.Unmarshal(b, &v)
	if v.InFlight == notReported {
		v.InFlight, v.InFlightUnknown = 0, true
	}
	*u = UpstreamSummary(v)
	return err
}

func (o *Overview) UnmarshalJSON(b []byte) error {
	type plain Overview
	v := struct {
		*plain
		Upstreams json.RawMessage `json:"upstreams"`
	}{plain: (*plain)(o)}
	err := json.Unmarshal(b, &v)
	if err != nil {
		return err
	}
	o.Upstreams, err = decodeLuaList[UpstreamSummary](v.Upstreams)
	return err
}

// maxPeersBytes is enough for an upstream of 100,000 peers.
const maxPeersBytes = 64 << 20

// View fetches the state of one upstream. For an unknown upstream, it returns a *ResponseError with status 404.
func (c *Client) View(ctx context.Context, upstream string) (UpstreamPeers, error) {
	var v UpstreamPeers
	err := c.getPeers(ctx, "/v1/peers?upstream="+url.QueryEscape(upstream), &v)
	return v, err
}

func (c *Client) Overview(ctx context.Context) (Overview, error) {
	var o Overview
	err := c.getPeers(ctx, "/v1/peers", &o)
	return o, err
}

// Ejecting is a cheap form of Overview, with only some upstreams that have an ejected endpoint.
func (c *Client) Ejecting(ctx context.Context) (Overview, error) {
	var o Overview
	err := c.getPeers(ctx, "/v1/peers?ejecting=1", &o)
	return o, err
}

func (c *Client) getPeers(ctx context.Context, path string, v any) error {
	resp, err := c.call(ctx, controlRequest{method: http.MethodGet, path: path, limit: maxPeersBytes})
	if err != nil {
		return err
	}
	if err := decodeResponse(resp, "GET /v1/peers", v); err != nil {
		return fmt.Errorf("ask for the endpoints: %w", err)
	}
	return nil
}
