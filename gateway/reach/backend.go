package reach

import (
	"cmp"
	"net/netip"
	"slices"
	"strings"

	"headgate/gateway/model"
	"headgate/gateway/snapshot"
	"headgate/internal/sorted"
)

// Backend is one port of a Service in one cluster, with its endpoints. It is immutable. An unchanged Backend keeps its pointer, so
// comparing pointers detects changes.
type Backend struct {
	BackendSettings
	// Endpoints excludes the addresses that the host's configuration denies, and is sorted by Endpoint.Compare.
	Endpoints []Endpoint
	// NeedsCompanion is set if this port can only be reached through a NodePort, but has none. A companion is an additional NodePort
	// Service that headgate creates for the same pods.
	NeedsCompanion bool
	// HomeOnlyReason explains why only the home cluster (the cluster that defines the routes) serves the upstream, although other clusters are
	// configured for its namespace.
	HomeOnlyReason string
}

// BackendSettings are the settings of a Service that decide how one of its ports is reached.
type BackendSettings struct {
	Upstream   model.UpstreamID // the Service port that routes reference, such as "shop/web/80"
	Service    snapshot.Key     // Service owns the pods. If Upstream names an ExternalName Service, this is its target.
	Mode       model.ReachMode  // whether to use pod IPs, NodePorts or either
	NodePort   uint16           // 0 if the port has no NodePort
	Local      bool             // externalTrafficPolicy: Local
	PreferIPv6 bool             // IPv6 is the Service's primary IP family
	UDP        bool             // a UDP port; reachability probes use TCP, so the best response that they can get is a reset
	// Companion is set if NodePort and Local come from the companion Service.
	Companion bool
	Port      uint16 // the Service's port number
	// Cluster names the cluster that has the pods, or is "" for the home cluster. An upstream has one Backend for each cluster.
	Cluster string
}

// Endpoint is one address of a pod that is ready or draining.
type Endpoint struct {
	Address netip.AddrPort
	// Node and Pod are the names from the EndpointSlice, or "" if it has none.
	Node, Pod string
	Draining  bool
	ByHand    bool // the EndpointSlice was written manually, so the address may not be a pod on that node
}

// Compare sorts by address.
func (e Endpoint) Compare(o Endpoint) int {
	if order := e.Address.Compare(o.Address); order != 0 {
		return order
	}
	return cmp.Or(cmp.Compare(e.Node, o.Node), cmp.Compare(e.Pod, o.Pod))
}

// Equal reports whether two backends, which may be nil, have the same content.
func (b *Backend) Equal(o *Backend) bool {
	if b == o {
		return true
	}
	if b == nil || o == nil {
		return false
	}
	return b.BackendSettings == o.BackendSettings &&
		b.NeedsCompanion == o.NeedsCompanion &&
		b.HomeOnlyReason == o.HomeOnlyReason &&
		slices.Equal(b.Endpoints, o.Endpoints)
}

func (b *Backend) hasIPv6() bool {
	return len(b.Endpoints) > 0 && b.Endpoints[len(b.Endpoints)-1].Address.Addr().Is6() // IPv6 addresses sort last
}

// ID is unique among backends, such as "shop/web/80 in cluster green".
func (s *BackendSettings) ID() string {
	if s.Cluster == "" {
		return string(s.Upstream)
	}
	return string(s.Upstream) + " in cluster " + s.Cluster
}

// BackendKey returns the key of an upstream's backend in a cluster. The home cluster is "", so its backend comes first.
func BackendKey(upstream model.UpstreamID, cluster string) sorted.Key {
	return sorted.Key{Group: string(upstream), Name: cluster}
}

// SortKey implements sorted.Element.
func (b *Backend) SortKey() sorted.Key { return BackendKey(b.Upstream, b.Cluster) }

func (s *BackendSettings) namespace() string {
	namespace, _, _ := strings.Cut(string(s.Upstream), "/")
	return namespace
}

// wantsPods reports whether pod IPs should be tried. They are also the fallback if the mode is NodePort but there is no NodePort.
func (s *BackendSettings) wantsPods() bool { return s.Mode != model.ReachNodePort || s.NodePort == 0 }

func (s *BackendSettings) allowsNodePort() bool { return s.Mode != model.ReachPod && s.NodePort != 0 }

// nodeEndpoint is an endpoint in the list of its node, together with the settings of its backend.
type nodeEndpoint struct {
	address                   netip.AddrPort
	settings                  *BackendSettings
	draining, manuallyWritten bool
}

// updateBackends updates the endpoint lists of the nodes whose endpoints have changed. The Planner decides for each Kubernetes node how
// this host reaches its pods, so it needs the endpoints grouped by node instead of by backend.
// p.backends is the argument of the previous call, and p.settings holds the settings of each backend by its ID.
func (p *Planner) updateBackends(next sorted.List[*Backend]) {
	// old is nil for an added backend, and current is nil for a removed backend.
	for old, current := range p.backends.Changes(next) {
		id := cmp.Or(current, old).ID()
		var gone, added []Endpoint
		if old != nil {
			gone = old.Endpoints
		}
		if current != nil {
			added = current.Endpoints
		}
		// Nodes reference a backend's settings by pointer. So if the settings have changed, replace all endpoints, and otherwise only those
		// that differ.
		oldSettings := p.settings[id]
		switch {
		case current == nil:
			delete(p.settings, id)
		case old != nil && old.BackendSettings == current.BackendSettings:
			gone, added = diffEndpoints(gone, added)
		default:
			p.settings[id] = new(current.BackendSettings) // copy, so that the old Backend's endpoints can be garbage collected
		}
		p.removeEndpoints(oldSettings, gone)
		p.addEndpoints(p.settings[id], added)
	}
	p.backends = next
}

func (p *Planner) addEndpoints(settings *BackendSettings, endpoints []Endpoint) {
	for _, e := range endpoints {
		if n := p.nodes[e.Node]; n != nil {
			n.endpoints = append(n.endpoints, nodeEndpoint{e.Address, settings, e.Draining, e.ByHand})
			n.destinationsStale = true // the node's routes and probes must be recomputed
		}
	}
}

func (p *Planner) removeEndpoints(settings *BackendSettings, endpoints []Endpoint) {
	// Count the removals per node, so that each node's list is filtered only once. A list may contain equal entries.
	gone := map[*node]map[nodeEndpoint]int{}
	for _, e := range endpoints {
		if n := p.nodes[e.Node]; n != nil {
			if gone[n] == nil {
				gone[n] = map[nodeEndpoint]int{}
			}
			gone[n][nodeEndpoint{e.Address, settings, e.Draining, e.ByHand}]++
			p.recordRemoval(n, settings, e) // so that its connections can be reset if the node is dead
		}
	}
	for n, counts := range gone {
		n.destinationsStale = true
		n.endpoints = slices.DeleteFunc(n.endpoints, func(endpoint nodeEndpoint) bool {
			if counts[endpoint] == 0 {
				return false
			}
			counts[endpoint]--
			return true
		})
	}
}

// diffEndpoints returns the endpoints that are only in old, and the endpoints that are only in next. Both lists must be sorted.
func diffEndpoints(old, next []Endpoint) (gone, added []Endpoint) {
	for len(old) > 0 && len(next) > 0 {
		switch {
		case old[0] == next[0]:
			old = old[1:]
			next = next[1:]
		case old[0].Compare(next[0]) <= 0:
			gone = append(gone, old[0])
			old = old[1:]
		default:
			added = append(added, next[0])
			next = next[1:]
		}
	}
	return append(gone, old...), append(added, next...)
}
