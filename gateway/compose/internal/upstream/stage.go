package upstream

import (
	"maps"
	"slices"

	"headgate/gateway/annotations"
	"headgate/gateway/claim"
	"headgate/gateway/compose/internal/collection"
	"headgate/gateway/compose/internal/core"
	"headgate/gateway/model"
	"headgate/gateway/reach"
	"headgate/gateway/snapshot"
	"headgate/internal/sorted"
)

// Stage is the build stage for upstreams. An upstream is a Service port with the addresses (peers) that get its traffic.
//
// A build turns Kubernetes objects into the proxy's configuration, and is incremental. Routes call Use and Release for the upstreams
// that they need. Build then rebuilds only the "dirty" upstreams, for example those of a Service whose pods have changed.
type Stage struct {
	*core.State // shared by all stages; its field Inputs holds the Kubernetes objects, and lists those that have changed

	upstreams map[model.UpstreamID]*upstreamOutput
	// upstreamsOfService and upstreamsOfDNSName map a Service or DNS name to the upstreams that depend on it.
	upstreamsOfService collection.Index[snapshot.Key, model.UpstreamID]
	upstreamsOfDNSName collection.Index[string, model.UpstreamID]
	dirtyUpstreams     map[model.UpstreamID]struct{}
	peerQuota          peerQuota // limits the number of peers
	// otherClusters holds the clusters besides the home (primary) cluster, by name.
	otherClusters map[string]clusterIndex
	// callerCountByService counts, for each Service, the virtual hosts whose filters call it, for example to authenticate clients.
	callerCountByService map[snapshot.Key]int
	// Reachability says how the pods of each node are reached.
	Reachability *reach.Table

	serviceReader *annotations.Reader // parses the annotations of Services
	// ServiceAnnotations holds the balancing settings that are in effect for each Service. If an edit makes a Service's annotations
	// invalid, they come from lastGoodAnnotations.
	ServiceAnnotations  map[snapshot.Key]*claim.Balancing
	lastGoodAnnotations map[snapshot.Key]*lastGoodAnnotations

	// These lists are the results of the previous build.
	upstreamList    sorted.List[*model.Upstream] // goes to the proxy
	backendList     sorted.List[*reach.Backend]  // the pods of each upstream in each cluster, to which the daemon finds a network path
	healthCheckList sorted.List[*Check]          // the active health checks that the daemon runs
	// These maps hold the changes that the running build will apply to upstreamList and backendList. A nil value removes the entry.
	changedUpstreams map[sorted.Key]*model.Upstream
	changedBackends  map[sorted.Key]*reach.Backend
}

// New returns the stage as it is before the first build.
func New(state *core.State) *Stage {
	return &Stage{
		State:                state,
		upstreams:            map[model.UpstreamID]*upstreamOutput{},
		upstreamsOfService:   collection.Index[snapshot.Key, model.UpstreamID]{},
		upstreamsOfDNSName:   collection.Index[string, model.UpstreamID]{},
		dirtyUpstreams:       map[model.UpstreamID]struct{}{},
		callerCountByService: map[snapshot.Key]int{},
		Reachability:         &reach.Table{},
		serviceReader:        annotations.NewServiceReader(),
		ServiceAnnotations:   map[snapshot.Key]*claim.Balancing{},
		lastGoodAnnotations:  map[snapshot.Key]*lastGoodAnnotations{},
		changedUpstreams:     map[sorted.Key]*model.Upstream{},
		changedBackends:      map[sorted.Key]*reach.Backend{},
	}
}

// Inherit copies the last good annotations of Services from the Stage of another compose.Builder. Unlike the other fields, they depend on
// earlier builds, and cannot be rebuilt from the current objects.
func (st *Stage) Inherit(from *Stage) {
	st.lastGoodAnnotations = maps.Clone(from.lastGoodAnnotations)
}

// Build builds the upstreams that are new or affected by a change, and drops those that nobody uses.
func (st *Stage) Build() {
	st.rebuildDirty()
	st.enforcePeerQuota()

	st.upstreamList = st.upstreamList.Patch(st.changedUpstreams)
	st.backendList = st.backendList.Patch(st.changedBackends)
	st.updateCheckList()
	collection.Reset(&st.changedBackends)
	collection.Reset(&st.changedUpstreams)
}

// AddTo sets the upstreams of a model.
func (st *Stage) AddTo(m *model.Model) { m.Upstreams = st.upstreamList }

// Backends returns the endpoints for which the daemon must plan a network path, sorted by upstream.
func (st *Stage) Backends() sorted.List[*reach.Backend] { return st.backendList }

// HealthChecks returns the active health checks that the daemon must run, sorted by upstream.
func (st *Stage) HealthChecks() sorted.List[*Check] { return st.healthCheckList }

// ExternalNames returns the DNS names that the daemon must resolve, sorted.
func (st *Stage) ExternalNames() []string { return slices.Sorted(maps.Keys(st.upstreamsOfDNSName)) }

// Use increments the reference count of an upstream, which the next Build creates if it is new. A route with its own balancing
// settings gets a separate upstream for the same Service port: overrides holds those settings, and ref.Variant tells such upstreams
// apart.
func (st *Stage) Use(ref Ref, overrides *claim.Balancing) {
	id := ref.ID()
	out := st.upstreams[id]
	if out == nil {
		out = &upstreamOutput{ref: ref, overrides: overrides}
		st.upstreams[id] = out
		st.upstreamsOfService.Add(ref.Service, id)
		st.dirtyUpstreams[id] = struct{}{}
	}
	out.referenceCount++
}

// Release decrements the reference count. The next Build drops an unreferenced upstream.
func (st *Stage) Release(ref Ref) {
	out := st.upstreams[ref.ID()]
	out.referenceCount--
	if out.referenceCount == 0 {
		st.dirtyUpstreams[ref.ID()] = struct{}{}
	}
}

// MarkAllDirty marks all upstreams for rebuilding, and also the routes that call a URL, such as that of an authentication server.
func (st *Stage) MarkAllDirty() {
	for id, out := range st.upstreams {
		if out.ref.isForURL() {
			// The build tracks the host of a URL as if it were a Service, under the key that KeyOfName returns. Marking that key as changed rebuilds
			// the routes that call the URL.
			urlHost := out.ref.Service.Name
			st.Inputs.DirtyServices[core.KeyOfName(urlHost)] = struct{}{}
		}
		st.dirtyUpstreams[id] = struct{}{}
	}
}

// HasPeers reports whether an upstream that is in use has somewhere to send traffic.
func (st *Stage) HasPeers(id model.UpstreamID) bool { return len(st.upstreams[id].upstream.Peers) > 0 }

// EndpointsOf returns the peers of an upstream, and its pod endpoints in the home cluster. If the upstream has no list of endpoints for the
// home cluster, both results are nil.
func (st *Stage) EndpointsOf(id model.UpstreamID) ([]model.Peer, *reach.Backend) {
	if out := st.upstreams[id]; out != nil {
		for _, b := range out.backends {
			if b.Cluster == "" { // the home cluster
				return out.upstream.Peers, b
			}
		}
	}
	return nil, nil
}
