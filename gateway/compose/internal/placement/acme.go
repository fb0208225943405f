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

// This file decides which ACME certificates a Gateway listener orders, and which certificate it serves for each hostname of its
// routes. For example, a listener without a hostname orders a certificate for shop.example.com when an HTTPRoute attaches with that name.
//
// A "stored" certificate was obtained through ACME earlier, and its key is the name that it was issued for. l.offered lists the
// listener's own certificate Secrets. l.ModelListener is the listener as the proxy gets it, and has the list of "entries" that map
// hostnames to certificates. A versions.Version is the served version of a route object.

// maxOrderedBytes limits the list of ACME certificates for a listener's routes. Together with the listener's certificateRefs, the list
// must fit into one record of the proxy's state.
const maxOrderedBytes = 400 << 10

// ListenerOrder is an ACME order for the hostname of a Gateway listener, or of one of its routes.
type ListenerOrder struct {
	claim.Order
	Listener model.ListenerID
}

// routeOrders remembers the oldest route of each hostname, for the listeners that order certificates for their routes.
type routeOrders map[model.ListenerID]map[model.HostName]*versions.Version

// routeHostnamesChanged reports whether such a listener has gained or lost a hostname, or the oldest route of a hostname has changed.
func (st *Stage) routeHostnamesChanged(touched []model.HostKey) bool {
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

// orderCertificates records the ACME orders of a listener and its routes. The routes' certificates do not count towards the listener's
// quota, because a tenant could otherwise disable the listener by adding routes.
func (g *gatewayBuild) orderCertificates(l *Listener) {
	if l.ACMEOrderName != "" { // the listener's own hostname, if it needs a certificate
		g.Orders = append(g.Orders, ListenerOrder{claim.Order{Name: l.ACMEOrderName, Object: l.Owner, Field: l.Field + ".hostname"}, l.ID})
	}
	// A listener that matches many hostnames orders certificates for those of its routes, unless it is out of service.
	if !l.OrdersForRoutes || l.ModelListener.Closed {
		return
	}
	routes := map[model.HostName]*versions.Version{}
	for key, host := range g.rules.Hosts {
		if key.Listener == l.ID {
			routes[key.Name] = host.Oldest()
		}
	}
	g.routeOrders[l.ID] = routes
	// Serve the hostnames of the oldest routes first, because the size of the list is limited.
	list := routeCertificates{bytesLeft: maxOrderedBytes, listed: map[model.HostName]bool{}}
	oldestFirst := slices.SortedFunc(maps.Keys(routes), func(x, y model.HostName) int {
		return cmp.Or(routes[x].Meta.Created.Compare(routes[y].Meta.Created), cmp.Compare(x, y))
	})
	for _, host := range oldestFirst {
		g.serveRouteHost(l, host, routes[host], &list)
	}
	l.ModelListener.Certificates = append(list.certificates, l.ModelListener.Certificates...)
	l.ModelListener.Waiting = append(l.ModelListener.Waiting, list.waiting...)
}

// routeCertificates collects the certificates that a listener serves for the hostnames of its routes.
type routeCertificates struct {
	certificates []model.NamedCertificate
	waiting      []model.HostName        // hostnames whose first certificate has not been issued yet
	listed       map[model.HostName]bool // hostnames that add has seen
	bytesLeft    int
}

// add serves a certificate for a hostname. It returns false if the size limit is exceeded.
func (r *routeCertificates) add(name model.HostName, cert *certs.Certificate) bool {
	if r.listed[name] {
		return true
	}
	r.listed[name] = true
	const jsonOverhead = len(`{"certificate":"","algorithm":"Ed25519","names":[""],"only":true},`)
	r.bytesLeft -= len(cert.Model.ID) + len(name) + jsonOverhead
	if r.bytesLeft < 0 {
		return false
	}
	// The flag Only means that clients that ask for this name get no other certificate, and that no other clients get this one.
	r.certificates = append(r.certificates,
		model.NamedCertificate{ID: cert.Model.ID, Names: []model.HostName{name}, Key: cert.Algorithm, Only: true})
	return true
}

// addPending serves the generated fallback certificate for a hostname whose order is pending, if the size limit allows it.
func (r *routeCertificates) addPending(name model.HostName) {
	r.bytesLeft -= len(name) + len(`"",`) // the size as an element of a JSON array
	if r.bytesLeft >= 0 {
		r.waiting = append(r.waiting, name)
	}
}

// serveRouteHost orders a certificate for one hostname of a route, and chooses the certificate to serve now. A listener with
// NeverOrders may use stored certificates, but orders no new ones.
func (g *gatewayBuild) serveRouteHost(l *Listener, host model.HostName, route *versions.Version, list *routeCertificates) {
	warn := func(reason problem.Reason, message string) {
		g.problems = append(g.problems, route.Warning("spec.hostnames", reason, message))
	}
	stored := g.Options.ACME.StoredFor(host) // the keys to look under: the hostname itself, and the wildcard that covers it
	var choice certs.Choice
	// With an order, prefer the stored certificates. Without one, prefer the listener's Secrets, and explain why nothing is ordered.
	noOrderReason := g.orderForRoute(l, host, route)
	if noOrderReason == "" {
		choice = g.chooseCertificate(host, stored, l.Certificates)
		hasUsableSecret := len(l.usableCertificates) > 0
		if choice.Certificate == nil && !hasUsableSecret {
			list.addPending(host)
		}
	} else {
		choice = g.chooseWithoutOrder(l, host, stored)
		if choice.IsFromACME() {
			warn(problem.CertificateNotRenewed, choice.NotRenewedWarning(host)+": "+noOrderReason)
		} else if len(l.offered) == 0 && !l.NeverOrders {
			warn(problem.CertificateNotIssued, noOrderReason) // Warn only if the listener has no certificate of its own.
		}
	}
	if choice.Certificate == nil {
		return
	}
	// No entry is needed if the listener offers the chosen certificate anyway, and no entry for a stored wildcard can override it.
	// SawACMECertificate is set if some stored certificate matches the host, even if it was not chosen.
	choseValidStored := choice.IsFromACME() && choice.Rank == certs.Valid
	wildcardMayOverride := choice.SawACMECertificate && !choseValidStored
	if slices.Contains(l.offered, choice.Key) && !wildcardMayOverride {
		return
	}
	// A valid wildcard certificate is listed once under its own name, such as *.example.com. An entry for a single host still wins over it.
	// A listener with NeverOrders lists it for each host instead, because the wildcard entry would displace the valid Secrets of other hosts.
	name := host
	if choseValidStored && !l.NeverOrders {
		name = model.HostName(choice.Key.Name)
	}
	added := list.add(name, choice.Certificate)
	if !added {
		warn(problem.CertificateNotIssued,
			fmt.Sprintf("%s has no room for the certificate of %s; give the name a listener of its own", l.ID.Describe(), name))
	}
}

// orderForRoute orders the certificate for a host name of a route, or returns why it does not.
func (g *gatewayBuild) orderForRoute(l *Listener, host model.HostName, route *versions.Version) (why string) {
	acme := g.Options.ACME
	name, why := acme.NameFor(host)
	switch {
	case !acme.On:
		return "ask the administrator to set acme.email in headgate.yaml"
	case l.NeverOrders:
		return fmt.Sprintf(`set the annotation %s of its Gateway to "true", or give %s a Secret with a valid certificate`,
			claim.ACMEAnnotation, l.ID.Describe())
	case why != "":
		return why
	case name == l.ACMEOrderName:
		return "" // the listener's own order covers it
	// OrdersOnlyListedNames limits the orders to the domains and namespaces in the administrator's ACME settings.
	case l.OrdersOnlyListedNames && !acme.AppliesByDefault(l.Owner.Namespace, host) && !acme.AppliesByDefault(route.Meta.Namespace, host):
		return fmt.Sprintf("%s orders no certificate for %s; ask the administrator to add it to acme.domains", l.ID.Describe(), host)
	}
	g.Orders = append(g.Orders, ListenerOrder{
		claim.Order{Name: name, Object: problem.ObjectOf(route.Kind, route.Meta), Field: "spec.hostnames"}, l.ID,
	})
	return ""
}
