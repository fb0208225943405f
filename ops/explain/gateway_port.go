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

// This file finds the listener that receives the request of `headgate explain URL`.
//
// The request can arrive at two kinds of listeners:
//   - A "configured" listener (e.Listeners) is a socket from headgate.yaml. It serves Ingresses.
//   - A Gateway listener is an entry in a Gateway's spec.listeners, and has an ID. Several of them can use one socket, which the code calls
//     a port (model.Port). So a port is an IP address with a port number, such as 192.0.2.10:443. It is Shared if it serves Ingresses too.

// hostMatch ranks how specifically a port serves a hostname, from worst to best.
//
// `headgate explain` often gets a URL without a destination address, and must guess where DNS would send the client. It assumes that the
// client reaches the port with the best match.
type hostMatch int

const (
	noHostMatch       hostMatch = iota
	catchAllListener            // a listener accepts all hostnames, but has no route for this one
	catchAllRoute               // a route accepts all hostnames
	listenerNamesHost           // a listener has the hostname or a wildcard for it
	routeNamesHost              // a route has the hostname or a wildcard for it
)

// hostPatterns yields the patterns that match a hostname on a Gateway, the most specific first: the name itself, its wildcards, and
// the catch-all.
func hostPatterns(name string) iter.Seq[model.HostName] {
	return func(yield func(model.HostName) bool) {
		for pattern := range model.ServerNamePatterns(name) {
			if pattern == model.AnyServerName { // The catch-all is "*" among TLS server names, but "" among hosts.
				pattern = model.AnyHost
			}
			if !yield(pattern) {
				return
			}
		}
	}
}

// id is "" if no pin applies.
//
// A pin reserves a hostname for the listener whose route had it first.
func (e *explainer) pinnedListener(port *model.Port, name string) (id model.ListenerID, pattern model.HostName) {
	// Only the most specific pattern that is in use counts. Suppose that *.example.com is pinned, and that an Ingress serves shop.example.com.
	// The search for shop.example.com then stops at the exact name, and reports that no pin applies.
	for pattern := range hostPatterns(name) {
		pinnedID := port.Kept[pattern]
		servedByIngress := port.Shared && pattern.Covers(name) && findIngressHost(e.Result.Model.Hosts, string(pattern)) != nil
		isPatternInUse := pinnedID != "" || port.Listeners.At(pattern) != "" || servedByIngress
		if isPatternInUse {
			return pinnedID, pattern
		}
	}
	return "", ""
}

func (e *explainer) gatewayListenerFor(port *model.Port, name string) (id model.ListenerID, pattern model.HostName) {
	if id, pattern := e.pinnedListener(port, name); id != "" {
		return id, pattern
	}
	for pattern := range hostPatterns(name) {
		if id := port.Listeners.At(pattern); id != "" {
			return id, pattern
		}
	}
	return "", ""
}

func (e *explainer) hostsOn(id model.ListenerID, name string) []*model.Host {
	var hosts []*model.Host
	for pattern := range hostPatterns(name) {
		if h := findHost(e.Result.Model.Hosts, pattern.OnListener(id)); h != nil {
			hosts = append(hosts, h)
		}
	}
	return hosts
}

func (e *explainer) findTLSStream(port *model.Port, id model.ListenerID, name string) *model.Stream {
	for pattern := range model.ServerNamePatterns(name) {
		for _, s := range e.Result.Model.Streams {
			if s.Listener == id && s.Address == port.Address && slices.Contains(s.ServerNames, pattern) {
				return s
			}
		}
	}
	return nil
}

func (e *explainer) gatewayHostMatch(port *model.Port, name string) hostMatch {
	id, listenerPattern := e.gatewayListenerFor(port, name)
	if id == "" {
		return noHostMatch
	}
	virtualHosts := e.hostsOn(id, name)
	httpRouteNamesHost := len(virtualHosts) > 0 && virtualHosts[0].Name != model.AnyHost
	switch {
	case httpRouteNamesHost || e.findTLSStream(port, id, name) != nil:
		return routeNamesHost
	case listenerPattern != model.AnyHost:
		return listenerNamesHost
	case len(virtualHosts) > 0:
		return catchAllRoute
	}
	return catchAllListener
}

