package upstream

import (
	"maps"
	"slices"

	"headgate/gateway/compose/internal/collection"
	"headgate/gateway/model"
	"headgate/gateway/snapshot"
)

// clusterIndex holds the Services and EndpointSlices of one cluster. With several clusters, the "home" cluster defines the routes, and
// the others only contribute endpoints.
type clusterIndex struct {
	qualifier       string             // the cluster's name, or "" for the home cluster
	objects         *snapshot.Snapshot // the snapshot from which the two maps were filled; nil for the home cluster
	services        map[snapshot.Key]*snapshot.Service
	slicesByService map[snapshot.Key][]*snapshot.EndpointSlice
}

func (st *Stage) homeIndex() clusterIndex {
	return clusterIndex{services: st.Inputs.Services, slicesByService: st.Inputs.EndpointSlices}
}

func (st *Stage) UpdateClusters(current *snapshot.Snapshot) {
	previous := st.Inputs.LastSnapshot
	sameClusters := slices.EqualFunc(previous.Clusters, current.Clusters, sameClusterSettings)
	sameTestClients := slices.Equal(previous.ClusterTestNetworks, current.ClusterTestNetworks)
	if !sameClusters || !sameTestClients {
		for id := range st.upstreams {
			st.dirtyUpstreams[id] = struct{}{}
		}
	}
	oldIndexes := st.otherClusters
	st.otherClusters = nil
	for _, c := range current.Clusters {
		if c.Home {
			continue
		}
		index, known := oldIndexes[c.Name]
		if !known {
			index = clusterIndex{
				qualifier: c.Name, objects: &snapshot.Snapshot{},
				services: map[snapshot.Key]*snapshot.Service{}, slicesByService: map[snapshot.Key][]*snapshot.EndpointSlice{},
			}
		}
		st.updateIndex(&index, c.Objects)
		collection.InitAndPut(&st.otherClusters, c.Name, index)
	}
}

func sameClusterSettings(a, b *snapshot.Cluster) bool {
	if a.Name != b.Name || a.Home != b.Home {
		return false
	}
	sameShares := a.Share == b.Share && maps.Equal(a.NamespaceShares, b.NamespaceShares)
	return sameShares && slices.Equal(a.Namespaces, b.Namespaces)
}

func (st *Stage) updateIndex(index *clusterIndex, next *snapshot.Snapshot) {
	keyOfService := func(service *snapshot.Service) snapshot.Key { return service.Key }
	snapshot.EachChange(index.objects.Services, next.Services, keyOfService, func(key snapshot.Key, old, service *snapshot.Service) {
		collection.PutOrDelete(index.services, key, service)
		st.Inputs.DirtyEndpoints[key] = struct{}{}
		st.MarkOriginals(old, service)
	})
	for old, slice := range index.objects.EndpointSlices.Changes(next.EndpointSlices) {
		st.Inputs.ReplaceEndpointSlice(index.slicesByService, old, slice)
	}
	index.objects = next
}

// MarkOriginals handles changed companions. A companion is a second Service that headgate creates to provide a NodePort for an "original"
// Service.
func (st *Stage) MarkOriginals(changed ...*snapshot.Service) {
	for _, s := range changed {
		if s != nil && s.CompanionOf != "" {
			st.Inputs.DirtyEndpoints[snapshot.Key{Namespace: s.Namespace, Name: s.CompanionOf}] = struct{}{}
		}
	}
}

// CountCallers counts, for each Service, the virtual hosts whose filters call that Service, for example to authenticate clients. delta is 1
// to add that virtual host, or -1 to remove it.
//
// By default, a Service that filters call gets its endpoints only from the home cluster. So its upstreams must be rebuilt when it gains its
// first caller or loses its last one.
func (st *Stage) CountCallers(refs []Ref, delta int) {
	for _, ref := range refs {
		if ref.Variant == model.URLVariant {
			continue
		}
		before := st.callerCountByService[ref.Service]
		after := before + delta
		st.callerCountByService[ref.Service] = after
		if after == 0 {
			delete(st.callerCountByService, ref.Service)
		}
		if before == 0 || after == 0 {
			st.Inputs.DirtyEndpoints[ref.Service] = struct{}{}
		}
	}
}
