package conflict

import (
	"cmp"
	"slices"
	"strings"
	"time"

	"headgate/gateway/compose/internal/placement"
	"headgate/gateway/model"
	"headgate/gateway/problem"
	"headgate/gateway/snapshot"
)

type listenerOwner struct {
	problem.Object
	field   string
	created time.Time
	gateway snapshot.Key // the Gateway itself, or the parent of the ListenerSet
	host    model.HostName
	port    uint16
}

func ownerOf(l *placement.Listener) listenerOwner {
	return listenerOwner{Object: l.Owner, field: l.Field, created: l.Created, gateway: l.Gateway.Key, host: l.Host, port: l.Port}
}

// UpdateListeners notes which hostnames must be assigned again after a placement.
func (st *Stage) UpdateListeners(change placement.Change) {
	assignment, placed := &st.assignment, &st.placement.Gateways
	if change.All {
		owners := map[model.ListenerID]listenerOwner{}
		for _, slot := range placed.Slots.ServedByProxy() {
			for _, l := range slot.Listeners {
				owners[l.ID] = ownerOf(l)
			}
		}
		for _, known := range []map[model.ListenerID]listenerOwner{owners, assignment.listenerOwners} {
			for id := range known {
				if owners[id] != assignment.listenerOwners[id] {
					st.movedListeners[id] = struct{}{}
				}
			}
		}
		assignment.stale = assignment.stale || assignment.gateways != placed.Model || len(st.movedListeners) > 0
		assignment.listenerOwners = owners
	}
	for _, l := range change.Removed {
		st.movedListeners[l.ID] = struct{}{}
		delete(assignment.listenerOwners, l.ID)
		assignment.amendedNames = append(assignment.amendedNames, l.Host)
	}
	for _, l := range change.Added {
		st.movedListeners[l.ID] = struct{}{}
		assignment.listenerOwners[l.ID] = ownerOf(l)
		assignment.amendedNames = append(assignment.amendedNames, l.Host)
	}
	if !assignment.stale && len(assignment.amendedNames) == 0 {
		return
	}
	assignment.gateways = placed.Model
	contested := slices.DeleteFunc(slices.Clone(cmp.Or(placed.Model, &model.Gateways{}).Ports), assignment.hasOneOwner)
	samePorts := slices.EqualFunc(contested, assignment.contestedPorts, func(a, b *model.Port) bool { return a.Address == b.Address })
	assignment.stale = assignment.stale || !samePorts
	assignment.contestedPorts = contested
}

func (a *hostNameAssignment) hasOneOwner(port *model.Port) bool {
	if port.Shared {
		return false
	}
	first := ""
	for _, id := range port.Listeners.All {
		namespace := a.listenerOwners[id].gateway.Namespace
		if first = cmp.Or(first, namespace); namespace != first {
			return false
		}
	}
	return true
}

// hostsOfAmendedListeners relies on a listener taking part only in the contests for the hostnames that it covers.
func (st *Stage) hostsOfAmendedListeners() (hosts []model.HostKey) {
	var suffixes []string
	for _, name := range st.assignment.amendedNames {
		hosts = append(hosts, model.HostKey{Name: name})
		if name == model.AnyHost || name.Wildcard() {
			suffixes = append(suffixes, strings.TrimPrefix(string(name), "*"))
		}
	}
	if len(suffixes) == 0 {
		return hosts
	}
	for name := range st.ingresses.SolverNames {
		hosts = append(hosts, model.HostKey{Name: name})
	}
	for _, key := range st.hostsOfRoutes() {
		if slices.ContainsFunc(suffixes, func(suffix string) bool { return strings.HasSuffix(string(key.Name), suffix) }) {
			hosts = append(hosts, key)
		}
	}
	return hosts
}
