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

// UpdateCertificateOrders decides for which hostnames to order ACME certificates, and stores the result in st.Orders.Sorted.
// It runs in each build, which turns the Kubernetes objects into the proxy's configuration. st keeps its state between builds, and has
// the results of earlier stages: the Gateways in st.placement, and the virtual hosts of Gateway API routes in st.rules.
//
// The CA's challenge succeeds for any hostname that points to the gateway, whichever namespace asks. Therefore only the namespace that
// owns a hostname, on any address, may order its first certificate. Renewals are not restricted, because an older object could
// otherwise take over the hostname and let its certificate expire.
//
// For example, an Ingress in the namespace shop serves shop.example.com. A Gateway in another namespace that later asks for the first
// certificate of that hostname gets a warning instead.
func (st *Stage) UpdateCertificateOrders(changedHosts []model.HostKey) {
	orders := &st.CertificateOrders
	gateways := &st.placement.Gateways
	// Orders come from Gateway listeners and from Ingress hosts. Ownership can be contested only if Gateways are in use.
	hasOrders := len(gateways.Orders) > 0 || len(orders.ByIngressHost) > 0
	gatewaysListen := len(gateways.Sites) > 0 // Sites holds the addresses of each Gateway.
	contested := gatewaysListen && hasOrders
	// Keep the previous list unless the orders have changed (Stale) or an owner may have. Any changed host or Secret can change an
	// owner if ownership is contested now, or was in the previous build.
	inputsChanged := len(changedHosts) > 0 || len(st.Inputs.DirtySecrets) > 0
	contestedNowOrBefore := contested || orders.MayConflict
	ownersMayDiffer := contestedNowOrBefore && inputsChanged
	if !orders.Stale && !ownersMayDiffer {
		return
	}
	all := slices.Clone(gateways.Orders)
	for _, order := range orders.ByIngressHost {
		all = append(all, placement.ListenerOrder{Order: order})
	}
	slices.SortFunc(all, func(x, y placement.ListenerOrder) int {
		return cmp.Or(cmp.Compare(x.Name, y.Name), cmp.Compare(x.Object.String(), y.Object.String()), cmp.Compare(x.Field, y.Field))
	})
	// Index the hosts of Gateway API routes. One hostname can be served on several listeners.
	routeHostsByName := map[model.HostName][]model.HostKey{}
	if contested {
		for key := range st.rules.Hosts {
			routeHostsByName[key.Name] = append(routeHostsByName[key.Name], key)
		}
	}
	var accepted []claim.Order
	var refused []problem.Problem
	for _, order := range all {
		owner := st.conflictingOwner(order, routeHostsByName[order.Name])
		if owner == nil {
			accepted = append(accepted, order.Order)
			continue
		}
		refused = append(refused, problem.Problem{Object: order.Object, Field: order.Field,
			Reason: problem.HostConflict, Warning: true, Message: fmt.Sprintf(
				"no certificate is ordered for %s, which belongs to the older %s; write another host name, or remove it there",
				order.Name, owner.Key())})
	}
	orders.Sorted = slices.Compact(accepted)
	orders.Stale = false
	orders.MayConflict = contested
	st.AllProblems.Set("orders", "", slices.Compact(refused)) // Replaces the problems that this step reported in the previous build.
}

// conflictingOwner returns the object that blocks an order, or nil. That is the oldest Ingress or route that serves the hostname,
// provided that no certificate has been issued yet. The owner consents to an order in two cases: the order comes from the owner's
// namespace, or it comes from a Gateway to which that namespace has attached a route for the hostname.
func (st *Stage) conflictingOwner(order placement.ListenerOrder, routeHosts []model.HostKey) *versions.Version {
	isRenewal := st.Inputs.HasTLSSecret(claim.IssuedKey(order.Name))
	if order.Name.Wildcard() || isRenewal {
		return nil
	}
	// The order of an Ingress can be blocked only if a Gateway API route serves the hostname too.
	fromGateway := order.Listener != ""
	if !fromGateway && len(routeHosts) == 0 {
		return nil
	}
	// Collect the candidates for the owner. The first is the oldest Ingress that has the hostname as a host, or else as an alias.
	// Both indexes list the oldest first, and Served is the version of the Ingress that is in effect. sharedHostKey selects the host on
	// the addresses that Ingresses share with Gateways.
	var servingObjects []*versions.Version
	if entries := st.Inputs.ByHost[sharedHostKey(order.Name)]; len(entries) > 0 {
		servingObjects = append(servingObjects, entries[0].Served)
	} else if aliases := st.Inputs.ByAlias[sharedHostKey(order.Name)]; len(aliases) > 0 {
		servingObjects = append(servingObjects, aliases[0].Entry.Served)
	}
	consentingNamespaces := map[string]bool{order.Object.Namespace: true}
	listeners := st.names.listeners
	// Add the routes. Each part of a host holds the rules of one route.
	for _, key := range routeHosts {
		for _, part := range st.rules.Hosts[key].Parts {
			servingObjects = append(servingObjects, part.Version)
			if fromGateway && listeners[key.Listener].gateway == listeners[order.Listener].gateway {
				consentingNamespaces[part.Version.Meta.Namespace] = true
			}
		}
	}
	if len(servingObjects) == 0 {
		return nil
	}
	owner := slices.MinFunc(servingObjects, func(x, y *versions.Version) int {
		return cmp.Or(x.Meta.Created.Compare(y.Meta.Created), cmp.Compare(versions.ObjectNameOf(x), versions.ObjectNameOf(y)))
	})
	if consentingNamespaces[owner.Meta.Namespace] {
		return nil
	}
	return owner
}