// ingressHostMatch ranks how specifically Ingresses serve the hostname. They cannot serve a name that is pinned to a listener of a
// shared port.
func (e *explainer) ingressHostMatch(port *model.Port, name string) hostMatch {
	if id, _ := e.pinnedListener(port, name); id != "" && port.Shared {
		return noHostMatch
	}
	hosts := e.Result.Model.Hosts
	_, parent, _ := strings.Cut(name, ".")
	exactOrWildcardHost := cmp.Or(findIngressHost(hosts, name), findIngressHost(hosts, "*."+parent))
	switch {
	case name != "" && exactOrWildcardHost != nil:
		return routeNamesHost
	case findIngressHost(hosts, "") != nil: // The host "" holds the Ingress rules without a hostname.
		return catchAllRoute
	case len(e.ingressesOfHost()) > 0:
		// An Ingress names the host, but is not served. Rank it like a catch-all, so that the explanation can show its problems.
		return catchAllRoute
	}
	return noHostMatch
}

// openToIngresses reports whether an Ingress can serve the request's TLS server name on port. port is nil if no Gateway listens there.
func (e *explainer) openToIngresses(port *model.Port) bool {
	if port == nil {
		return true
	}
	return port.Shared && e.ingressHostMatch(port, e.input.serverName()) != noHostMatch
}

func (e *explainer) targetsGatewayOnlyAddress() bool {
	return e.Result != nil && e.Result.Model.Gateways != nil && slices.Contains(e.Result.Model.Gateways.Addresses, e.input.destination)
}

// A port on the exact destination address hides a port with the same number on a wildcard address such as 0.0.0.0.
func (e *explainer) candidatePorts(scheme model.Scheme) []*model.Port {
	if e.Result == nil || e.Result.Model.Gateways == nil {
		return nil
	}
	var exact, others []*model.Port
	request := e.input
	for _, port := range e.Result.Model.Gateways.Ports {
		address := port.Address.Addr()
		wrongNumber := request.port != 0 && request.port != port.Address.Port()
		wrongFamily := !request.clientOmitted && address.Is4() != request.client.Is4()
		if port.Scheme != scheme || wrongNumber || wrongFamily {
			continue
		}
		isWildcardOfSameFamily := address.IsUnspecified() && address.Is4() == request.destination.Is4()
		coveredByWildcard := isWildcardOfSameFamily && !e.targetsGatewayOnlyAddress()
		if address == request.destination {
			exact = append(exact, port)
		} else if !request.destination.IsValid() || coveredByWildcard {
			others = append(others, port)
		}
	}
	isHidden := func(other *model.Port) bool {
		return slices.ContainsFunc(exact, func(port *model.Port) bool { return port.Address.Port() == other.Address.Port() })
	}
	return append(exact, slices.DeleteFunc(others, isHidden)...)
}

// guessGatewayPort picks the Gateway port at which the request most likely arrives. It returns nil if the request goes to a configured
// listener instead.
func (e *explainer) guessGatewayPort(scheme model.Scheme) *model.Port {
	ports := e.candidatePorts(scheme)
	name := e.input.hostName()
	if len(ports) == 0 {
		return nil
	}
	wantedNumber := cmp.Or(e.input.port, defaultPort(scheme))
	bestPort := e.bestGatewayPort(ports, name, wantedNumber)

	chosenListener, _ := e.gatewayListenerFor(bestPort, name)
	bestMatch := e.gatewayHostMatch(bestPort, name)
	if bestPort.Shared && bestMatch == routeNamesHost && e.ingressHostMatch(bestPort, name) == routeNamesHost {
		e.addHint("%s has routes for this host, but on %s an Ingress takes precedence", chosenListener.Describe(), bestPort.Address)
	}
	// If the user gave a destination address, every candidate port listens on it. With the wanted port number too, bestPort is no guess.
	isExactDestination := e.input.destination.IsValid() && bestPort.Address.Port() == wantedNumber
	mustBeGateway := e.targetsGatewayOnlyAddress() || isExactDestination
	_, hasConfiguredListener := e.input.chooseListener(e.Listeners)
	if hasConfiguredListener && !mustBeGateway && e.ingressHostMatch(bestPort, name) >= bestMatch {
		const noGatewayListener = "" // None is chosen, so the hint may name any Gateway listener.
		e.hintAtOtherAddresses(ports, noGatewayListener, wantedNumber, bestMatch)
		return nil
	}
	if bestPort.Address.Port() != wantedNumber {
		e.addHint("the URL names no port; this explanation is for port %d", bestPort.Address.Port())
	}
	e.hintAtOtherAddresses(ports, chosenListener, wantedNumber, bestMatch)
	return bestPort
}

