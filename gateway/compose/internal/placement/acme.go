package placement

import (
	"cmp"
	"fmt"
	"maps"
	"slices"

	"headgate/gateway/claim"
	"headgate/gateway/compose/internal/certs"
	"headgate/gateway/compose/internal/versions"
	"headgate/gateway/model"
	"headgate/gateway/problem"
)

// maxOrderedBytes keeps the certificates that a listener has for its routes within its pushed object, beside those that it names.
const maxOrderedBytes = 400 << 10

// ListenerOrder is an order for a listener, or for one of its routes.
type ListenerOrder struct {
	claim.Order
	Listener model.ListenerID
}

// routeOrders is what the listeners that order for their routes were last placed for: the oldest route of each host.
type routeOrders map[model.ListenerID]map[model.HostName]*versions.Version

// routeNamesChanged reports whether a listener that orders for its routes has won or lost a name, or another route asks for it.
func (st *Stage) routeNamesChanged(touched []model.HostKey) bool {
	return slices.ContainsFunc(touched, func(key model.HostKey) bool {
		names := st.Gateways.routeOrders[key.Listener]
		if names == nil {
			return false
		}
		last := names[key.Name]
		next := st.rules.Hosts[key].Oldest()
		if last == nil || next == nil {
			return last != next
		}
		return last.Key() != next.Key() || !last.Meta.Created.Equal(next.Meta.Created)
	})
}

// order notes what a listener wants of ACME. The certificates of its routes count for no share: else a tenant could close the listener.
func (g *gatewayBuild) order(l *Listener) {
	if l.Order != "" {
		g.Orders = append(g.Orders, ListenerOrder{claim.Order{Name: l.Order, Object: l.Owner, Field: l.Field + ".hostname"}, l.ID})
	}
	if !l.OrdersForRoutes || l.Served.Closed {
		return
	}
	routes := map[model.HostName]*versions.Version{}
	for key, host := range g.rules.Hosts {
		if key.Listener == l.ID {
			routes[key.Name] = host.Oldest()
		}
	}
	g.routeOrders[l.ID] = routes
	var ordered []model.NamedCertificate
	room := maxOrderedBytes
	taken := map[model.HostName]bool{}
	for _, host := range slices.SortedFunc(maps.Keys(routes), func(x, y model.HostName) int {
		return cmp.Or(routes[x].Meta.Created.Compare(routes[y].Meta.Created), cmp.Compare(x, y))
	}) {
		name := g.orderForRoute(l, host, routes[host])
		key := claim.IssuedKey(name)
		if name == "" || taken[name] {
			continue
		}
		taken[name] = true
		g.seenSecrets[key] = struct{}{}
		if cert, _ := g.certs.Read(key); cert == nil { // sync/component/acme keeps only good ones
			continue
		}
		room -= 2*len(name) + len(`{"certificate":"@acme/","algorithm":"ECDSA","names":[""],"only":true},`)
		if room < 0 {
			g.problems = append(g.problems, routes[host].Warning("spec.hostnames", problem.CertificateNotIssued, fmt.Sprintf(
				"%s has no room for the certificate of %s; give the name a listener of its own", l.ID.Describe(), name)))
			continue
		}
		ordered = append(ordered, model.NamedCertificate{ID: certs.ID(key), Names: []model.HostName{name}, Key: "ECDSA", Only: true})
	}
	l.Served.Certificates = append(ordered, l.Served.Certificates...)
}

// orderForRoute returns the name that it has ordered for a host, or "". A route is told why only if its listener has nothing else to offer.
func (g *gatewayBuild) orderForRoute(l *Listener, host model.HostName, route *versions.Version) model.HostName {
	name, why := g.Options.ACME.NameFor(host)
	if why == "" && l.OnlyListed && !g.Options.ACME.Lists(l.Owner.Namespace, host) && !g.Options.ACME.Lists(route.Meta.Namespace, host) {
		name = ""
		why = fmt.Sprintf("%s has no certificate for %s; ask the administrator to add it to acme.domains", l.ID.Describe(), host)
	}
	if why == "" {
		g.Orders = append(g.Orders, ListenerOrder{
			claim.Order{Name: name, Object: problem.ObjectOf(route.Kind, route.Meta), Field: "spec.hostnames"}, l.ID,
		})
	} else if len(l.Certificates) == 0 {
		g.problems = append(g.problems, route.Warning("spec.hostnames", problem.CertificateNotIssued, why))
	}
	return name
}
