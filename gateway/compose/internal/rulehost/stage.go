package rulehost

import (
	"iter"
	"maps"

	"headgate/gateway/compose/internal/collection"
	"headgate/gateway/compose/internal/core"
	"headgate/gateway/compose/internal/routing"
	"headgate/gateway/compose/internal/versions"
	"headgate/gateway/model"
)

// Stage is the build stage that turns HTTPRoutes and GRPCRoutes into the virtual hosts of Gateway listeners.
//
// It works in two steps. For example, two HTTPRoutes have rules for shop.example.com on the same listener. The rules of each route
// become one Part, and the two parts are then merged into one Host. When one route changes, only its own part is built again.
type Stage struct {
	*core.State // the data that all stages share, including the changed objects in Inputs
	routing     *routing.Stage

	Hosts map[model.HostKey]*Host
	// partsByObject holds the rules that each route object contributes to each of its hosts.
	partsByObject map[versions.ObjectName][]*Part
	// Outputs holds each route object's dependencies, such as its backends.
	Outputs map[versions.ObjectName]*routing.Output
}

// New returns the stage as it is before the first build.
func New(state *core.State, routes *routing.Stage) *Stage {
	return &Stage{
		State:         state,
		routing:       routes,
		Hosts:         map[model.HostKey]*Host{},
		partsByObject: map[versions.ObjectName][]*Part{},
		Outputs:       map[versions.ObjectName]*routing.Output{},
	}
}

// Build rebuilds the route objects that are marked as dirty, and merges their rules into their hosts. It returns those hosts.
func (st *Stage) Build(backends routing.BackendCache) iter.Seq[model.HostKey] {
	toMerge := map[model.HostKey]struct{}{}
	for name := range st.Inputs.DirtyRoutes {
		st.buildParts(name, backends, toMerge)
	}
	for key := range toMerge {
		st.mergeParts(key)
	}
	collection.Reset(&st.Inputs.DirtyRoutes)
	return maps.Keys(toMerge)
}
