package l4

import (
	"cmp"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"

	"headgate/gateway/annotations"
	"headgate/gateway/claim"
	"headgate/gateway/compose/internal/collection"
	"headgate/gateway/compose/internal/core"
	"headgate/gateway/compose/internal/upstream"
	"headgate/gateway/model"
	"headgate/gateway/problem"
	"headgate/gateway/snapshot"
)

// streamOutputs holds the streams of the last build, and their dependencies. Streams compete for addresses and ports, so all are rebuilt
// when one changes. A change of endpoints needs no rebuild, because a stream refers to its upstream only by ID.
type streamOutputs struct {
	collectedStreams
	all  []*model.Stream // sorted
	open []*model.Stream // like all, but without the streams that are waiting for endpoints
}

type collectedStreams struct {
	byKey                map[streamKey]*model.Stream
	needsEndpoints       map[streamKey]bool // streams that listen only while they have endpoints
	usedUpstreams        map[upstream.Ref]struct{}
	services             map[snapshot.Key]struct{} // the Services that were looked up, even if they do not exist
	directReturnRequests []*directRequest
	onHosts              OnHosts
}

// Two streams with the same key conflict.
type streamKey struct {
	address    netip.AddrPort
	transport  model.Transport
	serverName model.HostName
	listener   model.ListenerID
}

func keyOfStream(stream *model.Stream) streamKey {
	return streamKey{address: stream.Address, transport: stream.Transport, serverName: stream.ServerName, listener: stream.Listener}
}

type streamBuild struct {
	*Stage
	collectedStreams
	addressesByOwner map[claim.Key][]model.ServiceAddress
	winnersOnHosts   map[streamKey]*model.Stream // the ports of Services on the hosts' addresses, by their wildcard address
	usageByNamespace map[string]streamUsage
	routeSlots       map[RouteSlot]*core.Entry
	lowestTiers      map[model.ListenerID]tierHolder // the route that wins the hostname of each TLS listener
	entryOverQuota   *core.Entry                     // the object that has just exceeded its quota; its other ports are skipped
	problems         []problem.Problem
}

// Build rebuilds the streams if a requesting object or one of their Services has changed. It returns which route has won each Gateway
// listener or, on a TLS listener, each server name. It returns nil if nothing has changed.
func (st *Stage) Build() map[RouteSlot]*core.Entry {
	in := &st.Inputs
	out := &st.built
	needsRebuild := in.DirtyL4 || collection.Intersect(in.DirtyServices, out.services)
	if !needsRebuild {
		return nil
	}
	// Process the oldest object first, because the first one wins a port.
	entries := slices.SortedFunc(maps.Keys(in.WithStreams), core.CompareAge)
	build := &streamBuild{
		Stage:            st,
		addressesByOwner: map[claim.Key][]model.ServiceAddress{},
		winnersOnHosts:   map[streamKey]*model.Stream{},
		usageByNamespace: map[string]streamUsage{},
		routeSlots:       map[RouteSlot]*core.Entry{},
		collectedStreams: collectedStreams{
			byKey:          map[streamKey]*model.Stream{},
			needsEndpoints: map[streamKey]bool{},
			usedUpstreams:  map[upstream.Ref]struct{}{},
			services:       map[snapshot.Key]struct{}{},
			onHosts:        OnHosts{Refused: map[netip.AddrPort]string{}},
		},
	}
	for _, lease := range st.placement.Leases {
		build.addressesByOwner[lease.Owner] = lease.Served
	}
	build.findLowestTiers(entries)
	for _, entry := range entries {
		if entry.Served == nil {
			continue
		}
		if build.isOnHosts(entry) {
			build.beginServiceOnHosts(entry)
			build.addStreamsOfObject(entry)
			continue
		}
		build.addStreamsOfObject(entry)
		build.collectDirectReturnRequests(entry)
	}
	build.findAddressSharers()
	build.addPassthroughStreams()
	// Reference the new upstreams before releasing the old ones, so that unchanged upstreams survive.
	for ref := range build.usedUpstreams {
		st.upstreams.Use(ref, nil) // nil, because a stream does not override the Service's load-balancing settings
	}
	for ref := range out.usedUpstreams {
		st.upstreams.Release(ref)
	}
	out.collectedStreams = build.collectedStreams
	in.DirtyL4 = false
	out.all = slices.SortedFunc(maps.Values(build.byKey), func(x, y *model.Stream) int {
		return cmp.Or(x.Address.Compare(y.Address), cmp.Compare(x.Transport, y.Transport),
			cmp.Compare(x.ServerName, y.ServerName), cmp.Compare(x.Listener, y.Listener))
	})
	st.AllProblems.Replace("streams", "", build.problems)
	return build.routeSlots
}

