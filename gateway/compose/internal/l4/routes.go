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
type RouteSlot struct {
	Listener model.ListenerID
	Name     model.HostName
}

type routeBackend struct {
	model.StreamBackend
	service *snapshot.Service
	port    uint16
}

func (b routeBackend) isUsable() bool { return b.port != 0 }

// Call addRouteStreams for the oldest route first, because the first route wins a conflict.
func (s *streamBuild) addRouteStreams(entry *core.Entry, requested *claim.Stream) {
	listener := s.placement.Gateways.OpenListeners[requested.Listener]
	if listener == nil {
		return // The listener is not served, and has a problem of its own that says why.
	}
	// A TLSRoute must not get the connections for the reserved hostname of headgate's dashboard, such as admin.example.com. The route could
	// get them in two ways. First, it may list that name. So remove the name from a copy of the request.
	withoutDashboard := *requested
	var blockedNames []model.HostName
	withoutDashboard.ServerNames, blockedNames = s.excludeDashboardHost(entry, requested, requested.ServerNames)
	// Second, it may list a wildcard such as *.example.com. So if the dashboard's connections arrive on this listener, add a stream for
	// exactly admin.example.com. That stream wins over the wildcard, and refuses the connections because it has no backends.
	mayMatchDashboard := len(blockedNames) > 0 && len(withoutDashboard.ServerNames) > 0
	if mayMatchDashboard && !s.losesNameToOtherListener(listener, blockedNames[0]) {
		withoutBackends := &claim.Stream{Field: requested.Field, On: requested.On, Transport: requested.Transport, Listener: requested.Listener}
		s.addStreamPerAddress(entry, withoutBackends, listener, blockedNames)
	}
	ownedNames := s.claimServerNames(entry, &withoutDashboard, listener)
	s.addStreamPerAddress(entry, requested, listener, ownedNames)
}

// For TCP and UDP, names is [""].
func (s *streamBuild) addStreamPerAddress(
	entry *core.Entry, requested *claim.Stream, listener *placement.Listener, names []model.HostName,
) {
	if len(names) == 0 {
		return
	}
	clients := entry.AllowedClients.Intersect(s.Restrictions.IPAllowList)
	template := model.Stream{
		Kind: entry.Served.Kind, Namespace: entry.Served.Meta.Namespace, Name: entry.Served.Meta.Name, Transport: requested.Transport,
		Listener: requested.Listener,
		Sources:  clients.Prefixes(),
	}
	if listener.Protocol == claim.ListenTLS {
		template.ServerName = names[0]
		template.ServerNames = names
		// TLS connections arrive through nginx, so the allow-list for the whole proxy applies as a third list.
		template.Sources = clients.Intersect(s.globalAllowList()).Prefixes()
	}
	for _, certificate := range listener.ModelListener.Certificates {
		template.Certificates = append(template.Certificates, certificate.ID)
	}
	backends := s.resolveBackends(entry, requested, &template)
	hasBackendInFamily := func(a netip.AddrPort) bool {
		return slices.ContainsFunc(backends, func(b routeBackend) bool { return b.isUsable() && hasFamily(b.service, a.Addr()) })
	}
	hasWarned := false
	for _, address := range listener.Addresses {
		stream := template
		stream.Address = address
		// The kernel cannot forward between IPv6 and IPv4. So skip an address if no backend has its IP family, such as the IPv6 address of a
		// dual-stack listener with only IPv4 backends. If that would skip every address, skip none, so that the route keeps its port.
		cannotReachBackend := stream.KernelCanForward() && !hasBackendInFamily(address)
		if cannotReachBackend && !hasWarned {
			hasWarned = s.warnOfUnservedAddress(entry, requested, address.Addr(), backends)
		}
		if cannotReachBackend && slices.ContainsFunc(listener.Addresses, hasBackendInFamily) {
			continue
		}
		if s.entryOverQuota == entry {
			continue
		}
		if !s.canOpenSocket(entry, requested, &stream) {
			continue
		}
		withinQuota := s.chargeQuota(entry, &stream)
		if withinQuota {
			stream.Backends = s.assignUpstreams(&stream, backends)
			s.add(&stream)
		}
	}
}

