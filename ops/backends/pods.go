package backends

import (
	"cmp"
	"context"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"time"

	"headgate/api/admin"
	"headgate/gateway/claim"
	"headgate/gateway/compose"
	"headgate/gateway/model"
	"headgate/gateway/reach"
	"headgate/gateway/snapshot"
	"headgate/internal/health"
	"headgate/sync/assemble"
	"headgate/sync/nginx/luapush"
)

// State says whether a pod of an upstream (a Service port) receives requests.
type State string

// The states.
const (
	Up       State = "up"
	Draining State = "draining"
	Down     State = "down"    // the pod fails its health check
	Ejected  State = "ejected" // the proxy leaves the pod out for a while, after failed requests
	NotReady State = "not ready"
	Unused   State = "unused"   // the pod is ready, but the proxy does not connect to it
	Indirect State = "indirect" // the pod is reached through a NodePort or the ClusterIP
)

// Pod is one row in the list of an upstream's pods. It stands for a peer, or for an endpoint of the Service that the proxy does not use.
type Pod struct {
	Address string `json:"address"`
	Name    string `json:"name,omitempty"`
	Node    string `json:"node,omitempty"`
	Cluster string `json:"cluster,omitempty"`
	State   State  `json:"state"`
	// Verdict is the state to show.
	Verdict health.Verdict `json:"verdict"`
	// Why explains every state but "up".
	Why string `json:"why,omitempty"`
	// Checked is set if this host runs active health checks of the pod.
	Checked bool `json:"checked,omitempty"`
	// Peer is the proxy's live view of the pod. It is omitted if the pod is not a peer, or if the proxy does not respond.
	Peer *luapush.PeerView `json:"peer,omitempty"`

	passesCheck bool
}

// Passing returns the addresses of an upstream's peers whose latest health check has succeeded.
type Passing func(model.UpstreamID) map[string]bool

func (p Pod) Text() string {
	return strings.Join([]string{p.Address, p.Name, p.Node, string(p.State), p.Cluster}, " ")
}

// Service holds the information that all pods of an upstream have in common.
type Service struct {
	Upstream string `json:"upstream"`
	// Stream marks a TCP or UDP service. Its traffic bypasses the proxy, so there are no load figures.
	Stream    bool   `json:"stream"`
	Algorithm string `json:"algorithm,omitempty"`
	Panic     bool   `json:"panic"`  // too few peers are usable, so the proxy also uses failed ones
	Queued    int    `json:"queued"` // the number of requests that wait for a peer
	// Clusters is missing unless several clusters may serve the upstream.
	Clusters []luapush.ClusterShare `json:"clusters,omitempty"`
	// ProxyError says why load and ejections are not known.
	ProxyError string          `json:"proxyError,omitempty"`
	Problems   []admin.Problem `json:"problems,omitempty"`
}

// ListWorstFirst lists all upstreams: first those without a usable peer, then those with unusable peers or waiting requests, then the
// rest. If the proxy does not respond, load and ejections are 0.
func ListWorstFirst(ctx context.Context, proxy Proxy, configured []*model.Upstream) []Upstream {
	list, err := ListAll(ctx, proxy, configured)
	if err != nil {
		for _, u := range configured {
			summary := summarize(u)
			summary.Verdict = judgeUpstream(summary, false)
			list.Upstreams = append(list.Upstreams, summary)
		}
	}
	slices.SortStableFunc(list.Upstreams, func(a, b Upstream) int { return b.severity() - a.severity() })
	return list.Upstreams
}

func (u Upstream) severity() int {
	allPeersDown := u.Down == u.Peers // Both are counts, so this is also true without any peers.
	if u.Panic || allPeersDown {
		return 2
	}
	if u.Down+u.Ejected+u.Queued > 0 || u.FailureReason != "" {
		return 1
	}
	return 0
}

// Pods lists all pods of the named upstream with their states, failing pods first. If the name identifies no upstream, the error wraps
// ErrUnknown.
func Pods(
	ctx context.Context, proxy Proxy, passing Passing, built *compose.Result, objects *snapshot.Snapshot, name string,
) (Service, []Pod, error) {
	id, err := resolveName(built.Model.Upstreams.Slice(), name)
	if err != nil {
		return Service{}, nil, err
	}
	u := built.Model.UpstreamNamed(model.UpstreamID(id))
	var liveView luapush.UpstreamPeers
	isStream := slices.ContainsFunc(built.Model.Streams, func(s *model.Stream) bool {
		return slices.ContainsFunc(s.AllBackends(), func(b model.StreamBackend) bool { return b.Upstream == u.ID })
	})
	if !isStream {
		liveView, err = proxy.View(ctx, id)
	}
	serviceKey := claim.ServiceOf(model.UpstreamID(id))
	service := Service{
		Upstream: id, Stream: isStream, Algorithm: liveView.Algorithm, Panic: liveView.Panic, Queued: liveView.Queued,
		Problems: assemble.ProblemsOf(built.Problems, "Service", serviceKey.Namespace, serviceKey.Name),
	}
	if err != nil {
		service.ProxyError = err.Error()
	}
	service.Clusters = liveView.Clusters
	if service.Clusters == nil { // Without live figures, use the configured shares.
		service.Clusters = luapush.ClusterSharesOf(u)
	}
	objects = cmp.Or(objects, &snapshot.Snapshot{})
	for slice := range objects.EndpointSlices.All() {
		if slice.Service == serviceKey {
			service.Problems = append(service.Problems, assemble.ProblemsOf(built.Problems, "EndpointSlice", slice.Namespace, slice.Name)...)
		}
	}
	passesCheck := passing(u.ID)
	var pods []Pod
	for _, cluster := range splitByCluster(u, objects) {
		endpoints := cluster.endpoints(serviceKey)
		peerPods := podsOfPeers(cluster.upstream, liveView, endpoints)
		for _, pod := range slices.Concat(peerPods, nonPeerPods(built, cluster, endpoints)) {
			pod.Cluster, pod.passesCheck = cluster.name, passesCheck[pod.Address]
			pod.Verdict = judgePod(pod)
			pods = append(pods, pod)
		}
	}
	worstFirst := []State{Down, Ejected, Unused, NotReady, Draining, Up, Indirect}
	slices.SortStableFunc(pods, func(a, b Pod) int { return slices.Index(worstFirst, a.State) - slices.Index(worstFirst, b.State) })
	return service, pods, nil
}

