package rulehost

import (
	"iter"
	"maps"
	"slices"

	"headgate/gateway/compose/internal/collection"
	"headgate/gateway/compose/internal/core"
	"headgate/gateway/compose/internal/routing"
	"headgate/gateway/compose/internal/versions"
	"headgate/gateway/model"
)

// Stage is the build stage that turns HTTPRoutes and GRPCRoutes into the virtual hosts of Gateway listeners.
type Stage struct {
	*core.State
	routing *routing.Stage

	Hosts         map[model.HostKey]*Host
	partsByObject map[versions.ObjectName][]*Part
	Outputs       map[versions.ObjectName]*routing.Output
	cookies       cookieUsers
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

func (st *Stage) Build(backends routing.BackendCache) iter.Seq[model.HostKey] {
	toMerge := map[model.HostKey]struct{}{}
	// In random order, the routes of one Service would take quadratic time to enter its sorted list of users.
	for _, name := range slices.Sorted(maps.Keys(st.Inputs.DirtyRoutes)) {
		st.buildParts(name, backends, toMerge)
	}
	for key := range toMerge {
		st.mergeParts(key)
	}
	st.warnOfSharedCookies()
	collection.Reset(&st.Inputs.DirtyRoutes)
	return maps.Keys(toMerge)
}
