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

// interest is how likely a port is the one that DNS would lead a client to.
type interest int

const (
	noListenerFits interest = iota
	listenerOfAnyHost
	routeOfAnyHost
	listenerNamesHost
	routeNamesHost
)

// covering yields the names that serve a host on a Gateway, the most specific first.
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

// keeper returns the listener whose route keeps a name against Ingresses and other listeners, or "".
func (e *explainer) keeper(port *model.Port, name string) (id model.ListenerID, host model.HostName) {
	for host := range covering(name) {
		ingress := port.Shared && host.Covers(name) && hostNamed(e.Result.Model.Hosts, string(host)) != nil
		if port.Kept[host] != "" || port.Listeners[host] != "" || ingress {
			return port.Kept[host], host
		}
	}
	return "", ""
}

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

// hostsOn lists the hosts of a listener that serve a name, the most specific first.
func (e *explainer) hostsOn(id model.ListenerID, name string) []*model.Host {
	var hosts []*model.Host
	for pattern := range covering(name) {
		if h := hostOf(e.Result.Model.Hosts, pattern.On(id)); h != nil {
			hosts = append(hosts, h)
		}
	}
	return hosts
}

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

// openToIngresses reports whether one may get the server name at a port, which may be nil.
func (e *explainer) openToIngresses(port *model.Port) bool {
	return port == nil || port.Shared && e.interestOfIngresses(port, e.asked.serverName()) != noListenerFits
}

// ofGatewaysAlone reports whether the question names an address that serves no Ingress.
func (e *explainer) ofGatewaysAlone() bool {
	return e.Result != nil && e.Result.Model.Gateways != nil && slices.Contains(e.Result.Model.Gateways.Addresses, e.asked.to)
}

// portsFor lists the ports of Gateways that the question can mean. Those of the very address hide those of all addresses.
func (e *explainer) portsFor(scheme model.Scheme) []*model.Port {
	if e.Result == nil || e.Result.Model.Gateways == nil {
		return nil
	}
	var exact, others []*model.Port
	p := e.asked
	for _, port := range e.Result.Model.Gateways.Ports {
		switch a := port.Address.Addr(); {
		case port.Scheme != scheme, p.port != 0 && p.port != port.Address.Port(), !p.nobody && a.Is4() != p.client.Is4():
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

// gatewayPort stands in for DNS: it picks the port that the request arrives at, or nil for a configured listener. What happens
// there is still the proxy's decision.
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
			return i + routeNamesHost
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
	if _, configured := e.asked.listener(e.Listeners); configured && !certain && e.interestOfIngresses(best, name) >= wanted {
		best = nil
		chosen = ""
	} else if best.Address.Port() != number {
		e.hint("the URL names no port; this is the way on port %d", best.Address.Port())
	}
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

// arrival finds the socket of a request. The port is nil where no Gateway has a listener.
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
	if e.asked.nobody {
		e.asked.client = nobody(port.Address.Addr())
		e.Request.Client = e.asked.client.String()
	}
	return model.Listener{Scheme: port.Scheme, Address: port.Address}, port, true
}

// rememberedArrival is for a daemon that knows the sockets of the proxy, but not the Gateways on them.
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
		return e.asked.listener(e.Listeners) // the address may be that of a router in front
	}
	l.Address = on(l)
	return l, true
}

// routedByServerName explains a connection to a listener of the protocol TLS, and reports whether it is one.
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
