package explain

import (
	"fmt"
	"net/http"
	"net/netip"
	"slices"
	"strings"

	"headgate/gateway/model"
	"headgate/sync/nginx/luapush"
)

func streamUpstream(id string, u *model.Upstream) *Upstream {
	out := &Upstream{ID: id, Peers: []luapush.Peer{}, Clusters: luapush.ClusterSharesOf(u)}
	for _, p := range u.Peers {
		peer := luapush.Peer{Address: p.Address.String(), Weight: int(p.Weight), Draining: p.Draining, Cluster: u.ClusterOf(p)}
		out.Peers = append(out.Peers, peer)
	}
	return out
}

// explainClusterChoice completes the explanation of an HTTP request if several Kubernetes clusters can serve its Service.
//
// A client whose IP is in the setting clusterTestNetworks can select a cluster with the header model.ClusterHeader. The proxy's load
// balancer reads that header. But the proxy's dry run of the request stops before the load balancer, so this function works out the
// header's effect itself.
func (e *explainer) explainClusterChoice() {
	if e.Upstream == nil || e.Result == nil {
		return
	}
	modelUpstream := e.Result.Model.UpstreamNamed(model.UpstreamID(e.Upstream.ID))
	if e.Upstream.Clusters == nil {
		e.Upstream.Clusters = luapush.ClusterSharesOf(modelUpstream)
	}
	// The proxy found no usable endpoint, although the model has some. So all of them must be in clusters that get no traffic.
	if e.Reason == NoEndpoints && modelUpstream.Clusters != nil && len(modelUpstream.Peers) > 0 {
		e.Why = "only clusters at weight 0 have endpoints for the Service"
		e.Hints = nil // the earlier hints only cover the EndpointSlices of the home cluster
		e.addHint("use `headgate clusters shift` to give a cluster a share of the traffic")
	}
	e.hintHomeOnly()
	requestedCluster, given := e.input.clusterHeader()
	if !given {
		return
	}
	switch {
	case modelUpstream.Clusters == nil:
		e.addHint("the header %s is ignored, because only the primary cluster serves this Service", model.ClusterHeader)
	case !slices.ContainsFunc(modelUpstream.Clusters.TestNetworks, func(p netip.Prefix) bool { return p.Contains(e.input.client) }):
		e.addHint("the header %s is ignored, because %s is not in clusterTestNetworks; --client names another address",
			model.ClusterHeader, e.input.client)
	case e.Outcome == Backend:
		e.selectCluster(requestedCluster)
	}
}

func (e *explainer) hintHomeOnly() {
	for b := range e.Result.Backends.All() {
		if b.HomeOnlyReason != "" && b.Upstream == model.UpstreamID(e.Upstream.ID) {
			e.addHint("only the primary cluster serves this Service, because %s", b.HomeOnlyReason)
			return
		}
	}
}

func (e *explainer) selectCluster(name string) {
	e.Filters = append(e.Filters, fmt.Sprintf("the header %s selects the cluster %q, and bypasses the caches", model.ClusterHeader, name))
	e.Upstream.Peers = slices.DeleteFunc(e.Upstream.Peers, func(p luapush.Peer) bool { return p.Cluster != name })
	if len(e.Upstream.Peers) == 0 {
		e.Outcome = Failure
		e.Status = http.StatusServiceUnavailable
		e.Sent = nil
		e.Reason = NoEndpoints
		e.Why = fmt.Sprintf("the Service has no endpoint in a cluster named %q", name)
	}
}

func (p *parsedQuery) clusterHeader() (value string, given bool) {
	for _, line := range p.header {
		if name, value, _ := strings.Cut(line, ":"); strings.EqualFold(name, model.ClusterHeader) {
			return strings.TrimSpace(value), true
		}
	}
	return "", false
}
