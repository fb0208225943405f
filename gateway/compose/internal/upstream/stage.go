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

// Stage is the build stage for upstreams.
type Stage struct {
	*core.State

	upstreams          map[model.UpstreamID]*upstreamOutput
	upstreamsOfService collection.Index[snapshot.Key, model.UpstreamID]
	upstreamsOfDNSName collection.Index[string, model.UpstreamID]
	dirtyUpstreams     map[model.UpstreamID]struct{}
	kept               []Ref
	peerQuota          peerQuota
	otherClusters      map[string]clusterIndex
	// callerCountByService counts, for each Service, the virtual hosts whose filters call it, for example to authenticate clients.
	callerCountByService map[snapshot.Key]int
	Reachability         *reach.Table
	// inheritedTargets lasts only until the first build, so that an upstream that appears later gets no outdated addresses.
	inheritedTargets map[model.UpstreamID]externalTarget

	serviceReader *annotations.Reader
	// ServiceAnnotations holds the balancing settings that are in effect for each Service. If an edit makes a Service's annotations
	// invalid, they come from lastGoodAnnotations.
	ServiceAnnotations  map[snapshot.Key]*claim.Balancing
	lastGoodAnnotations map[snapshot.Key]*lastGoodAnnotations

	// These lists are the results of the previous build.
	upstreamList    sorted.List[*model.Upstream]
	backendList     sorted.List[*reach.Backend] // the pods of each upstream in each cluster, to which the daemon finds a network path
	healthCheckList sorted.List[*Check]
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
	st.inheritedTargets = map[model.UpstreamID]externalTarget{}
	for id, out := range from.upstreams {
		if len(out.external.addresses) > 0 {
			st.inheritedTargets[id] = out.external
		}
	}
}

func (st *Stage) Build() {
	st.rebuildDirty()
	st.inheritedTargets = nil
	st.enforcePeerQuota()

	st.upstreamList = st.upstreamList.Patch(st.changedUpstreams)
	st.backendList = st.backendList.Patch(st.changedBackends)
	st.updateCheckList()
	collection.Reset(&st.changedBackends)
	collection.Reset(&st.changedUpstreams)
}

func (st *Stage) AddTo(m *model.Model) { m.Upstreams = st.upstreamList }

func (st *Stage) Backends() sorted.List[*reach.Backend] { return st.backendList }

func (st *Stage) HealthChecks() sorted.List[*Check] { return st.healthCheckList }

func (st *Stage) ExternalNames() []string { return slices.Sorted(maps.Keys(st.upstreamsOfDNSName)) }

// Use increments the reference count of an upstream, which the next Build creates if it is new.
func (st *Stage) Use(ref Ref, overrides *claim.Balancing) {
	id := ref.ID()
	out := st.upstreams[id]
	if out == nil {
		out = &upstreamOutput{ref: ref, overrides: overrides, external: st.inheritedTargets[id]}
		st.upstreams[id] = out
		st.upstreamsOfService.Add(ref.Service, id)
		st.dirtyUpstreams[id] = struct{}{}
	}
	out.referenceCount++
}

// The next Build drops an unreferenced upstream.
func (st *Stage) Release(ref Ref) {
	out := st.upstreams[ref.ID()]
	out.referenceCount--
	if out.referenceCount == 0 {
		st.dirtyUpstreams[ref.ID()] = struct{}{}
	}
}

func (st *Stage) MarkAllDirty() {
	for id, out := range st.upstreams {
		if out.ref.isForURL() {
			// This rebuilds the routes that call the URL.
			urlHost := out.ref.Service.Name
			st.Inputs.DirtyServices[core.KeyOfName(urlHost)] = struct{}{}
		}
		st.dirtyUpstreams[id] = struct{}{}
	}
}

func (st *Stage) HasPeers(id model.UpstreamID) bool { return len(st.upstreams[id].upstream.Peers) > 0 }

// EndpointsOf returns the peers of an upstream, and its pod endpoints in the home cluster. If the upstream has no list of endpoints for the
// home cluster, both results are nil.
func (st *Stage) EndpointsOf(id model.UpstreamID) ([]model.Peer, *reach.Backend) {
	if out := st.upstreams[id]; out != nil {
		for _, b := range out.backends {
			if b.Cluster == "" {
				return out.upstream.Peers, b
			}
		}
	}
	return nil, nil
}
