package explain

import (
	"cmp"
	"context"
	"fmt"
	"iter"
	"net/netip"
	"slices"
	"strings"

	"headgate/gateway/model"
)

// hostMatch ranks how specifically a port serves a hostname, from worst to best. A port is an IP address and port number on which
// Gateways listen. It is "shared" if Ingresses are served there too.
//
// `headgate explain` often gets a URL without a destination address, and must guess where DNS would send the client. It assumes that
// the client reaches the port with the best match.
type interest int

const (
	noListenerFits    interest = iota
	listenerOfAnyHost          // a listener accepts all hostnames, but has no route for this one
	routeOfAnyHost             // a route accepts all hostnames
	listenerNamesHost          // a listener has the hostname or a wildcard for it
	routeNamesHost             // a route has the hostname or a wildcard for it
)

// hostPatterns yields the patterns that match a hostname on a Gateway, the most specific first: the name itself, its wildcards, and
// the catch-all.
func covering(name string) iter.Seq[model.HostName] {
	return func(yield func(model.HostName) bool) {
		for pattern := range model.ServerNamePatterns(name) {
			if pattern == model.AnyServerName {
				pattern = model.AnyHost
			}
			if !yield(pattern) {
				return
			}
		}
	}
}

// pinnedListener returns the listener to which port.Kept pins the hostname, and the pattern that matched. A pin protects a route's
// hostname from Ingresses and other listeners, unless they have a more specific pattern. id is "" if no pin applies.
func (e *explainer) keeper(port *model.Port, name string) (id model.ListenerID, host model.HostName) {
	for host := range covering(name) {
		ingress := port.Shared && host.Covers(name) && hostNamed(e.Result.Model.Hosts, string(host)) != nil
		if port.Kept[host] != "" || port.Listeners[host] != "" || ingress {
			return port.Kept[host], host
		}
	}
	return "", ""
}

// listenerOf returns the listener that serves the hostname on port, and the pattern that matched. id is "" if there is none.
func (e *explainer) listenerOf(port *model.Port, name string) (id model.ListenerID, host model.HostName) {
	if id, host := e.keeper(port, name); id != "" {
		return id, host
	}
	for host := range covering(name) {
		if id, found := port.Listeners[host]; found {
			return id, host
		}
	}
	return "", ""
}

// hostsOn lists the virtual hosts of a listener that match the hostname, the most specific first.
func (e *explainer) hostsOn(id model.ListenerID, name string) []*model.Host {
	var hosts []*model.Host
	for pattern := range covering(name) {
		if h := hostOf(e.Result.Model.Hosts, pattern.On(id)); h != nil {
			hosts = append(hosts, h)
		}
	}
	return hosts
}

// findTLSStream returns the stream (a TLSRoute) that serves the TLS server name on a listener, or nil.
func (e *explainer) streamOn(port *model.Port, id model.ListenerID, name string) *model.Stream {
	for pattern := range model.ServerNamePatterns(name) {
		for _, s := range e.Result.Model.Streams {
			if s.Listener == id && s.Address == port.Address && slices.Contains(s.ServerNames, pattern) {
				return s
			}
		}
	}
	return nil
}

// gatewayHostMatch ranks how specifically the Gateway listeners on port serve the hostname.
func (e *explainer) interestOf(port *model.Port, name string) interest {
	id, host := e.listenerOf(port, name)
	if id == "" {
		return noListenerFits
	}
	switch hosts := e.hostsOn(id, name); {
	case len(hosts) > 0 && hosts[0].Name != model.AnyHost, e.streamOn(port, id, name) != nil:
		return routeNamesHost
	case host != model.AnyHost:
		return listenerNamesHost
	case len(hosts) > 0:
		return routeOfAnyHost
	}
	return listenerOfAnyHost
}

// ingressHostMatch ranks how specifically Ingresses serve the hostname. They cannot serve a name that is pinned to a listener of a
// shared port.
func (e *explainer) interestOfIngresses(port *model.Port, name string) interest {
	if id, _ := e.keeper(port, name); id != "" && port.Shared {
		return noListenerFits
	}
	hosts := e.Result.Model.Hosts
	_, parent, _ := strings.Cut(name, ".")
	switch {
	case name != "" && cmp.Or(hostNamed(hosts, name), hostNamed(hosts, "*."+parent)) != nil:
		return routeNamesHost
	case hostNamed(hosts, "") != nil, len(e.ingressesOfHost()) > 0:
		return routeOfAnyHost
	}
	return noListenerFits
}

// openToIngresses reports whether an Ingress can serve the request's TLS server name on port. port is nil if no Gateway listens there.
func (e *explainer) openToIngresses(port *model.Port) bool {
	return port == nil || port.Shared && e.interestOfIngresses(port, e.asked.serverName()) != noListenerFits
}

// targetsGatewayOnlyAddress reports whether the user gave a destination address that serves Gateways but no Ingresses.
func (e *explainer) ofGatewaysAlone() bool {
	return e.Result != nil && e.Result.Model.Gateways != nil && slices.Contains(e.Result.Model.Gateways.Addresses, e.asked.to)
}

