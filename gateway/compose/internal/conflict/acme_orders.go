package conflict

import (
	"cmp"
	"fmt"
	"slices"

	"headgate/gateway/claim"
	"headgate/gateway/compose/internal/placement"
	"headgate/gateway/compose/internal/versions"
	"headgate/gateway/model"
	"headgate/gateway/problem"
)

// ListOrders decides for which hostnames to order ACME certificates.
//
// The CA's challenge succeeds for any hostname that points to the gateway, whichever namespace asks. Therefore only the namespace that
// owns a hostname, on any address, may order its first certificate. Renewals are not restricted, because an older object could
// otherwise take over the hostname and let its certificate expire.
func (st *Stage) ListOrders(touched []model.HostKey) {
	o := &st.Orders
	out := &st.placement.Gateways
	// Ownership can be contested only if there are Gateway listeners. In that case, any changed host or Secret can affect the list.
	contested := len(out.Sites) > 0 && len(out.Orders)+len(o.OfHosts) > 0
	if !o.Stale && (!contested && !o.Contested || len(touched)+len(st.Inputs.DirtySecrets) == 0) {
		return
	}
	all := slices.Clone(out.Orders)
	for _, order := range o.OfHosts {
		all = append(all, placement.ListenerOrder{Order: order})
	}
	slices.SortFunc(all, func(x, y placement.ListenerOrder) int {
		return cmp.Or(cmp.Compare(x.Name, y.Name), cmp.Compare(x.Object.String(), y.Object.String()), cmp.Compare(x.Field, y.Field))
	})
	routed := map[model.HostName][]model.HostKey{}
	if contested {
		for key := range st.rules.Hosts {
			routed[key.Name] = append(routed[key.Name], key)
		}
	}
	var sorted []claim.Order
	var refused []problem.Problem
	for _, order := range all {
		owner := st.otherOwner(order, routed[order.Name])
		if owner == nil {
			sorted = append(sorted, order.Order)
			continue
		}
		refused = append(refused, problem.Problem{Object: order.Object, Field: order.Field,
			Reason: problem.HostConflict, Warning: true, Message: fmt.Sprintf(
				"no certificate is ordered for %s, which belongs to the older %s; write another host name, or remove it there",
				order.Name, owner.Key())})
	}
	o.Sorted = slices.Compact(sorted)
	o.Stale = false
	o.Contested = contested
	st.AllProblems.Set("orders", "", slices.Compact(refused))
}

// conflictingOwner returns the object that blocks an order, or nil. That is the oldest Ingress or route that serves the hostname,
// provided that no certificate has been issued yet. It does not block an order from its own namespace, or from a Gateway to which its
// namespace has attached a route for the hostname.
func (st *Stage) otherOwner(order placement.ListenerOrder, routed []model.HostKey) *versions.Version {
	if order.Name.Wildcard() || st.Inputs.ListsSecret(claim.IssuedKey(order.Name)) || order.Listener == "" && len(routed) == 0 {
		return nil
	}
	var servers []*versions.Version
	if entries := st.Inputs.ByHost[shared(order.Name)]; len(entries) > 0 {
		servers = append(servers, entries[0].Served)
	} else if aliases := st.Inputs.ByAlias[shared(order.Name)]; len(aliases) > 0 {
		servers = append(servers, aliases[0].Entry.Served)
	}
	agreeing := map[string]bool{order.Object.Namespace: true}
	listeners := st.names.listeners
	for _, key := range routed {
		for _, part := range st.rules.Hosts[key].Parts {
			servers = append(servers, part.Version)
			if order.Listener != "" && listeners[key.Listener].gateway == listeners[order.Listener].gateway {
				agreeing[part.Version.Meta.Namespace] = true
			}
		}
	}
	if len(servers) == 0 {
		return nil
	}
	owner := slices.MinFunc(servers, func(x, y *versions.Version) int {
		return cmp.Or(x.Meta.Created.Compare(y.Meta.Created), cmp.Compare(versions.ObjectNameOf(x), versions.ObjectNameOf(y)))
	})
	if agreeing[owner.Meta.Namespace] {
		return nil
	}
	return owner
}
