package quarantine

import (
	"cmp"
	"iter"
	"net/netip"
	"slices"
	"strings"

	"headgate/gateway/model"
	"headgate/gateway/reach"
	"headgate/gateway/snapshot"
	"headgate/sync/source/lossguard"
)

// servedView has the upstreams that lead to the pods of clusters, including their quarantined peers.
type servedView struct {
	upstreams []*model.Upstream
	// backends is empty before the first build.
	backends []*reach.Backend
	objects  *snapshot.Snapshot
	// home is the name under which upstreams with several clusters list the home cluster.
	home string
}

func serviceOf(u *model.Upstream) snapshot.Key {
	namespace, rest, _ := strings.Cut(string(u.ID), "/")
	name, _, _ := strings.Cut(rest, "/")
	return snapshot.Key{Namespace: namespace, Name: name}
}

// leadsToACluster is false for the administrator's applied Services, and for external names. A rebuild does not affect those.
func leadsToACluster(u *model.Upstream, objects *snapshot.Snapshot) bool {
	at, known := slices.BinarySearchFunc(objects.Services, serviceOf(u), func(s *snapshot.Service, key snapshot.Key) int {
		return s.Compare(key)
	})
	if !known || objects.Services[at].Type == snapshot.ServiceExternalName {
		return !u.Outside
	}
	return !objects.Services[at].Applied()
}

func (v servedView) endpointOf(u *model.Upstream, p model.Peer) Endpoint {
	e := Endpoint{Address: p.Address}
	if u.Clusters != nil && u.Clusters.Shares[p.Cluster].Name != v.home {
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

// probeTargets leaves out UDP ports, because they accept no connections.
func (v servedView) probeTargets(unconfirmed map[string]clusterState) []Endpoint {
	targets := v.possiblePeers()
	for u, e := range v.endpoints() {
		if !strings.Contains(string(u.ID), "#udp") {
			targets = append(targets, e)
		}
	}
	targets = slices.DeleteFunc(targets, func(e Endpoint) bool {
		_, doubtful := unconfirmed[e.Cluster]
		return !doubtful
	})
	slices.SortFunc(targets, compareEndpoints)
	return slices.Compact(targets)
}

// possiblePeers lists all pods with the NodePorts on their nodes. The pods of a node that is down are in no upstream, and would return
// to it as soon as anything responds at their addresses.
func (v servedView) possiblePeers() (list []Endpoint) {
	nodeIPs := map[string][]netip.Addr{}
	for _, node := range v.objects.Nodes {
		nodeIPs[node.Name] = node.InternalIPs
	}
	for _, cluster := range v.objects.Clusters {
		for _, node := range cmp.Or(cluster.Objects, v.objects).Nodes {
			nodeIPs[snapshot.QualifiedNode(cluster.Qualifier(), node.Name)] = node.InternalIPs
		}
	}
	for _, backend := range v.backends {
		for _, pod := range backend.Endpoints {
			if backend.UDP || pod.Node == "" {
				continue
			}
			list = append(list, Endpoint{backend.Cluster, pod.Address})
			for _, ip := range nodeIPs[pod.Node] {
				if backend.NodePort != 0 && ip.Is4() == pod.Address.Addr().Is4() {
					list = append(list, Endpoint{backend.Cluster, netip.AddrPortFrom(ip, backend.NodePort)})
				}
			}
		}
	}
	return list
}

// reassigned returns the stored endpoints that a withheld listing has only in other Services. The stored state does not name pods.
func (v servedView) reassigned(unconfirmed map[string]clusterState) []Endpoint {
	hasItsService := map[Endpoint]bool{}
	for u, e := range v.endpoints() {
		if state := unconfirmed[e.Cluster]; state.withheld && len(state.listing[e.Address]) > 0 {
			sameService := func(owner lossguard.Owner) bool { return owner.Service == serviceOf(u) }
			hasItsService[e] = hasItsService[e] || slices.ContainsFunc(state.listing[e.Address], sameService)
		}
	}
	var list []Endpoint
	for e, same := range hasItsService {
		if !same {
			list = append(list, e)
		}
	}
	return list
}

// remainingPeers returns the peers of an upstream that are not in the sorted list.
func (v servedView) remainingPeers(u *model.Upstream, quarantined []Endpoint) []model.Peer {
	return slices.DeleteFunc(slices.Clone(u.Peers), func(p model.Peer) bool { return isListed(quarantined, v.endpointOf(u, p)) })
}

// wouldServe returns those of a sorted list that some upstream has. The others may never have been reachable, such as the pods of a
// cluster that is served through NodePorts.
func (v servedView) wouldServe(quarantined []Endpoint) []Endpoint {
	var list []Endpoint
	for _, e := range v.endpoints() {
		if isListed(quarantined, e) {
			list = append(list, e)
		}
	}
	slices.SortFunc(list, compareEndpoints)
	return slices.Compact(list)
}

func isListed(sorted []Endpoint, e Endpoint) bool {
	_, found := slices.BinarySearchFunc(sorted, e, compareEndpoints)
	return found
}
