package explain

import (
	"cmp"
	"context"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"headgate/gateway/model"
	"headgate/gateway/problem"
	"headgate/ops/services"
	"headgate/sync/assemble"
)

// NotForwarded is the Reason for a TCP or UDP service whose forwarding this host has failed to set up.
const NotForwarded Reason = "NotForwarded"

func (q Query) parsePortURL(transport model.Transport, hostPort string) (parsedQuery, error) {
	p := parsedQuery{transport: transport}
	if err := p.parseAuthority(strings.TrimSuffix(hostPort, "/")); err != nil || p.port == 0 {
		return p, invalidQuery("%q: write an address and a port, such as %s://192.0.2.20:53", q.URL, transport)
	}
	return p, p.parseAddresses(q.Client, q.Address)
}

func (e *explainer) explainConnection(ctx context.Context) {
	e.Outcome = Failure
	if e.Result == nil {
		e.Reason = NotLoaded
		e.Why = "TCP and UDP services keep their previous state, and cannot be explained yet"
		return
	}
	stream, listener := e.findPortOwner()
	// findPortOwner knows nothing of the Gateways' listeners for TLS and HTTP. If no stream has the port, look at those.
	if stream == nil && e.input.transport == model.TCP {
		port := cmp.Or(e.guessGatewayPort(model.HTTPS), e.guessGatewayPort(model.HTTP))
		if e.explainTLSRoute(ctx, port) {
			return
		}
		// The connection does not go to a TLSRoute. So if the port belongs to a Gateway, it is one of the proxy's HTTP or HTTPS listeners.
		if port != nil {
			listener = cmp.Or(listener, &model.Listener{Scheme: port.Scheme, Address: port.Address})
		}
	}
	switch {
	case stream != nil:
		e.explainStream(ctx, stream)
	case listener != nil:
		e.Outcome = DirectResponse
		e.Listener = listenerName(*listener)
		e.addHint("the port is a listener of the proxy: explain a URL that begins with %s://", listener.Scheme)
	default:
		e.Reason = NoListener
		e.Why = "no service has this address and port; headgate services lists them"
		// Show the problems that may have kept a service from getting the port.
		e.addMatchingProblems(func(p problem.Problem) bool {
			// "data[53]" is the entry for port 53 in a ConfigMap of TCP or UDP services.
			isAboutThisPort := p.Field == fmt.Sprintf("data[%d]", e.input.port)
			blockingReasons := []problem.Reason{problem.AllocationFailed, problem.ForeignStatus, problem.PortConflict, problem.TooManyPorts}
			return isAboutThisPort || slices.Contains(blockingReasons, p.Reason)
		})
		e.addGatewayProblems()
	}
}

// socketReceivesQuery reports whether a socket could receive the connection. If the query has no IP address, only the port counts.
func (e *explainer) socketReceivesQuery(socket netip.AddrPort) bool {
	if socket.Port() != e.input.port {
		return false
	}
	destination := e.input.destination
	if !destination.IsValid() || socket.Addr() == destination {
		return true
	}
	if !socket.Addr().IsUnspecified() || socket.Addr().Is4() != destination.Is4() {
		return false
	}
	// A socket on a wildcard address such as 0.0.0.0 does not cover the addresses that were allocated from a load balancer pool.
	fromPool := slices.ContainsFunc(e.Result.Model.ServiceAddresses, func(a model.ServiceAddress) bool { return a.Address == destination })
	return !fromPool
}

func (e *explainer) findPortOwner() (*model.Stream, *model.Listener) {
	address := e.input.destination
	var candidates []*model.Stream
	// StreamsWithoutEndpoints are left out of the model until they have endpoints. Include them, so that the user learns why they
	// are not served.
	for _, s := range slices.Concat(e.Result.Model.Streams, e.Result.StreamsWithoutEndpoints) {
		// A stream can have TLS server names in two fields. A TLSRoute sets the list ServerNames, and is handled by explainConnection.
		// An Ingress with ssl-passthrough sets only the single ServerName.
		isTLSRoute := len(s.ServerNames) > 0
		if s.Transport != e.input.transport || !e.socketReceivesQuery(s.Address) || isTLSRoute {
			continue
		}
		isIngressPassthrough := s.ServerName != ""
		hasExactAddress := !isIngressPassthrough && s.Address.Addr() == address
		if hasExactAddress || strings.EqualFold(string(s.ServerName), e.input.urlHost) {
			return s, nil
		}
		if !isIngressPassthrough {
			candidates = append(candidates, s)
		}
	}
	e.hintAtGuessedService(candidates)
	for i, l := range e.Listeners {
		servesTransport := e.input.transport == model.TCP || l.HTTP3 // HTTP/3 uses UDP.
		if servesTransport && e.socketReceivesQuery(l.Address) {
			return nil, &e.Listeners[i]
		}
	}
	return cmp.Or(candidates...), nil
}

