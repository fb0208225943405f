package l4

import (
	"fmt"
	"net/netip"
	"slices"

	"headgate/gateway/claim"
	"headgate/gateway/compose/internal/core"
	"headgate/gateway/compose/internal/placement"
	"headgate/gateway/compose/internal/upstream"
	"headgate/gateway/model"
	"headgate/gateway/problem"
	"headgate/gateway/snapshot"
)

// RouteSlot is the part of a Gateway listener that only one route can own: a server name on a TLS listener, or a whole TCP or UDP
// listener if Name is "".
type RoutePlace struct {
	Listener model.ListenerID
	Name     model.HostName
}

// routeBackend is a backend of a route. Port 0 means that it is unusable, and its share of the connections is refused.
type routeBackend struct {
	model.StreamBackend
	service *snapshot.Service
	port    uint16
}

// addRouteStreams adds the streams of a TCPRoute, UDPRoute or TLSRoute, one for each address of its listener. Call it for the oldest
// route first, because the first route wins a conflict.
func (s *streamBuild) composeRoute(e *core.Entry, c *claim.Stream) {
	l := s.placement.Gateways.Placed[c.Listener]
	if l == nil {
		return // the listener reports why it is closed
	}
	allowed := *c
	var refused []model.HostName
	allowed.ServerNames, refused = s.keepFromRoute(e, c, c.ServerNames)
	if len(refused) > 0 && len(allowed.ServerNames) > 0 && !s.isolated(l, refused[0]) {
		// A stream without backends refuses the connections for the dashboard's hostname.
		s.addRoute(e, &claim.Stream{Field: c.Field, On: c.On, Transport: c.Transport, Listener: c.Listener}, l, refused)
	}
	s.addRoute(e, c, l, s.takePlaces(e, &allowed, l))
}

func (s *streamBuild) addRoute(e *core.Entry, c *claim.Stream, l *placement.Listener, names []model.HostName) {
	if len(names) == 0 {
		return
	}
	clients := e.Clients.Within(s.Restrictions.Clients)
	template := model.Stream{
		Kind: e.Served.Kind, Namespace: e.Served.Meta.Namespace, Name: e.Served.Meta.Name, Transport: c.Transport, Listener: c.Listener,
		Sources: clients.Prefixes(),
	}
	if l.Protocol == claim.ListenTLS {
		template.ServerName = names[0]
		template.ServerNames = names
		template.Sources = clients.Within(s.unblocked()).Prefixes()
	}
	for _, certificate := range l.Served.Certificates {
		template.Certificates = append(template.Certificates, certificate.ID)
	}
	backends := s.routeBackends(e, c, &template)
	reachable := func(a netip.AddrPort) bool {
		return slices.ContainsFunc(backends, func(b routeBackend) bool { return b.port != 0 && hasFamily(b.service, a.Addr()) })
	}
	for _, address := range l.Addresses {
		stream := template
		stream.Address = address
		if stream.InKernel() && !reachable(address) && slices.ContainsFunc(l.Addresses, reachable) {
			continue // the kernel does not translate between families
		}
		if s.overShare != e && s.processMayListen(e, c, &stream) && s.withinShare(e, &stream) {
			stream.Backends = s.useBackends(&stream, backends)
			s.add(&stream)
		}
	}
}

// claimServerNames assigns server names to the route, and returns them. It skips names that an older route owns, or whose connections
// go to a more specific listener.
func (s *streamBuild) takePlaces(e *core.Entry, c *claim.Stream, l *placement.Listener) (names []model.HostName) {
	wanted := c.ServerNames
	if l.Protocol != claim.ListenTLS {
		wanted = []model.HostName{""}
	}
	told := false
	for _, name := range wanted {
		switch owner := s.places[RoutePlace{l.ID, name}]; {
		case s.isolated(l, name):
		case owner == nil:
			s.places[RoutePlace{l.ID, name}] = e
			names = append(names, name)
		case !told:
			reason := problem.PortConflict
			what := "the listener " + string(l.ID)
			if name != "" {
				reason = problem.HostConflict
				what = fmt.Sprintf("%s on %s", name, what)
			}
			told = true
			s.report(e, c, reason, "%s belongs to %s, the oldest route that names it; write another, or remove one of the two",
				what, owner.Served.Key())
		}
	}
	return names
}

