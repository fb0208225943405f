package quarantine

import (
	"iter"
	"slices"

	"headgate/gateway/claim"
	"headgate/gateway/model"
	"headgate/gateway/reach"
	"headgate/gateway/snapshot"
	"headgate/sync/source/lossguard"
)

// servedView is the part of the proxy's configuration that the quarantine works on. It still includes the quarantined peers.
type servedView struct {
	upstreams []*model.Upstream
	// backends lists all pods of each upstream, including unreachable pods. It is empty before the first build.
	backends []*reach.Backend
	objects  *snapshot.Snapshot
	// In an Endpoint, the home cluster is written as "".
	homeCluster string
	// fromStoredState is set if the upstreams were saved before the daemon's start. Their Services may then be missing from objects.
	fromStoredState bool
}

func (v servedView) findService(u *model.Upstream) *snapshot.Service {
	kind, _ := snapshot.KindNamed("Service")
	service, _ := kind.Find(v.objects, claim.ServiceOf(u.ID)).(*snapshot.Service)
	return service
}

// leadsToACluster reports whether an upstream's peers are in a cluster, so that a rebuild can affect them. That is not so for a Service
// from `headgate apply`, or for an ExternalName Service that names a server elsewhere.
func (v servedView) leadsToACluster(u *model.Upstream) bool {
	service := v.findService(u)
	if service == nil || service.Type == snapshot.ServiceExternalName {
		// The Service does not tell where the peers are, so rely on the upstream. Outside is set if some peers may be outside the cluster.
		return !u.Outside
	}
	return !service.Applied()
}

// mayBeExternalName reports whether it is unknown if an upstream leads to pods or to an external server. The flag Outside does not tell:
// it is set for an ExternalName Service, but also for a hand-written EndpointSlice, which may list pods. Only the Service could tell, and
// the Service of an upstream from before the daemon's start may be missing.
//
// Such an upstream is not probed. One of its addresses is quarantined only if the cluster lists it for a pod of another Service.
func (v servedView) mayBeExternalName(u *model.Upstream) bool {
	return v.fromStoredState && u.Outside && v.findService(u) == nil
}

func (v servedView) withoutUnaffected() servedView {
	v.upstreams = slices.DeleteFunc(v.upstreams, func(u *model.Upstream) bool { return !v.leadsToACluster(u) && !v.mayBeExternalName(u) })
	return v
}

func (v servedView) endpointOf(u *model.Upstream, p model.Peer) Endpoint {
	e := Endpoint{Address: p.Address}
	if u.Clusters != nil && u.Clusters.Shares[p.Cluster].Name != v.homeCluster {
		e.Cluster = u.Clusters.Shares[p.Cluster].Name
	}
	return e
}

func (v servedView) endpoints() iter.Seq2[*model.Upstream, Endpoint] {
	return func(yield func(*model.Upstream, Endpoint) bool) {
		for _, u := range v.upstreams {
			for _, p := range u.Peers {
				if !yield(u, v.endpointOf(u, p)) {
					return
				}
			}
		}
	}
}

// UDP ports cannot be probed. NodePorts are left out, because their silence only shows that a node is rebooting.
func (v servedView) probeTargets(unconfirmed map[string]clusterState) []Endpoint {
	targets := v.allPods()
	isNodePort := v.nodePortFilter()
	for u, e := range v.endpoints() {
		if !u.ID.IsUDP() && !isNodePort(e) && !v.mayBeExternalName(u) {
			targets = append(targets, e)
		}
	}
	targets = slices.DeleteFunc(targets, func(e Endpoint) bool {
		_, isUnconfirmed := unconfirmed[e.Cluster]
		return !isUnconfirmed
	})
	slices.SortFunc(targets, compareEndpoints)
	return slices.Compact(targets)
}

// nodePortFilter goes by the port alone. Stored upstreams do not name their NodePorts, so Kubernetes' default range stands in for them.
func (v servedView) nodePortFilter() func(Endpoint) bool {
	if v.fromStoredState {
		const firstNodePort, lastNodePort = 30000, 32767
		return func(e Endpoint) bool { return e.Address.Port() >= firstNodePort && e.Address.Port() <= lastNodePort }
	}
	nodePorts := map[uint16]bool{}
	for _, backend := range v.backends {
		nodePorts[backend.NodePort] = true
	}
	return func(e Endpoint) bool { return nodePorts[e.Address.Port()] }
}

// allPods includes the pods of nodes that are down. They are in no upstream, but would be used again as soon as anything responds at
// their addresses.
func (v servedView) allPods() (list []Endpoint) {
	for _, backend := range v.backends {
		for _, pod := range backend.Endpoints {
			if !backend.UDP && pod.Node != "" {
				list = append(list, Endpoint{backend.Cluster, pod.Address})
			}
		}
	}
	return list
}

// This matters only if the loss guard withholds a cluster's listing as a whole, so that the proxy still serves the upstreams from before
// the daemon's start. Those upstreams do not name their pods, so only Services can be compared.
func (v servedView) findReassignedEndpoints(unconfirmed map[string]clusterState) []Endpoint {
	// Several upstreams may use one endpoint. It counts as reassigned if the listing has its address (inListing), but not for the Service of
	// any of these upstreams (stillOwned).
	inListing, stillOwned := map[Endpoint]bool{}, map[Endpoint]bool{}
	for u, e := range v.endpoints() {
		state := unconfirmed[e.Cluster]
		owners := state.ownersByAddress[e.Address]
		if !state.listingWithheld || len(owners) == 0 {
			continue
		}
		isPod := func(owner lossguard.Owner) bool { return owner.Pod != "" }
		if v.mayBeExternalName(u) && !slices.ContainsFunc(owners, isPod) {
			continue // The address is no pod, but perhaps a server outside the cluster, which several Services may share.
		}
		inListing[e] = true
		if slices.ContainsFunc(owners, func(owner lossguard.Owner) bool { return owner.Service == claim.ServiceOf(u.ID) }) {
			stillOwned[e] = true
		}
	}
	var reassigned []Endpoint
	for e := range inListing {
		if !stillOwned[e] {
			reassigned = append(reassigned, e)
		}
	}
	return reassigned
}

// The list quarantined must be sorted.
func (v servedView) remainingPeers(u *model.Upstream, quarantined []Endpoint) []model.Peer {
	return slices.DeleteFunc(slices.Clone(u.Peers), func(p model.Peer) bool { return containsEndpoint(quarantined, v.endpointOf(u, p)) })
}

// usedByUpstreams returns those quarantined endpoints that an upstream really uses. The other quarantined endpoints may never have been
// reachable, such as the pods of a cluster that is served through NodePorts.
func (v servedView) usedByUpstreams(quarantined []Endpoint) []Endpoint {
	var list []Endpoint
	for _, e := range v.endpoints() {
		if containsEndpoint(quarantined, e) {
			list = append(list, e)
		}
	}
	slices.SortFunc(list, compareEndpoints)
	return slices.Compact(list)
}

func containsEndpoint(sorted []Endpoint, e Endpoint) bool {
	_, found := slices.BinarySearchFunc(sorted, e, compareEndpoints)
	return found
}
