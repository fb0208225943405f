package conflict

import (
	"headgate/gateway/compose/internal/attach"
	"headgate/gateway/compose/internal/collection"
	"headgate/gateway/compose/internal/core"
	"headgate/gateway/compose/internal/ingresshost"
	"headgate/gateway/compose/internal/placement"
	"headgate/gateway/compose/internal/rulehost"
	"headgate/gateway/model"
)

// Stage is the build stage that resolves conflicts between virtual hosts. It keeps its results between builds.
type Stage struct {
	*core.State
	policies      *attach.Stage
	ingresses     *ingresshost.Stage
	gatewayRoutes *rulehost.Stage
	placement     *placement.Stage

	assignment hostNameAssignment
	// solverHosts holds copies of listeners' hosts with routes for ACME challenges added. While a copy exists, it replaces the original.
	solverHosts map[model.HostName]map[model.ListenerID]*model.Host
	// gapCheckResults caches the result of the check for gaps, by host.
	gapCheckResults map[model.HostKey]*gapCheckResult
	guarded         guardedHosts
	movedListeners  map[model.ListenerID]struct{} // those that this build has added, removed or changed
	reassignedNames map[model.HostName]struct{}   // those whose reservations this build has changed
	// hosts is the sorted list of hosts in the previous model.
	hosts []*model.Host
}

// New returns the stage as it is before the first build.
func New(
	state *core.State, policies *attach.Stage, ingresses *ingresshost.Stage, gatewayRoutes *rulehost.Stage, listeners *placement.Stage,
) *Stage {
	return &Stage{
		State:           state,
		policies:        policies,
		ingresses:       ingresses,
		gatewayRoutes:   gatewayRoutes,
		placement:       listeners,
		assignment:      hostNameAssignment{reservations: map[model.HostName][]reservation{}},
		solverHosts:     map[model.HostName]map[model.ListenerID]*model.Host{},
		gapCheckResults: map[model.HostKey]*gapCheckResult{},
		guarded:         guardedHosts{},
		movedListeners:  map[model.ListenerID]struct{}{},
		reassignedNames: map[model.HostName]struct{}{},
	}
}

func (st *Stage) AddTo(m *model.Model) {
	st.hosts = collection.Merge(st.hosts, st.ChangedHosts, (*model.Host).Key)
	collection.Reset(&st.ChangedHosts)
	m.Hosts = st.hosts
	m.Gateways = st.assignment.result
}