// isShadowed reports whether a more specific listener gets the connections for a name on all addresses of this listener. It considers
// only Gateways in the same namespace; the conflict stage decides between namespaces.
func (s *streamBuild) isolated(l *placement.Listener, name model.HostName) bool {
	return !slices.ContainsFunc(l.Addresses, func(a netip.AddrPort) bool {
		listeners := s.placement.Gateways.Slots.Sharing(l, a.Addr())
		if len(listeners) > 1 {
			for pattern := range model.ServerNamePatterns(string(name)) {
				if first := listeners[pattern]; first != nil && first.Gateway.Parsed.Meta.Namespace == l.Gateway.Parsed.Meta.Namespace {
					return first == l
				}
			}
		}
		return true
	})
}

// resolveBackends looks up the route's Services, and copies the options from their annotations to the stream. Upstreams are assigned
// later, because they depend on the stream's address.
func (s *streamBuild) routeBackends(e *core.Entry, c *claim.Stream, stream *model.Stream) (backends []routeBackend) {
	for _, claimed := range c.Backends {
		one := claim.Stream{
			Field: claimed.Field, On: c.On, Transport: c.Transport, Backend: claimed.Backend, Namespace: claimed.Namespace, Options: c.Options,
		}
		b := routeBackend{StreamBackend: model.StreamBackend{Weight: claimed.Weight}}
		if e.Closed == "" {
			b.service, b.port = s.backendOf(e, &one)
		}
		if b.port != 0 {
			var asked model.Stream
			s.setOptions(&asked, &one, b.service)
			b.SendProxy = asked.SendProxy
			stream.Retry = stream.Retry || asked.Retry
			stream.AccessLog = stream.AccessLog || asked.AccessLog
			b.TLS = claimed.TLS
			if b.TLS != nil {
				b.Identity = b.TLS.ID
			}
		}
		backends = append(backends, b)
		stream.Backends = append(stream.Backends, b.StreamBackend)
	}
	return backends
}

// assignUpstreams sets the upstream of each backend, and merges backends with the same upstream by adding their weights.
func (s *streamBuild) useBackends(stream *model.Stream, backends []routeBackend) (list []model.StreamBackend) {
	for _, b := range backends {
		if b.port != 0 {
			ref := upstream.StreamRef(b.service.Key, b.port, stream)
			b.Upstream = ref.ID()
			s.refs[ref] = struct{}{}
		}
		if at := slices.IndexFunc(list, func(other model.StreamBackend) bool { return other.Upstream == b.Upstream }); at >= 0 {
			list[at].Weight += b.Weight
		} else {
			list = append(list, b.StreamBackend)
		}
	}
	return list
}

// canOpenSocket returns false, and records a problem, if a TCP route needs a socket on a port that nginx listens on for all addresses.
func (s *streamBuild) processMayListen(e *core.Entry, c *claim.Stream, stream *model.Stream) bool {
	if stream.InKernel() || stream.ServerName != "" || stream.Transport != model.TCP ||
		!slices.ContainsFunc(s.placement.ModelListeners(), func(l model.Listener) bool { return l.Covers(stream.Address) }) {
		return true
	}
	s.report(e, c, problem.PortConflict, "the proxy listens on port %d of all addresses, so only the kernel can forward it; "+
		"write another port in the listener %s, or do without BackendTLSPolicy, PROXY protocol, retries and access log",
		stream.Address.Port(), c.Listener)
	return false
}

// excludeDashboardHost removes the dashboard's reserved hostname from the server names of a TLSRoute in another namespace. A wildcard
// of the route could still match it. Unless the dashboard's own route is on the same listener, the hostname is therefore returned in
// refused, and the caller must block it. lua/headgate/route/protection/reserved.lua does the same for HTTP.
func (s *streamBuild) keepFromRoute(e *core.Entry, c *claim.Stream, names []model.HostName) (rest, refused []model.HostName) {
	d := s.Options.Dashboard
	covers := func(pattern model.HostName) bool { return slices.Contains(names, pattern) }
	if !d.Excludes(e.Served) || !slices.ContainsFunc(slices.Collect(model.ServerNamePatterns(string(d.Host))), covers) {
		return names, nil
	}
	if covers(d.Host) {
		s.report(e, c, problem.HostConflict, "host %q is reserved for the dashboard of the gateway; write another host", d.Host)
	}
	rest = slices.DeleteFunc(slices.Clone(names), func(name model.HostName) bool { return name == d.Host })
	for other := range s.Inputs.WithStreams {
		if other.Served != nil && !d.Excludes(other.Served) && slices.ContainsFunc(other.Served.Streams, func(o claim.Stream) bool {
			return o.Listener == c.Listener && slices.Contains(o.ServerNames, d.Host)
		}) {
			return rest, nil
		}
	}
	return rest, []model.HostName{d.Host}
}
