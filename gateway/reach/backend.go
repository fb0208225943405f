package reach

import (
	"cmp"
	"net/netip"
	"slices"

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
	// ListedNodes names the nodes of all endpoints, also of those that are not ready, and is sorted. It is set only where the caller of
	// Table.NodePortsOf needs it.
	ListedNodes []string
	// NeedsCompanion is set if this port can only be reached through a NodePort, but has none. A companion is an additional NodePort
	// Service that headgate creates for the same pods.
	NeedsCompanion bool
	// HomeOnlyReason is set if the traffic of the Service's namespace should be spread over several clusters, but this Service's is not.
	// It tells the user why only the home cluster, the one with the Ingresses and HTTPRoutes, serves the Service.
	HomeOnlyReason string
}

// BackendSettings are the settings of a Service that decide how one of its ports is reached.
type BackendSettings struct {
	Upstream              model.UpstreamID // the Service port that routes reference, such as "shop/web/80"
	Service               snapshot.Key     // the Service that owns the pods; if Upstream is an ExternalName Service, its target
	Mode                  model.ReachMode
	NodePort              uint16 // 0 if the port has no NodePort
	HasLocalTrafficPolicy bool   // externalTrafficPolicy: Local
	PreferIPv6            bool   // IPv6 is the Service's primary IP family
	UDP                   bool
	// UsesCompanion is set if NodePort and HasLocalTrafficPolicy come from the companion Service.
	UsesCompanion bool
	Port          uint16 // the Service's port number
	// Cluster names the cluster that has the pods, or is "" for the home cluster. An upstream has one Backend for each cluster.
	Cluster string
}

// Endpoint is one address of a pod that is ready or draining.
type Endpoint struct {
	Address         netip.AddrPort
	Node, Pod       string
	Draining        bool
	ManuallyWritten bool // the EndpointSlice was written manually, so the address may not be a pod on that node
}

func (e Endpoint) Compare(o Endpoint) int {
	if order := e.Address.Compare(o.Address); order != 0 {
		return order
	}
	return cmp.Or(cmp.Compare(e.Node, o.Node), cmp.Compare(e.Pod, o.Pod))
}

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
		slices.Equal(b.ListedNodes, o.ListedNodes) &&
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

// BackendKey returns the key of an upstream's backend in a cluster. The home cluster's name is "", so its backend sorts first.
func BackendKey(upstream model.UpstreamID, cluster string) sorted.Key {
	return sorted.Key{Group: string(upstream), Name: cluster}
}

func (b *Backend) SortKey() sorted.Key { return BackendKey(b.Upstream, b.Cluster) }

// allowsPodIPs reports whether pod IPs should be tried. They are also the fallback if the mode is NodePort but there is no NodePort.
func (s *BackendSettings) allowsPodIPs() bool {
	return s.Mode != model.ReachNodePort || s.NodePort == 0
}

func (s *BackendSettings) allowsNodePort() bool { return s.Mode != model.ReachPod && s.NodePort != 0 }

type nodeEndpoint struct {
	address                   netip.AddrPort
	settings                  *BackendSettings
	draining, manuallyWritten bool
}

func newNodeEndpoint(e Endpoint, settings *BackendSettings) nodeEndpoint {
	return nodeEndpoint{address: e.Address, settings: settings, draining: e.Draining, manuallyWritten: e.ManuallyWritten}
}

// The Planner needs the endpoints grouped by node, because it decides for each Kubernetes node how this host reaches its pods.
func (p *Planner) updateBackends(next sorted.List[*Backend]) {
	for old, current := range p.backends.Changes(next) {
		switch {
		case old == nil:
			p.addBackend(current)
		case current == nil:
			p.removeBackend(old)
		case old.BackendSettings != current.BackendSettings: // Each nodeEndpoint points to the settings, so all must be replaced.
			p.removeBackend(old)
			p.addBackend(current)
		default:
			settings := p.settingsByBackendID[current.ID()]
			removed, added := diffEndpoints(old.Endpoints, current.Endpoints)
			p.removeEndpoints(settings, removed)
			p.addEndpoints(settings, added)
		}
	}
	p.backends = next
}

func (p *Planner) addBackend(b *Backend) {
	// Copy the settings. They outlive this version of the Backend, and a pointer into b would keep its list of endpoints in memory.
	settings := new(b.BackendSettings)
	p.settingsByBackendID[b.ID()] = settings
	p.addEndpoints(settings, b.Endpoints)
}

func (p *Planner) removeBackend(b *Backend) {
	id := b.ID()
	settings := p.settingsByBackendID[id]
	delete(p.settingsByBackendID, id)
	p.removeEndpoints(settings, b.Endpoints)
}

func (p *Planner) addEndpoints(settings *BackendSettings, endpoints []Endpoint) {
	for _, e := range endpoints {
		if n := p.nodes[e.Node]; n != nil {
			n.endpoints = append(n.endpoints, newNodeEndpoint(e, settings))
			n.destinationsStale = true
		}
	}
}

func (p *Planner) removeEndpoints(settings *BackendSettings, endpoints []Endpoint) {
	// Count the removals per node, so that each node's list is filtered only once. A list may contain equal entries.
	removalsByNode := map[*node]map[nodeEndpoint]int{}
	for _, e := range endpoints {
		if n := p.nodes[e.Node]; n != nil {
			if removalsByNode[n] == nil {
				removalsByNode[n] = map[nodeEndpoint]int{}
			}
			removalsByNode[n][newNodeEndpoint(e, settings)]++
			p.recordRemoval(n, settings, e) // so that its connections can be reset if the node is dead
		}
	}
	for n, pendingRemovals := range removalsByNode {
		n.destinationsStale = true
		n.endpoints = slices.DeleteFunc(n.endpoints, func(endpoint nodeEndpoint) bool {
			if pendingRemovals[endpoint] == 0 {
				return false
			}
			pendingRemovals[endpoint]--
			return true
		})
	}
}

// Both lists must be sorted.
func diffEndpoints(old, next []Endpoint) (removed, added []Endpoint) {
	for len(old) > 0 && len(next) > 0 {
		switch {
		case old[0] == next[0]:
			old = old[1:]
			next = next[1:]
		// Compare returns 0 if only a flag such as Draining differs. This case then removes the old version, and a later step adds the new one.
		case old[0].Compare(next[0]) <= 0:
			removed = append(removed, old[0])
			old = old[1:]
		default:
			added = append(added, next[0])
			next = next[1:]
		}
	}
	return append(removed, old...), append(added, next...)
}