// hintAtGuessedService warns if the URL has a hostname, as in tcp://db.test:5432, while the services on that port are bound to
// specific IP addresses. The explanation can then only guess which service is meant.
func (e *explainer) hintAtGuessedService(candidates []*model.Stream) {
	hasSpecificAddress := func(s *model.Stream) bool { return !s.Address.Addr().IsUnspecified() }
	if e.input.destination.IsValid() || !slices.ContainsFunc(candidates, hasSpecificAddress) {
		return
	}
	e.Unresolved = e.input.urlHost
	var urls []string
	for _, s := range candidates[:min(len(candidates), maxListed)] {
		urls = append(urls, services.URL(s))
	}
	e.addHint("this is a guess; --address chooses among the services with this port: %s", strings.Join(urls, ", "))
}

const maxListed = 10

func (e *explainer) explainStream(ctx context.Context, stream *model.Stream) {
	var observer services.Observer
	if e.Observe != nil {
		observer = e.Observe(ctx, e.Result.Model)
	}
	service := services.Describe(e.Result, stream, observer)
	e.Stream = &service
	e.describeStream(stream, &service)
	e.decideStreamOutcome(stream, &service)
	e.addMatchingProblems(func(p problem.Problem) bool { return concernsStream(p.Object, stream) })
}

func (e *explainer) describeStream(stream *model.Stream, service *services.Service) {
	upstream := e.Result.Model.UpstreamNamed(model.UpstreamID(service.Upstream))
	e.Listener = fmt.Sprintf("%s, method: %s", services.URL(stream), service.Way)
	e.Filters = services.Features(stream)
	e.Source = &Source{Kind: stream.Kind, Namespace: stream.Namespace, Name: stream.Name}
	if stream.Listener != "" {
		e.addSource(*e.Source)
		e.addGatewayListener(stream.Listener)
		e.Filters = append(e.Filters, services.Targets(stream)...)
	}
	if service.Way == services.Direct {
		e.Filters = append(e.Filters, "direct server return: pods see the address of the client, and the nodes reply directly to the client")
	} else if service.NoDirectReturnReason != "" {
		e.addHint("it is served without direct server return, because %s", service.NoDirectReturnReason)
	}
	for _, n := range service.Nodes[:min(len(service.Nodes), maxListed)] {
		e.Filters = append(e.Filters, fmt.Sprintf("hands packets to the node %s with weight %d", n.Address, n.Pods))
	}
	if upstream.ClientIP > 0 {
		e.Filters = append(e.Filters, fmt.Sprintf("binds each client to an endpoint for %s", upstream.ClientIP))
	}
	if service.Upstream != "" {
		e.Upstream = streamUpstream(service.Upstream, upstream)
		for _, p := range upstream.Peers {
			if p.Down && len(e.Hints) < maxListed {
				e.addHint("%s fails its health check", p.Address)
			}
		}
	}
}

// e.Outcome is Failure on entry.
func (e *explainer) decideStreamOutcome(stream *model.Stream, service *services.Service) {
	e.Why = service.Reason
	allowedClients := model.NewIPAllowList(stream.Sources, nil) // a deny list is already subtracted
	switch {
	case !allowedClients.Contains(e.input.client):
		e.Reason = ClientRefused
		e.Why = fmt.Sprintf("the source ranges do not admit the client %s", e.input.client)
		if e.input.clientOmitted {
			e.addHint("name the address of a client with --client")
		}
	case service.Upstream == "":
		e.Reason = RouteUnavailable
	case service.State == services.Refusing:
		e.Reason = NoEndpoints
	case service.State == services.Failed:
		e.Reason = NotForwarded
	default:
		e.Outcome = Backend
		e.Why = ""
		if service.Reason != "" {
			e.addHint("%s", service.Reason)
		}
	}
}

func concernsStream(o problem.Object, stream *model.Stream) bool {
	if o.Kind == stream.Kind && o.Namespace == stream.Namespace && o.Name == stream.Name {
		return true
	}
	usesService := func(b model.StreamBackend) bool { return b.Upstream.Service() == o.Namespace+"/"+o.Name }
	return o.Kind == "Service" && slices.ContainsFunc(stream.AllBackends(), usesService)
}

func (e *explainer) addMatchingProblems(isRelevant func(problem.Problem) bool) {
	for _, p := range e.Result.Problems {
		if len(e.Problems) < maxListed && isRelevant(p) {
			e.Problems = append(e.Problems, assemble.Problem(p))
		}
	}
}