func (s *streamBuild) addStreamsOfObject(entry *core.Entry) {
	allowedClients := entry.AllowedClients.Prefixes()
	for i := range entry.Served.Streams {
		if s.entryOverQuota == entry {
			return
		}
		requested := &entry.Served.Streams[i]
		if requested.On == claim.OnGateway {
			s.addRouteStreams(entry, requested)
		} else {
			s.addStreamsOfPort(entry, requested, allowedClients)
		}
	}
}

// Streams returns the streams to serve, and the streams that are waiting for endpoints. If the open streams have not changed, it
// returns the same slice as before.
func (st *Stage) Streams() (open, waiting []*model.Stream) {
	out := &st.built
	open = out.all
	if len(out.needsEndpoints) > 0 {
		open = make([]*model.Stream, 0, len(out.all))
		for _, stream := range out.all {
			lacksEndpoints := func() bool { return stream.Upstream == "" || !st.upstreams.HasPeers(stream.Upstream) }
			if out.needsEndpoints[keyOfStream(stream)] && lacksEndpoints() {
				waiting = append(waiting, stream)
			} else {
				open = append(open, stream)
			}
		}
	}
	if !slices.Equal(open, out.open) {
		out.open = append([]*model.Stream(nil), open...)
	}
	return out.open, waiting
}

// sources are the allowed client IP ranges.
func (s *streamBuild) addStreamsOfPort(entry *core.Entry, requested *claim.Stream, sources []netip.Prefix) {
	addresses := s.addressesOf(entry, requested)
	if len(addresses) == 0 {
		return
	}
	service, port := s.backendOf(entry, requested)
	template := model.Stream{
		Kind: entry.Served.Kind, Namespace: entry.Served.Meta.Namespace, Name: entry.Served.Meta.Name,
		Transport: requested.Transport, ServerName: requested.ServerName, Sources: sources,
	}
	s.setOptions(&template, requested, service)
	for _, address := range addresses {
		stream := template
		stream.Address = address
		// Suppose that the proxy listens on 0.0.0.0 and ::, and udp-services names a Service that has only IPv4. The kernel cannot forward
		// IPv6 packets to it, so skip "::". That is only worth a report if the Service fits none of the addresses.
		lacksFamily := service != nil && !hasFamily(service, address.Addr())
		cannotReachService := stream.KernelCanForward() && lacksFamily
		if requested.On == claim.OnListeners && cannotReachService {
			if !slices.ContainsFunc(addresses, func(a netip.AddrPort) bool { return hasFamily(service, a.Addr()) }) {
				s.report(entry, requested, problem.InvalidBackend,
					"Service %s has no address family in common with the listeners; add one to its spec.ipFamilies", service.Key)
			}
			continue
		}
		if !s.portIsFree(entry, requested, &stream) {
			continue
		}
		withinQuota := s.chargeQuota(entry, &stream)
		if !withinQuota || s.isOnHosts(entry) && !s.winPortOnHosts(entry, requested, &stream) {
			continue
		}
		// If the backend is unusable or the object must fail closed, the stream gets no upstream. It then keeps its port, but refuses
		// connections.
		hasBackend := port != 0
		mustFailClosed := entry.ClosedReason != ""
		if hasBackend && !mustFailClosed {
			ref := upstream.StreamRef(service.Key, port, &stream)
			// Only the administrator may expose the Kubernetes API server, through a Service that was created with `headgate apply`. The stream
			// of such a Service gets an upstream with a separate ID, so that no tenant's route can share it.
			if s.mayForwardToAPIServer(requested, service) {
				ref = ref.ForAppliedService()
			}
			stream.Upstream = ref.ID()
			s.usedUpstreams[ref] = struct{}{}
		}
		s.add(&stream)
		// RequiresEndpoints asks to keep the port closed while the backend has no endpoints. A stream that the kernel forwards does not need
		// that, because the kernel refuses its connections anyway while there is no endpoint.
		if requested.RequiresEndpoints && !stream.KernelCanForward() {
			s.needsEndpoints[keyOfStream(&stream)] = true
		}
	}
}