// warnOfUnservedAddress ignores an IP family that the Gateway does not publish, because the default listeners have both families.
func (s *streamBuild) warnOfUnservedAddress(
	entry *core.Entry, requested *claim.Stream, address netip.Addr, backends []routeBackend,
) (hasWarned bool) {
	if address.IsUnspecified() {
		at := slices.IndexFunc(s.Options.PublicAddresses, func(a netip.Addr) bool { return a.Is4() == address.Is4() })
		if at < 0 {
			return false
		}
		address = s.Options.PublicAddresses[at]
	}
	at := slices.IndexFunc(backends, routeBackend.isUsable)
	if at < 0 {
		return false
	}
	s.problems = append(s.problems, entry.Served.Warning(requested.Field, problem.IPFamilyMismatch, fmt.Sprintf(
		"the listener %s does not serve this route on %s, because Service %s has no %s; "+
			"set spec.ipFamilyPolicy: PreferDualStack in the Service, or give the Gateway no address of that family",
		requested.Listener, address, backends[at].service.Key, snapshot.FamilyOf(address))))
	return true
}

type tierHolder struct {
	tier  model.Tier
	entry *core.Entry
}

// findLowestTiers expects the oldest entry first.
func (s *streamBuild) findLowestTiers(entries []*core.Entry) {
	s.lowestTiers = map[model.ListenerID]tierHolder{}
	dashboard := s.Options.Dashboard
	for _, entry := range entries {
		if entry.Served == nil {
			continue
		}
		for i := range entry.Served.Streams {
			stream := &entry.Served.Streams[i]
			listener := s.placement.Gateways.OpenListeners[stream.Listener]
			if listener == nil || !slices.Contains(stream.ServerNames, listener.Host) {
				continue
			}
			isReserved := listener.Host == dashboard.Host && dashboard.ExcludesNamespaceOf(entry.Served)
			if lowest, known := s.lowestTiers[listener.ID]; !isReserved && (!known || stream.Tier < lowest.tier) {
				s.lowestTiers[listener.ID] = tierHolder{tier: stream.Tier, entry: entry}
			}
		}
	}
}

func (s *streamBuild) claimServerNames(entry *core.Entry, requested *claim.Stream, listener *placement.Listener) (names []model.HostName) {
	wanted := requested.ServerNames
	if listener.Protocol != claim.ListenTLS {
		wanted = []model.HostName{""} // A TCP or UDP route claims the whole listener.
	}
	reported := false
	for _, name := range wanted {
		if s.losesNameToOtherListener(listener, name) {
			continue
		}
		slot := RouteSlot{Listener: listener.ID, Name: name}
		owner := s.routeSlots[slot]
		switch lowest := s.lowestTiers[listener.ID]; {
		case name == listener.Host && lowest.entry != nil && requested.Tier > lowest.tier:
			s.problems = append(s.problems, entry.Served.Warning(requested.Field, problem.HostConflict, fmt.Sprintf(
				"%s on the listener %s goes to %s, whose spec.hostnames are more specific; remove the name there, or use another listener",
				name, listener.ID, lowest.entry.Served.Key())))
		case owner == nil:
			s.routeSlots[slot] = entry
			names = append(names, name)
		case !reported:
			reason := problem.PortConflict
			subject := "the listener " + string(listener.ID)
			if name != "" {
				reason = problem.HostConflict
				subject = fmt.Sprintf("%s on %s", name, subject)
			}
			reported = true
			s.report(entry, requested, reason, "%s belongs to %s", subject,
				owner.DescribeAsOwner(", the oldest route that names it; write another, or remove one of the two"))
		}
	}
	return names
}

// losesNameToOtherListener reports whether a more specific listener gets the connections for a name on all addresses of this listener. Only
// Gateways in the same namespace count here, because another build stage settles conflicts between namespaces.
func (s *streamBuild) losesNameToOtherListener(listener *placement.Listener, name model.HostName) bool {
	for _, address := range listener.Addresses {
		if s.winsServerName(listener, name, address.Addr()) {
			return false
		}
	}
	return true
}

func (s *streamBuild) winsServerName(listener *placement.Listener, name model.HostName, address netip.Addr) bool {
	listenersByHostname := s.placement.Gateways.Slots.ListenersSharingPort(listener, address)
	if len(listenersByHostname) <= 1 {
		return true
	}
	for pattern := range model.ServerNamePatterns(string(name)) {
		match := listenersByHostname[pattern]
		if match != nil && match.Gateway.Namespace == listener.Gateway.Namespace {
			return match == listener
		}
	}
	return true
}

