package luapush

import (
	"context"
	"fmt"
	"net/http"
	"net/netip"
	"net/url"
	"strings"

	"headgate/gateway/model"
)

// ClusterShare is one cluster's part in an upstream.
type ClusterShare struct {
	Name    string `json:"name"`
	Weight  int    `json:"weight"`
	Standby bool   `json:"standby,omitempty"`
	// Percent is the part of the new traffic that the cluster gets now. It differs from Weight while a cluster has no healthy endpoint.
	Percent   float64 `json:"percent"`
	Endpoints int     `json:"endpoints"`
}

// ClusterSharesOf returns the shares of an upstream by the model, which knows no ejections. It returns nil with one cluster.
func ClusterSharesOf(u *model.Upstream) []ClusterShare {
	if u.Clusters == nil {
		return nil
	}
	var shares []ClusterShare
	for _, c := range u.Clusters.Divide(u.Peers) {
		shares = append(shares, ClusterShare{Name: c.Name, Weight: int(c.Weight), Standby: c.Standby, Percent: 100 * c.Part})
	}
	for _, p := range u.Peers {
		shares[p.Cluster].Endpoints++
	}
	return shares
}

// ClusterActivity says how the proxy has used a cluster. The workers report once a second.
type ClusterActivity struct {
	// LastRequest is how many seconds ago a request went to the cluster, and LastSession the same for requests of sticky sessions.
	// They are nil if there was none for a day.
	LastRequest, LastSession *float64
	// Idle are the keepalive connections without a request, to any backend. They are missing until a second after the first question.
	Idle map[Connection]bool
}

// Connection identifies a TCP connection to a backend.
type Connection struct {
	LocalPort uint16
	Remote    netip.AddrPort
}

// ClusterActivity asks how the proxy has used a cluster (GET /v1/cluster).
func (c *Client) ClusterActivity(ctx context.Context, name string) (ClusterActivity, error) {
	a, err := c.call(ctx, request{method: http.MethodGet, path: "/v1/cluster?name=" + url.QueryEscape(name), limit: maxPeersBytes})
	if err != nil {
		return ClusterActivity{}, err
	}
	var response struct {
		LastRequest, LastSession *float64
		IdleSockets              string
	}
	if err := decode(a, "GET /v1/cluster", &response); err != nil {
		return ClusterActivity{}, err
	}
	activity := ClusterActivity{LastRequest: response.LastRequest, LastSession: response.LastSession, Idle: map[Connection]bool{}}
	for text := range strings.FieldsSeq(response.IdleSockets) {
		var localPort, remotePort uint16
		var bytes []byte
		if _, err := fmt.Sscanf(text, "%d/%x/%d", &localPort, &bytes, &remotePort); err != nil {
			return ClusterActivity{}, fmt.Errorf("decode the idle connection %q: %w", text, err)
		}
		ip, _ := netip.AddrFromSlice(bytes) // an invalid address matches no connection
		activity.Idle[Connection{localPort, netip.AddrPortFrom(ip.Unmap(), remotePort)}] = true
	}
	return activity, nil
}