// candidatePorts lists the Gateway ports at which the request could arrive. A port on the exact destination address hides a port with
// the same number on a wildcard address such as 0.0.0.0.
func (e *explainer) portsFor(scheme model.Scheme) []*model.Port {
	if e.Result == nil || e.Result.Model.Gateways == nil {
		return nil
	}
	var exact, others []*model.Port
	p := e.asked
	for _, port := range e.Result.Model.Gateways.Ports {
		switch a := port.Address.Addr(); {
		case port.Scheme != scheme, p.port != 0 && p.port != port.Address.Port(), !p.nobody && a.Is4() != p.client.Is4():
		// The case above skips ports with the wrong scheme, number or IP family.
		case a == p.to:
			exact = append(exact, port)
		case !p.to.IsValid(), a.IsUnspecified() && a.Is4() == p.to.Is4() && !e.ofGatewaysAlone():
			others = append(others, port)
		}
	}
	return append(exact, slices.DeleteFunc(others, func(o *model.Port) bool {
		return slices.ContainsFunc(exact, func(x *model.Port) bool { return x.Address.Port() == o.Address.Port() })
	})...)
}

// guessGatewayPort picks the Gateway port at which the request most likely arrives. It returns nil if the request goes to a listener
// from the host's configuration instead. The routing on that port is still left to the proxy.
func (e *explainer) gatewayPort(scheme model.Scheme) *model.Port {
	ports := e.portsFor(scheme)
	name := e.asked.hostName()
	if len(ports) == 0 {
		return nil
	}
	number := cmp.Or(e.asked.port, defaultPort(scheme))
	rank := func(port *model.Port) interest {
		i := e.interestOf(port, name)
		if port.Address.Port() == number && i > listenerOfAnyHost {
			return i + routeNamesHost // a bonus, so that the URL's port number beats all other numbers
		}
		return i
	}
	best := slices.MaxFunc(ports, func(a, b *model.Port) int { return cmp.Compare(rank(a), rank(b)) })
	certain := e.ofGatewaysAlone() || e.asked.to.IsValid() && best.Address.Port() == number
	chosen, _ := e.listenerOf(best, name)
	wanted := e.interestOf(best, name)
	if best.Shared && wanted == routeNamesHost && e.interestOfIngresses(best, name) == routeNamesHost {
		e.hint("%s has routes for this host, but on %s an Ingress goes first", chosen.Describe(), best.Address)
	}
	// Prefer a configured listener if the Ingresses match the hostname at least as well.
	if _, configured := e.asked.listener(e.Listeners); configured && !certain && e.interestOfIngresses(best, name) >= wanted {
		best = nil
		chosen = ""
	} else if best.Address.Port() != number {
		e.hint("the URL names no port; this is the way on port %d", best.Address.Port())
	}
	// Tell the user about other addresses that match equally well.
	var more []string
	for _, port := range ports {
		id, _ := e.listenerOf(port, name)
		if id != chosen && !port.Shared && port.Address.Port() == number && wanted > listenerOfAnyHost && e.interestOf(port, name) == wanted {
			more = append(more, fmt.Sprintf("%s (%s)", port.Address.Addr(), id.Describe()))
		}
	}
	if len(more) > 0 {
		e.hint("the host is also served on %s; --address chooses", strings.Join(more[:min(len(more), mostListed)], ", "))
	}
	return best
}

// findListener finds the listening socket that receives the request. port is nil if no Gateway listens on that socket.
func (e *explainer) arrival() (l model.Listener, port *model.Port, ok bool) {
	if class, own := e.chooseClass(); own {
		l, ok = e.arrivalInClass(class)
		return l, nil, ok
	}
	if e.Result == nil {
		l, ok = e.rememberedArrival()
		return l, nil, ok
	}
	if port = e.gatewayPort(e.asked.scheme); port == nil {
		l, ok = e.asked.listener(e.sharedListeners())
		return l, nil, ok && !e.ofGatewaysAlone()
	}
	// If the user gave no client IP, use a placeholder of the port's IP family.
	if e.asked.nobody {
		e.asked.client = nobody(port.Address.Addr())
		e.Request.Client = e.asked.client.String()
	}
	return model.Listener{Scheme: port.Scheme, Address: port.Address}, port, true
}

// findListenerWithoutModel is used until the daemon has read the Kubernetes objects. At that time the daemon knows the proxy's
// sockets, but not which Gateways use them.
func (e *explainer) rememberedArrival() (l model.Listener, ok bool) {
	all := slices.Concat(e.Listeners, e.Opened)
	to := e.asked.to
	if !to.IsValid() {
		if len(e.Opened) > 0 {
			e.hint("until then, only --address leads to the VIP of a Gateway for certain")
		}
		return e.asked.listener(all)
	}
	on := func(l model.Listener) netip.AddrPort { return netip.AddrPortFrom(to, l.Address.Port()) }
	if l, ok = e.asked.listener(slices.DeleteFunc(all, func(l model.Listener) bool { return !l.Covers(on(l)) })); !ok {
		return e.asked.listener(e.Listeners) // the address may belong to a router in front of this host
	}
	l.Address = on(l)
	return l, true
}

// explainTLSRoute fills in the explanation if the connection goes to a Gateway listener of the protocol TLS, which routes by server
// name (SNI). It returns false for all other connections.
func (e *explainer) routedByServerName(ctx context.Context, port *model.Port) bool {
	name := e.asked.serverName()
	if port == nil || port.Shared && (name == "" || e.interestOfIngresses(port, name) == routeNamesHost) {
		return false
	}
	id, _ := e.listenerOf(port, name)
	if !slices.ContainsFunc(e.Result.Model.Gateways.Listeners, func(l *model.PortListener) bool { return l.ID == id && l.Stream }) {
		return false
	}
	e.Outcome = Failure
	e.Request.Host = name
	if s := e.streamOn(port, id, name); s != nil {
		e.followStream(ctx, s)
		return true
	}
	e.nameListener(id)
	e.Reason = ConnectionClosed
	e.Why = fmt.Sprintf("the connection is closed, because %s serves no TLSRoute for the server name %q", id.Describe(), name)
	e.gatewayProblems()
	return true
}