// resolveBackends also adds the backends and their Services' options to template. The backends have no upstreams yet, because an upstream
// depends on the stream's address.
func (s *streamBuild) resolveBackends(entry *core.Entry, requested *claim.Stream, template *model.Stream) (backends []routeBackend) {
	for _, claimed := range requested.Backends {
		// backendOf and setOptions take a request that has a single backend, so make such a request for each backend.
		singleBackend := claim.Stream{
			Field: claimed.Field, On: requested.On, Transport: requested.Transport, Backend: claimed.Backend, Namespace: claimed.Namespace,
			Options: requested.Options,
		}
		backend := routeBackend{StreamBackend: model.StreamBackend{Weight: claimed.Weight}}
		if entry.ClosedReason == "" { // Otherwise the whole route refuses connections.
			backend.service, backend.port = s.backendOf(entry, &singleBackend)
		}
		if backend.isUsable() {
			// The PROXY protocol is set for each backend. Retries and the access log apply to the whole stream if any backend asks for them.
			var options model.Stream
			s.setOptions(&options, &singleBackend, backend.service)
			backend.SendProxy = options.SendProxy
			template.Retry = template.Retry || options.Retry
			template.AccessLog = template.AccessLog || options.AccessLog
			backend.TLS = claimed.TLS
			if backend.TLS != nil {
				backend.Identity = backend.TLS.ID // The TLS settings are never serialized, so their ID stands for them in JSON.
			}
		}
		backends = append(backends, backend)
		template.Backends = append(template.Backends, backend.StreamBackend)
	}
	return backends
}

func (s *streamBuild) assignUpstreams(stream *model.Stream, backends []routeBackend) (list []model.StreamBackend) {
	for _, b := range backends {
		if b.isUsable() {
			ref := upstream.StreamRef(b.service.Key, b.port, stream)
			b.Upstream = ref.ID()
			s.usedUpstreams[ref] = struct{}{}
		}
		if at := slices.IndexFunc(list, func(other model.StreamBackend) bool { return other.Upstream == b.Upstream }); at >= 0 {
			list[at].Weight += b.Weight
		} else {
			list = append(list, b.StreamBackend)
		}
	}
	return list
}

func (s *streamBuild) canOpenSocket(entry *core.Entry, requested *claim.Stream, stream *model.Stream) bool {
	// Only a plain TCP stream can have that conflict. The kernel forwards without a socket, and nginx hands over TLS connections itself.
	if stream.KernelCanForward() || stream.ServerName != "" || stream.Transport != model.TCP {
		return true
	}
	occupiesPort := func(l model.Listener) bool { return l.Covers(stream.Address) }
	if !slices.ContainsFunc(s.placement.ModelListeners(), occupiesPort) {
		return true
	}
	s.report(entry, requested, problem.PortConflict, "the proxy listens on port %d of all addresses, so only the kernel can forward it; "+
		"write another port in the listener %s, or do without BackendTLSPolicy, PROXY protocol, retries and access log",
		stream.Address.Port(), requested.Listener)
	return false
}

// excludeDashboardHost keeps a TLSRoute from getting the connections for the dashboard's reserved hostname, unless the route is in the
// dashboard's namespace.
//
// remaining is names without the reserved hostname. blockedNames holds the reserved hostname if the caller must add a stream that refuses
// its connections, and is otherwise empty.
func (s *streamBuild) excludeDashboardHost(
	entry *core.Entry, requested *claim.Stream, names []model.HostName,
) (remaining, blockedNames []model.HostName) {
	dashboard := s.Options.Dashboard
	isListedByRoute := func(pattern model.HostName) bool { return slices.Contains(names, pattern) }
	if !dashboard.ExcludesNamespaceOf(entry.Served) {
		return names, nil
	}
	patterns := slices.Collect(model.ServerNamePatterns(string(dashboard.Host)))
	if !slices.ContainsFunc(patterns, isListedByRoute) {
		return names, nil
	}
	if isListedByRoute(dashboard.Host) {
		s.report(entry, requested, problem.HostConflict, "host %q is reserved for the dashboard of the gateway; write another host",
			dashboard.Host)
	}
	remaining = slices.DeleteFunc(slices.Clone(names), func(name model.HostName) bool { return name == dashboard.Host })
	// Nothing needs to be blocked if a route of the dashboard's namespace serves the hostname on this listener. That route has the exact name,
	// so it wins over a wildcard anyway.
	servesDashboard := func(stream claim.Stream) bool {
		return stream.Listener == requested.Listener && slices.Contains(stream.ServerNames, dashboard.Host)
	}
	for other := range s.Inputs.WithStreams {
		mayUseHostname := other.Served != nil && !dashboard.ExcludesNamespaceOf(other.Served)
		if mayUseHostname && slices.ContainsFunc(other.Served.Streams, servesDashboard) {
			return remaining, nil
		}
	}
	return remaining, []model.HostName{dashboard.Host}
}