// NamePods fills in the names of the pods behind the peers of view.
func NamePods(view luapush.UpstreamPeers, built *compose.Result, objects *snapshot.Snapshot) {
	if built == nil || objects == nil {
		return
	}
	u := built.Model.UpstreamNamed(model.UpstreamID(view.Upstream))
	if u == nil {
		return
	}
	for _, cluster := range splitByCluster(u, objects) {
		names := map[string]string{}
		for _, pod := range podsOfPeers(cluster.upstream, view, cluster.endpoints(claim.ServiceOf(u.ID))) {
			names[pod.Address] = pod.Name
		}
		for i, peer := range view.Peers {
			if peer.Cluster == cluster.name {
				view.Peers[i].Pod = names[peer.Address]
			}
		}
	}
}

func podsOfPeers(u *model.Upstream, view luapush.UpstreamPeers, endpoints []snapshot.Endpoint) []Pod {
	liveByAddress := map[string]*luapush.PeerView{}
	for i := range view.Peers {
		liveByAddress[view.Peers[i].Address] = &view.Peers[i]
	}
	endpointByIP := map[netip.Addr]snapshot.Endpoint{}
	for _, endpoint := range endpoints {
		endpointByIP[endpoint.Addresses[0].Unmap()] = endpoint
	}
	pods := make([]Pod, len(u.Peers))
	for i, peer := range u.Peers {
		endpoint := endpointByIP[peer.Address.Addr()]
		live := liveByAddress[peer.Address.String()]
		pod := Pod{Address: peer.Address.String(), Name: endpoint.Pod, Node: endpoint.Node, State: Up, Peer: live, Checked: u.Check != nil}
		switch {
		case peer.Down && u.Clusters != nil:
			pod.State = Down
			pod.Why = "it fails its health check, or this host cannot reach its cluster; see `headgate reach`"
		case peer.Down:
			pod.State = Down
			pod.Why = "it fails its health check"
		case live != nil && live.EjectedMs > 0:
			timeLeft := (time.Duration(live.EjectedMs) * time.Millisecond).Round(time.Second)
			pod.State = Ejected
			pod.Why = fmt.Sprintf("several requests in a row failed; it is tried again in %s", timeLeft)
		case peer.Draining && endpoint.Terminating:
			pod.State = Draining
			pod.Why = "it is terminating, and keeps only its sticky sessions"
		case peer.Draining:
			pod.State = Draining
			pod.Why = "it gets new requests only if no other endpoint is left"
		}
		pods[i] = pod
	}
	return pods
}

func nonPeerPods(built *compose.Result, cluster clusterPart, endpoints []snapshot.Endpoint) []Pod {
	u := cluster.upstream
	isPeer := map[netip.Addr]bool{}
	for _, p := range u.Peers {
		isPeer[p.Address.Addr()] = true
	}
	// A pod could serve the upstream if it has the right port and an allowed address, even if this host cannot reach it.
	couldServe := map[netip.Addr]bool{}
	if backend := built.Backends.Find(reach.BackendKey(u.ID, cluster.qualifier)); backend != nil {
		for _, e := range backend.Endpoints {
			couldServe[e.Address.Addr()] = true
		}
	}
	// A peer that is not a pod address must be a NodePort or the ClusterIP.
	usesNodePortOrClusterIP := slices.ContainsFunc(u.Peers, func(p model.Peer) bool { return !couldServe[p.Address.Addr()] })
	// A dual-stack pod has two endpoints, so identify a pod by its name.
	alreadyListed := map[string]bool{}
	for _, e := range endpoints {
		if isPeer[e.Addresses[0].Unmap()] {
			alreadyListed[podIdentity(e)] = true
		}
	}
	var pods []Pod
	for _, e := range endpoints {
		if alreadyListed[podIdentity(e)] {
			continue
		}
		alreadyListed[podIdentity(e)] = true
		p := Pod{Address: e.Addresses[0].String(), Name: e.Pod, Node: e.Node}
		switch {
		case !e.Ready && e.Terminating:
			p.State = NotReady
			p.Why = "it is terminating"
		case !e.Ready:
			p.State = NotReady
			p.Why = "Kubernetes reports it as not ready; see `kubectl describe pod`"
		case !couldServe[e.Addresses[0].Unmap()]:
			p.State = Unused
			p.Why = "it does not have this port, or its address is refused"
		case usesNodePortOrClusterIP:
			p.State = Indirect
			p.Why = "requests go through a NodePort or the ClusterIP; see `headgate reach`"
		default:
			p.State = Unused
			p.Why = "this host cannot reach it (see `headgate reach`), or its namespace has too many endpoints"
		}
		pods = append(pods, p)
	}
	return pods
}

func podIdentity(e snapshot.Endpoint) string { return cmp.Or(e.Pod, e.Addresses[0].String()) }
