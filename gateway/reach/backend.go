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

// Backend is a port of a Service that is served. It is never changed, and keeps its pointer while it stays equal.
type Backend struct {
	Terms
	// Endpoints have passed the deny-list, and are sorted by Endpoint.Compare.
	Endpoints []Endpoint
	// NeedsCompanion is set if the Service has no NodePort of its own for this port, and cannot be reached without one.
	NeedsCompanion bool
	// HomeOnly says why only the home cluster serves the upstream, although other clusters list its namespace.
	HomeOnly string
}

// Terms are the settings of a Service that decide how one of its ports is reached.
type Terms struct {
	Upstream   model.UpstreamID
	Service    snapshot.Key // that has the pods; behind an ExternalName it is not the one that Upstream names
	Mode       model.ReachMode
	NodePort   uint16 // 0: there is none
	Local      bool   // externalTrafficPolicy: Local
	PreferIPv6 bool   // IPv6 is its primary family
	UDP        bool   // probes use TCP, so the best answer is a reset
	// Companion is set if NodePort and Local are those of the Service's companion.
	Companion bool
	Port      uint16 // of the Service
	// Cluster is the snapshot.Cluster.Qualifier of the cluster that has the pods. An upstream has one Backend for each cluster.
	Cluster string
}

// Endpoint is one address of a pod that is ready or draining.
type Endpoint struct {
	Address netip.AddrPort
	// Node and Pod are names, or "" where the EndpointSlice has none.
	Node, Pod string
	Draining  bool
	ByHand    bool // no controller ensures that it is a pod on that node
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
	return b == o || b != nil && o != nil && b.Terms == o.Terms && b.NeedsCompanion == o.NeedsCompanion && b.HomeOnly == o.HomeOnly &&
		slices.Equal(b.Endpoints, o.Endpoints)
}

func (b *Backend) hasIPv6() bool {
	return len(b.Endpoints) > 0 && b.Endpoints[len(b.Endpoints)-1].Address.Addr().Is6()
}

// ID is unique among backends, such as "shop/web/80 in cluster green".
func (t *Terms) ID() string {
	if t.Cluster == "" {
		return string(t.Upstream)
	}
	return string(t.Upstream) + " in cluster " + t.Cluster
}

// BackendKey returns the key of an upstream's backend in a cluster. The home cluster is "", so its backend comes first.
func BackendKey(upstream model.UpstreamID, cluster string) sorted.Key {
	return sorted.Key{Group: string(upstream), Name: cluster}
}

// SortKey implements sorted.Element.
func (b *Backend) SortKey() sorted.Key { return BackendKey(b.Upstream, b.Cluster) }

func (t *Terms) namespace() string {
	namespace, _, _ := strings.Cut(string(t.Upstream), "/")
	return namespace
}

// wantsPods is also true where NodePorts are asked for and there is none.
func (t *Terms) wantsPods() bool { return t.Mode != model.ReachNodePort || t.NodePort == 0 }

func (t *Terms) allowsNodePort() bool { return t.Mode != model.ReachPod && t.NodePort != 0 }

// use is an endpoint of a backend, in the list of its node.
type use struct {
	address          netip.AddrPort
	terms            *Terms
	draining, byHand bool
}

// takeBackends updates the endpoint lists of the nodes whose endpoints have changed.
func (p *Planner) takeBackends(next sorted.List[*Backend]) {
	for old, b := range p.backends.Changes(next) {
		id := cmp.Or(b, old).ID()
		var gone, added []Endpoint
		if old != nil {
			gone = old.Endpoints
		}
		if b != nil {
			added = b.Endpoints
		}
		before := p.terms[id]
		switch {
		case b == nil:
			delete(p.terms, id)
		case old != nil && old.Terms == b.Terms:
			gone, added = difference(gone, added)
		default:
			p.terms[id] = new(b.Terms) // a copy, which does not keep old endpoints alive
		}
		p.dropUses(before, gone)
		p.addUses(p.terms[id], added)
	}
	p.backends = next
}

func (p *Planner) addUses(terms *Terms, endpoints []Endpoint) {
	for _, e := range endpoints {
		if n := p.nodes[e.Node]; n != nil {
			n.uses = append(n.uses, use{e.Address, terms, e.Draining, e.ByHand})
			n.stale = true
		}
	}
}

func (p *Planner) dropUses(terms *Terms, endpoints []Endpoint) {
	gone := map[*node]map[use]int{}
	for _, e := range endpoints {
		if n := p.nodes[e.Node]; n != nil {
			if gone[n] == nil {
				gone[n] = map[use]int{}
			}
			gone[n][use{e.Address, terms, e.Draining, e.ByHand}]++
			p.noteRemoval(n, terms, e)
		}
	}
	for n, counts := range gone {
		n.stale = true
		n.uses = slices.DeleteFunc(n.uses, func(u use) bool {
			if counts[u] == 0 {
				return false
			}
			counts[u]--
			return true
		})
	}
}

// difference drops what two sorted lists have in common.
func difference(old, next []Endpoint) (gone, added []Endpoint) {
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
