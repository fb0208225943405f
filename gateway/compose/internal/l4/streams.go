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

// streamOutputs holds the streams (forwarded TCP and UDP ports) of the last build, and their dependencies. Streams compete for
// addresses and ports, so all are rebuilt when one changes. Changed endpoints affect only the upstreams.
type streamOutputs struct {
	streamParts
	all, open []*model.Stream // sorted; open omits the streams that are waiting for endpoints
}

type streamParts struct {
	byKey         map[streamKey]*model.Stream
	onlyWithPeers map[streamKey]bool        // streams that listen only while they have endpoints
	refs          map[upstream.Ref]struct{} // the upstreams in use
	services      map[snapshot.Key]struct{} // the Services that were looked up, even if they do not exist
	direct        []*directRequest          // requests for direct server return
}

// streamKey identifies a stream. Two streams with the same key conflict.
type streamKey struct {
	address    netip.AddrPort
	transport  model.Transport
	serverName model.HostName
	listener   model.ListenerID
}

func keyOfStream(s *model.Stream) streamKey {
	return streamKey{s.Address, s.Transport, s.ServerName, s.Listener}
}

// streamBuild holds the temporary state while all streams are rebuilt.
type streamBuild struct {
	*Stage
	streamParts
	leases    map[claim.Key][]model.ServiceAddress // the addresses assigned to each object
	used      map[string]streamShare               // quota usage, by namespace
	places    map[RoutePlace]*core.Entry
	overShare *core.Entry // the object that has just exceeded its quota; its other ports are skipped
	problems  []problem.Problem
}

// Build composes the streams, if anything has changed that they depend on. It returns which route has each
// listener or server name, or nil if nothing has changed.
func (st *Stage) Build() map[RoutePlace]*core.Entry {
	in := &st.Inputs
	out := &st.built
	if !in.DirtyStreams && !collection.Intersect(in.DirtyServices, out.services) {
		return nil
	}
	entries := slices.SortedFunc(maps.Keys(in.WithStreams), core.CompareAge)
	s := &streamBuild{Stage: st, leases: map[claim.Key][]model.ServiceAddress{}, used: map[string]streamShare{}, streamParts: streamParts{
		byKey: map[streamKey]*model.Stream{}, onlyWithPeers: map[streamKey]bool{}, refs: map[upstream.Ref]struct{}{},
		services: map[snapshot.Key]struct{}{},
	}}
	s.places = map[RoutePlace]*core.Entry{}
	for _, l := range st.placement.Leases {
		s.leases[l.Owner] = l.Served
	}
	for _, e := range entries {
		if e.Served == nil {
			continue
		}
		sources := e.Clients.Prefixes()
		for i := 0; i < len(e.Served.Streams) && s.overShare != e; i++ {
			if c := &e.Served.Streams[i]; c.On == claim.OnGateway {
				s.composeRoute(e, c)
			} else {
				s.compose(e, c, sources)
			}
		}
		s.requestDirect(e)
	}
	s.findSharers()
	s.composePassthrough()
	for ref := range s.refs {
		st.upstreams.Use(ref, nil)
	}
	for ref := range out.refs {
		st.upstreams.Release(ref)
	}
	out.streamParts = s.streamParts
	in.DirtyStreams = false
	out.all = slices.SortedFunc(maps.Values(s.byKey), func(x, y *model.Stream) int {
		return cmp.Or(x.Address.Compare(y.Address), cmp.Compare(x.Transport, y.Transport),
			cmp.Compare(x.ServerName, y.ServerName), cmp.Compare(x.Listener, y.Listener))
	})
	st.AllProblems.Set("streams", "", s.problems)
	return s.places
}

// Streams returns the streams to serve, and the streams that are waiting for endpoints. If the open streams have not changed, it
// returns the same slice as before.
func (st *Stage) Streams() (open, closed []*model.Stream) {
	out := &st.built
	open = out.all
	if len(out.onlyWithPeers) > 0 {
		open = slices.DeleteFunc(slices.Clone(open), func(s *model.Stream) bool {
			waits := out.onlyWithPeers[keyOfStream(s)] && (s.Upstream == "" || !st.upstreams.HasPeers(s.Upstream))
			if waits {
				closed = append(closed, s)
			}
			return waits
		})
	}
	if !slices.Equal(open, out.open) {
		out.open = append([]*model.Stream(nil), open...)
	}
	return out.open, closed
}

