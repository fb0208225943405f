package backends

import (
	"slices"

	"headgate/gateway/model"
	"headgate/gateway/snapshot"
)

// clusterPart is what one cluster contributes to an upstream. Clusters may use the same pod addresses, so each is listed by itself.
type clusterPart struct {
	name      string // "" with one cluster
	qualifier string // as in reach.Terms
	objects   *snapshot.Snapshot
	// upstream has only the peers of this cluster.
	upstream *model.Upstream
}

func partsOf(u *model.Upstream, s *snapshot.Snapshot) []clusterPart {
	if u.Clusters == nil {
		return []clusterPart{{objects: s, upstream: u}}
	}
	var parts []clusterPart
	for _, share := range u.Clusters.Shares {
		own := *u
		own.Peers = slices.DeleteFunc(slices.Clone(u.Peers), func(p model.Peer) bool { return u.ClusterOf(p) != share.Name })
		part := clusterPart{name: share.Name, objects: s, upstream: &own}
		for _, c := range s.Clusters {
			if c.Name == share.Name && !c.Home {
				part.qualifier = c.Qualifier()
				part.objects = c.Objects
			}
		}
		parts = append(parts, part)
	}
	return parts
}

func (part clusterPart) endpoints(service snapshot.Key) []snapshot.Endpoint {
	var endpoints []snapshot.Endpoint
	for slice := range part.objects.EndpointSlices.All() {
		if slice.Service == service {
			endpoints = append(endpoints, slice.Endpoints...)
		}
	}
	return slices.DeleteFunc(endpoints, func(e snapshot.Endpoint) bool { return len(e.Addresses) == 0 })
}
