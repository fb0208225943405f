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

// Stage holds the hosts of all listeners.
type Stage struct {
	*core.State
	routing *routing.Stage

	Hosts map[model.HostKey]*Host
	// ruleParts has what each route contributes to its hosts, and Outputs what that was made from.
	ruleParts map[versions.ObjectName][]*Part
	Outputs   map[versions.ObjectName]*routing.Output
}

// New returns the stage as it is before the first build.
func New(state *core.State, routes *routing.Stage) *Stage {
	return &Stage{
		State:     state,
		routing:   routes,
		Hosts:     map[model.HostKey]*Host{},
		ruleParts: map[versions.ObjectName][]*Part{},
		Outputs:   map[versions.ObjectName]*routing.Output{},
	}
}

// Build builds the marked routes, and joins their hosts again. It returns those hosts.
func (st *Stage) Build(shares routing.BackendCache) iter.Seq[model.HostKey] {
	toJoin := map[model.HostKey]struct{}{}
	for name := range st.Inputs.DirtyObjects {
		st.buildParts(name, shares, toJoin)
	}
	for key := range toJoin {
		st.joinParts(key)
	}
	collection.Reset(&st.Inputs.DirtyObjects)
	return maps.Keys(toJoin)
}