// addStreams adds a stream for each address on which the requested port listens. sources are the allowed client IP ranges.
func (s *streamBuild) compose(e *core.Entry, c *claim.Stream, sources []netip.Prefix) {
	addresses := s.addressesOf(e, c)
	if len(addresses) == 0 {
		return
	}
	service, port := s.backendOf(e, c)
	template := model.Stream{
		Kind: e.Served.Kind, Namespace: e.Served.Meta.Namespace, Name: e.Served.Meta.Name,
		Transport: c.Transport, ServerName: c.ServerName, Sources: sources,
	}
	s.setOptions(&template, c, service)
	for _, address := range addresses {
		stream := template
		stream.Address = address
		if c.On == claim.OnListeners && stream.InKernel() && service != nil && !hasFamily(service, address.Addr()) {
			if !slices.ContainsFunc(addresses, func(a netip.AddrPort) bool { return hasFamily(service, a.Addr()) }) {
				s.report(e, c, problem.InvalidBackend,
					"Service %s has no address family in common with the listeners; add one to its spec.ipFamilies", service.Key)
			}
			continue
		}
		if !s.portIsFree(e, c, &stream) || !s.withinShare(e, &stream) {
			continue
		}
		if port != 0 && e.Closed == "" {
			ref := upstream.StreamRef(service.Key, port, &stream)
			// ByHash is off if there is a cluster. ByStatus cannot be used for this test, because previews turn it off.
			readsCluster := !s.Options.Addresses.ByHash
			if c.On == claim.OnAllocated && service.Applied() && readsCluster {
				ref = ref.ForAppliedService()
			}
			stream.Upstream = ref.ID()
			s.refs[ref] = struct{}{}
		}
		s.add(&stream)
		if c.OnlyWithPeers && !stream.InKernel() { // the kernel refuses connections by itself
			s.onlyWithPeers[keyOfStream(&stream)] = true
		}
	}
}

func (s *streamBuild) add(stream *model.Stream) {
	key := keyOfStream(stream)
	s.byKey[key] = collection.ReuseIfEqual(s.built.byKey[key], stream)
}

// hasFamily reports whether a Service supports the IP family of an address. A Service that lists no families counts as IPv4.
func hasFamily(service *snapshot.Service, a netip.Addr) bool {
	return slices.Contains(service.Families, snapshot.FamilyOf(a)) || len(service.Families) == 0 && a.Is4()
}

// setOptions merges the options of the requested stream with those from the Service's annotations.
func (s *streamBuild) setOptions(stream *model.Stream, c *claim.Stream, service *snapshot.Service) {
	if c.Transport != model.TCP {
		return
	}
	var more claim.StreamOptions
	if service != nil && s.upstreams.ServiceAnnotations[service.Key] != nil {
		more = s.upstreams.ServiceAnnotations[service.Key].Stream
	}
	// Only the object that owns the port may declare that its clients send the PROXY protocol.
	stream.AcceptProxy = c.Options.AcceptProxy || more.AcceptProxy && c.On == claim.OnAllocated
	stream.SendProxy = cmp.Or(more.SendProxy, c.Options.SendProxy)
	stream.Retry = c.Options.Retry || more.Retry
	stream.AccessLog = c.Options.AccessLog || more.AccessLog
}

// backendOf returns the Service and the port of a stream. The port is 0 if connections must be refused, and the Service may then be nil.
func (s *streamBuild) backendOf(e *core.Entry, c *claim.Stream) (*snapshot.Service, uint16) {
	const meanwhile = "; until then connections are refused"
	if c.Backend.Invalid != "" {
		return nil, 0 // the source has reported it
	}
	key := snapshot.Key{Namespace: cmp.Or(c.Namespace, e.Served.Meta.Namespace), Name: c.Backend.Service}
	s.services[key] = struct{}{}
	service := s.Inputs.Services[key]
	if service == nil {
		p := e.Served.Problem(c.Field, problem.BackendNotFound, fmt.Sprintf("Service %s does not exist; create it"+meanwhile, key))
		s.problems = append(s.problems, p.WaitsFor("Service", key))
		return nil, 0
	}
	// If pods expect a PROXY header and the gateway sends none, they would trust a forged header from the client.
	if _, expected := service.Annotations[annotations.ProxyProtocol]; expected &&
		s.upstreams.LacksProxyProtocol(service) && c.Transport == model.TCP {
		s.report(e, c, problem.InvalidBackend, "Service %s asks for the PROXY protocol, and has an invalid annotation; fix it"+meanwhile, key)
		return service, 0
	}
	port, wrong := upstream.FindPortOf(service, c.Backend, protocolOf(c.Transport))
	if wrong != "" {
		s.report(e, c, problem.PortNotFound, "%s"+meanwhile, wrong)
	}
	return service, port
}

func (s *streamBuild) report(e *core.Entry, c *claim.Stream, reason problem.Reason, format string, args ...any) {
	s.problems = append(s.problems, e.Served.Problem(c.Field, reason, fmt.Sprintf(format, args...)))
}

// protocolOf returns the name of a transport as it appears in a Service, such as "TCP".
func protocolOf(t model.Transport) string { return strings.ToUpper(string(t)) }
