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

// Stage holds the outcome of the conflicts between hosts.
type Stage struct {
	*core.State
	policies  *attach.Stage
	ingresses *ingresshost.Stage
	rules     *rulehost.Stage
	placement *placement.Stage

	names hostNames
	// solverHosts replace the hosts of listeners while those also answer ACME challenges.
	solverHosts map[model.HostName]map[model.ListenerID]*model.Host
	// closedHosts are the hosts that were checked for protection gaps.
	closedHosts map[model.HostKey]*closedHost
	// hosts are those of the previous model.
	hosts []*model.Host
}

// New returns the stage as it is before the first build.
func New(
	state *core.State, policies *attach.Stage, ingresses *ingresshost.Stage, rules *rulehost.Stage, listeners *placement.Stage,
) *Stage {
	return &Stage{
		State:       state,
		policies:    policies,
		ingresses:   ingresses,
		rules:       rules,
		placement:   listeners,
		solverHosts: map[model.HostName]map[model.ListenerID]*model.Host{},
		closedHosts: map[model.HostKey]*closedHost{},
	}
}

// AddTo applies the changed hosts, and sets the hosts and Gateways of a model.
func (st *Stage) AddTo(m *model.Model) {
	st.hosts = collection.Merge(st.hosts, st.ChangedHosts, (*model.Host).Key)
	collection.Reset(&st.ChangedHosts)
	m.Hosts = st.hosts
	m.Gateways = st.names.model
}