func (e *explainer) bestGatewayPort(ports []*model.Port, name string, wantedNumber uint16) *model.Port {
	byMatch := func(a, b *model.Port) int {
		return cmp.Compare(e.gatewayHostMatch(a, name), e.gatewayHostMatch(b, name))
	}
	var preferred []*model.Port
	for _, port := range ports {
		if port.Address.Port() == wantedNumber && e.gatewayHostMatch(port, name) > catchAllListener {
			preferred = append(preferred, port)
		}
	}
	if len(preferred) > 0 {
		return slices.MaxFunc(preferred, byMatch)
	}
	return slices.MaxFunc(ports, byMatch)
}

func (e *explainer) hintAtOtherAddresses(ports []*model.Port, chosenListener model.ListenerID, wantedNumber uint16, bestMatch hostMatch) {
	name := e.input.hostName()
	var alternatives []string
	for _, port := range ports {
		id, _ := e.gatewayListenerFor(port, name)
		if id == chosenListener || port.Shared || port.Address.Port() != wantedNumber {
			continue
		}
		if bestMatch > catchAllListener && e.gatewayHostMatch(port, name) == bestMatch {
			alternatives = append(alternatives, fmt.Sprintf("%s (%s)", port.Address.Addr(), id.Describe()))
		}
	}
	if len(alternatives) > 0 {
		e.addHint("the host is also served on %s; use --address to choose one",
			strings.Join(alternatives[:min(len(alternatives), maxListed)], ", "))
	}
}

// port is nil if no Gateway listens on that socket.
func (e *explainer) findListener() (l model.Listener, port *model.Port, ok bool) {
	if class, dedicated := e.chooseClass(); dedicated {
		l, ok = e.findClassListener(class)
		return l, nil, ok
	}
	if e.Result == nil {
		l, ok = e.findListenerWithoutModel()
		return l, nil, ok
	}
	port = e.guessGatewayPort(e.input.scheme)
	if port == nil {
		l, ok = e.input.chooseListener(e.sharedListeners())
		return l, nil, ok && !e.targetsGatewayOnlyAddress()
	}
	if e.input.clientOmitted {
		e.input.client = placeholderIP(port.Address.Addr())
		e.Request.Client = e.input.client.String()
	}
	return model.Listener{Scheme: port.Scheme, Address: port.Address}, port, true
}

// findListenerWithoutModel is used until the daemon has read the Kubernetes objects. At that time the daemon knows the proxy's
// sockets, but not which Gateways use them.
func (e *explainer) findListenerWithoutModel() (l model.Listener, ok bool) {
	allListeners := slices.Concat(e.Listeners, e.GatewayListeners)
	destination := e.input.destination
	if !destination.IsValid() {
		if len(e.GatewayListeners) > 0 {
			// "until then" continues the hint that Explain has added, which says that the daemon has not read its source yet.
			e.addHint("until then, use --address to make sure that the request goes to the VIP of a Gateway")
		}
		return e.input.chooseListener(allListeners)
	}
	destinationFor := func(l model.Listener) netip.AddrPort { return netip.AddrPortFrom(destination, l.Address.Port()) }
	covering := slices.DeleteFunc(allListeners, func(l model.Listener) bool { return !l.Covers(destinationFor(l)) })
	l, ok = e.input.chooseListener(covering)
	if !ok {
		return e.input.chooseListener(e.Listeners) // the address may belong to a router in front of this host
	}
	l.Address = destinationFor(l)
	return l, true
}

func (e *explainer) explainTLSRoute(ctx context.Context, port *model.Port) bool {
	name := e.input.serverName()
	if port == nil {
		return false
	}
	if port.Shared {
		// Connections without SNI, and names that an Ingress serves, do not go to a TLSRoute.
		if name == "" || e.ingressHostMatch(port, name) == routeNamesHost {
			return false
		}
	}
	id, _ := e.gatewayListenerFor(port, name)
	isMatchingTLSListener := func(l *model.PortListener) bool { return l.ID == id && l.Stream }
	if !slices.ContainsFunc(e.Result.Model.Gateways.Listeners, isMatchingTLSListener) {
		return false
	}
	e.Outcome = Failure
	e.Request.Host = name
	if s := e.findTLSStream(port, id, name); s != nil {
		e.explainStream(ctx, s)
		return true
	}
	e.addGatewayListener(id)
	e.Reason = ConnectionClosed
	e.Why = fmt.Sprintf("the connection is closed, because %s serves no TLSRoute for the server name %q", id.Describe(), name)
	e.addGatewayProblems()
	return true
}
