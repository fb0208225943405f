package compose

import (
	"cmp"
	"fmt"
	"maps"
	"slices"

	"headgate/gateway/claim"
	"headgate/gateway/model"
	"headgate/gateway/problem"
)

// maxOrderedBytes keeps the certificates that a listener has for its routes within its pushed object, beside those that it names.
const maxOrderedBytes = 400 << 10

// listenerOrder is an order for a listener, or for one of its routes.
type listenerOrder struct {
	claim.Order
	listener model.ListenerID
}

// routeOrders is what the listeners that order for their routes were last placed for: the oldest route of each host.
type routeOrders map[model.ListenerID]map[model.HostName]*version

// oldest returns nil for a host that is gone.
func (r *ruleHost) oldest() *version {
	if r == nil {
		return nil
	}
	return slices.MinFunc(slices.Collect(maps.Values(r.parts)), compareParts).version
}

// routeNamesChanged reports whether a listener that orders for its routes has won or lost a name, or another route asks for it.
func (b *Builder) routeNamesChanged(touched []model.HostKey) bool {
	return slices.ContainsFunc(touched, func(key model.HostKey) bool {
		names := b.gateways.routeOrders[key.Listener]
		if names == nil {
			return false
		}
		last, next := names[key.Name], b.ruleHosts[key].oldest()
		if last == nil || next == nil {
			return last != next
		}
		return last.Key() != next.Key() || !last.Meta.Created.Equal(next.Meta.Created)
	})
}

// order notes what a listener wants of ACME. The certificates of its routes count for no share: else a tenant could close the listener.
func (g *gatewayBuild) order(l *placedListener) {
	if l.Order != "" {
		g.orders = append(g.orders, listenerOrder{claim.Order{Name: l.Order, Object: l.Owner, Field: l.Field + ".hostname"}, l.ID})
	}
	if !l.OrdersForRoutes || l.served.Closed {
		return
	}
	routes := map[model.HostName]*version{}
	for key, host := range g.ruleHosts {
		if key.Listener == l.ID {
			routes[key.Name] = host.oldest()
		}
	}
	g.routeOrders[l.ID] = routes
	var ordered []model.NamedCertificate
	room, taken := maxOrderedBytes, map[model.HostName]bool{}
	for _, host := range slices.SortedFunc(maps.Keys(routes), func(x, y model.HostName) int {
		return cmp.Or(routes[x].Meta.Created.Compare(routes[y].Meta.Created), cmp.Compare(x, y))
	}) {
		name := g.orderForRoute(l, host, routes[host])
		key := claim.IssuedKey(name)
		if name == "" || taken[name] {
			continue
		}
		taken[name], g.seenSecrets[key] = true, struct{}{}
		if cert, _ := g.readSecret(key); cert == nil { // sync/component/acme keeps only good ones
			continue
		}
		if room -= 2*len(name) + len(`{"certificate":"@acme/","algorithm":"ECDSA","names":[""],"only":true},`); room < 0 {
			g.problems = append(g.problems, routes[host].Warning("spec.hostnames", problem.CertificateNotIssued, fmt.Sprintf(
				"%s has no room for the certificate of %s; give the name a listener of its own", l.ID.Describe(), name)))
			continue
		}
		ordered = append(ordered, model.NamedCertificate{ID: certificateID(key), Names: []model.HostName{name}, Key: "ECDSA", Only: true})
	}
	l.served.Certificates = append(ordered, l.served.Certificates...)
}

// orderForRoute returns the name that it has ordered for a host, or "". A route is told why only if its listener has nothing else to offer.
func (g *gatewayBuild) orderForRoute(l *placedListener, host model.HostName, route *version) model.HostName {
	name, why := g.options.ACME.NameFor(host)
	if why == "" && l.OnlyListed && !g.options.ACME.Lists(l.Owner.Namespace, host) && !g.options.ACME.Lists(route.Meta.Namespace, host) {
		name, why = "", fmt.Sprintf("%s has no certificate for %s; ask the administrator to add it to acme.domains", l.ID.Describe(), host)
	}
	if why == "" {
		g.orders = append(g.orders, listenerOrder{claim.Order{Name: name, Object: problem.ObjectOf(route.Kind, route.Meta), Field: "spec.hostnames"}, l.ID})
	} else if len(l.Certificates) == 0 {
		g.problems = append(g.problems, route.Warning("spec.hostnames", problem.CertificateNotIssued, why))
	}
	return name
}