// mayForwardToAPIServer reports whether a stream may have the cluster's API server as its backend. Tenants must not expose that server.
// So this is only true for a LoadBalancer Service that the administrator has created on the edge host, with `headgate apply`.
func (s *streamBuild) mayForwardToAPIServer(requested *claim.Stream, service *snapshot.Service) bool {
	hasCluster := !s.Options.Addresses.ByHash // Addresses are assigned by hash only if headgate runs without a cluster.
	return requested.On == claim.OnAllocated && service.Applied() && hasCluster
}

// An unchanged stream keeps its pointer from the previous build.
func (s *streamBuild) add(stream *model.Stream) {
	key := keyOfStream(stream)
	s.byKey[key] = collection.ReuseIfEqual(s.built.byKey[key], stream)
}

// A Service that lists no families counts as IPv4.
func hasFamily(service *snapshot.Service, a netip.Addr) bool {
	if len(service.Families) == 0 {
		return a.Is4()
	}
	return slices.Contains(service.Families, snapshot.FamilyOf(a))
}

// The options apply only to TCP.
func (s *streamBuild) setOptions(stream *model.Stream, requested *claim.Stream, service *snapshot.Service) {
	if requested.Transport != model.TCP {
		return
	}
	var serviceOptions claim.StreamOptions
	if service != nil && s.upstreams.ServiceAnnotations[service.Key] != nil {
		serviceOptions = s.upstreams.ServiceAnnotations[service.Key].Stream
	}
	// Only the object that owns a port may declare that its clients send the PROXY protocol. So a Service's annotation counts on the
	// Service's own load balancer address, but not on a port of a Gateway or of tcp-services that merely forwards to the Service.
	declaredByService := serviceOptions.AcceptProxy && requested.On == claim.OnAllocated
	stream.AcceptProxy = requested.Options.AcceptProxy || declaredByService
	stream.SendProxy = cmp.Or(serviceOptions.SendProxy, requested.Options.SendProxy)
	stream.Retry = requested.Options.Retry || serviceOptions.Retry
	stream.AccessLog = requested.Options.AccessLog || serviceOptions.AccessLog
}

// The port is 0 if connections must be refused, and the Service may then be nil.
func (s *streamBuild) backendOf(entry *core.Entry, requested *claim.Stream) (*snapshot.Service, uint16) {
	const meanwhile = "; until then connections are refused"
	if requested.Backend.Invalid != "" {
		return nil, 0 // the problem was reported when the object was translated
	}
	key := snapshot.Key{Namespace: cmp.Or(requested.Namespace, entry.Served.Meta.Namespace), Name: requested.Backend.Service}
	s.services[key] = struct{}{}
	service := s.Inputs.Services[key]
	if service == nil {
		p := entry.Served.Problem(requested.Field, problem.BackendNotFound, fmt.Sprintf("Service %s does not exist; create it"+meanwhile, key))
		s.problems = append(s.problems, p.WaitsFor("Service", key))
		return nil, 0
	}
	// Refuse connections if the pods expect a PROXY header that the gateway would not send, because they would then trust a header that the
	// client has forged. This happens if one edit both turns on the PROXY protocol and adds an invalid annotation: the last good annotations,
	// without the PROXY protocol, stay in effect.
	_, wantsProxyProtocol := service.Annotations[annotations.ProxyProtocol]
	headerWouldBeMissing := wantsProxyProtocol && s.upstreams.LacksProxyProtocol(service)
	if headerWouldBeMissing && requested.Transport == model.TCP {
		s.report(entry, requested, problem.InvalidBackend,
			"Service %s asks for the PROXY protocol, and has an invalid annotation; fix it"+meanwhile, key)
		return service, 0
	}
	port, portError := upstream.FindServicePort(service, requested.Backend, protocolOf(requested.Transport))
	if portError != "" {
		s.report(entry, requested, problem.PortNotFound, "%s"+meanwhile, portError)
	}
	return service, port
}

func (s *streamBuild) report(entry *core.Entry, requested *claim.Stream, reason problem.Reason, format string, args ...any) {
	s.problems = append(s.problems, entry.Served.Problem(requested.Field, reason, fmt.Sprintf(format, args...)))
}

func protocolOf(t model.Transport) string { return strings.ToUpper(string(t)) }
