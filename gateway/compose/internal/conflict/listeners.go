package conflict

import (
	"cmp"
	"net/netip"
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
	// addresses are those of the sockets, so they include the port.
	addresses []netip.AddrPort
}

func (o listenerOwner) equal(other listenerOwner) bool {
	return o.Object == other.Object && o.field == other.field && o.created.Equal(other.created) && o.gateway == other.gateway &&
		o.host == other.host && slices.Equal(o.addresses, other.addresses)
}

func (o listenerOwner) sharesAddressWith(other listenerOwner) bool {
	return slices.ContainsFunc(o.addresses, func(a netip.AddrPort) bool { return slices.Contains(other.addresses, a) })
}

func ownerOf(l *placement.Listener) listenerOwner {
	return listenerOwner{Object: l.Owner, field: l.Field, created: l.Created, gateway: l.Gateway.Key, host: l.Host, addresses: l.Addresses}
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
				if !owners[id].equal(assignment.listenerOwners[id]) {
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

func (a *hostNameAssignment) sharesPortWithIngresses(id model.ListenerID) bool {
	host := a.listenerOwners[id].host
	return slices.ContainsFunc(a.contestedPorts, func(port *model.Port) bool { return port.Shared && port.Listeners.At(host) == id })
}

func (a *hostNameAssignment) isReservedFor(name model.HostName, id model.ListenerID) bool {
	return slices.ContainsFunc(a.reservations[name], func(r reservation) bool { return r.listener == id })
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
