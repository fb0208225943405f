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

// parsePortURL parses the argument of a command such as `headgate explain tcp://192.0.2.20:53`. hostPort is the text after "://".
func (q Question) parsePort(transport model.Transport, rest string) (parsed, error) {
	p := parsed{transport: transport}
	if err := p.authority(strings.TrimSuffix(rest, "/")); err != nil || p.port == 0 {
		return p, wrong("%q: write an address and a port, such as %s://192.0.2.20:53", q.URL, transport)
	}
	return p, p.between(q.Client, q.Address)
}

// explainConnection explains what happens to a new connection to a TCP or UDP port. The port belongs either to a stream, which is the
// model's name for a forwarded TCP or UDP service, or to an HTTP listener of the proxy.
func (e *explainer) connection(ctx context.Context) {
	e.Outcome = Failure
	if e.Result == nil {
		e.Reason = NotLoaded
		e.Why = "TCP and UDP services are served as they were, and cannot be explained yet"
		return
	}
	s, listener := e.findPort()
	if s == nil && e.asked.transport == model.TCP {
		port := cmp.Or(e.gatewayPort(model.HTTPS), e.gatewayPort(model.HTTP))
		if e.routedByServerName(ctx, port) {
			return
		}
		if port != nil {
			listener = cmp.Or(listener, &model.Listener{Scheme: port.Scheme, Address: port.Address})
		}
	}
	switch {
	case s != nil:
		e.followStream(ctx, s)
	case listener != nil:
		e.Outcome = Answer
		e.Listener = listenerName(*listener)
		e.hint("the port is a listener of the proxy: explain a URL that begins with %s://", listener.Scheme)
	default:
		e.Reason = NoListener
		e.Why = "no service has this address and port; headgate services lists them"
		e.portProblems(func(p problem.Problem) bool {
			// "data[53]" is the entry for port 53 in a ConfigMap of TCP or UDP services.
			return p.Field == fmt.Sprintf("data[%d]", e.asked.port) ||
				slices.Contains([]problem.Reason{problem.AllocationFailed, problem.ForeignStatus, problem.PortConflict, problem.TooManyPorts}, p.Reason)
		})
		e.gatewayProblems()
	}
}

// findPortOwner returns the stream or the HTTP listener that receives the connection, if any. It prefers a stream with exactly the
// requested address or TLS server name, then a listener, and then any other stream on that port.
func (e *explainer) findPort() (*model.Stream, *model.Listener) {
	address := e.asked.to
	// A socket on a wildcard address such as 0.0.0.0 does not cover the addresses that were allocated from a load balancer pool.
	pooled := slices.ContainsFunc(e.Result.Model.ServiceAddresses, func(a model.ServiceAddress) bool { return a.Address == address })
	covers := func(a netip.AddrPort) bool {
		return a.Port() == e.asked.port && (!address.IsValid() || a.Addr() == address || a.Addr().IsUnspecified() && a.Addr().Is4() == address.Is4() && !pooled)
	}
	var candidates []*model.Stream
	for _, s := range slices.Concat(e.Result.Model.Streams, e.Result.ClosedStreams) {
		switch {
		case s.Transport != e.asked.transport || !covers(s.Address) || len(s.ServerNames) > 0:
		case s.ServerName == "" && s.Address.Addr() == address, strings.EqualFold(string(s.ServerName), e.asked.name):
			return s, nil
		case s.ServerName == "":
			candidates = append(candidates, s)
		}
	}
	// The URL has a hostname, but the services on this port are bound to specific addresses, so the result can only be a guess.
	if !address.IsValid() && slices.ContainsFunc(candidates, func(s *model.Stream) bool { return !s.Address.Addr().IsUnspecified() }) {
		e.Unresolved = e.asked.name
		var urls []string
		for _, s := range candidates[:min(len(candidates), mostListed)] {
			urls = append(urls, services.URL(s))
		}
		e.hint("this is a guess; --address chooses among the services with this port: %s", strings.Join(urls, ", "))
	}
	for i, l := range e.Listeners {
		if covers(l.Address) && (e.asked.transport == model.TCP || l.HTTP3) {
			return nil, &e.Listeners[i]
		}
	}
	return cmp.Or(candidates...), nil
}

// maxListed limits the length of lists in an explanation.
const mostListed = 10

// explainStream describes how a stream is forwarded, lists its endpoints and problems, and decides whether the connection succeeds.
func (e *explainer) followStream(ctx context.Context, s *model.Stream) {
	var observe services.Observer
	if e.Observe != nil {
		observe = e.Observe(ctx, e.Result.Model)
	}
	service := services.Describe(e.Result, s, observe)
	upstream := e.Result.Model.UpstreamNamed(model.UpstreamID(service.Upstream))
	e.Stream = &service
	e.Listener = fmt.Sprintf("%s, method: %s", services.URL(s), service.Way)
	e.Filters = services.Features(s)
	e.Source = &Source{Kind: s.Kind, Namespace: s.Namespace, Name: s.Name}
	if s.Listener != "" {
		e.nameSource(*e.Source)
		e.nameListener(s.Listener)
		e.Filters = append(e.Filters, services.Targets(s)...)
	}
	if service.Way == services.Direct {
		e.Filters = append(e.Filters, "direct return: pods see the address of the client, and nodes answer it themselves")
	} else if service.NotDirect != "" {
		e.hint("it is served without direct return, because %s", service.NotDirect)
	}
	for _, n := range service.Nodes[:min(len(service.Nodes), mostListed)] {
		e.Filters = append(e.Filters, fmt.Sprintf("hands packets to the node %s with weight %d", n.Address, n.Pods))
	}
	if upstream.ClientIP > 0 {
		e.Filters = append(e.Filters, fmt.Sprintf("binds each client to an endpoint for %s", upstream.ClientIP))
	}
	if service.Upstream != "" {
		e.Upstream = streamUpstream(service.Upstream, upstream)
		for _, p := range upstream.Peers {
			if p.Down && len(e.Hints) < mostListed {
				e.hint("%s fails its health check", p.Address)
			}
		}
	}
	e.Why = service.Reason
	switch {
	case !model.NewClients(s.Sources, nil).Holds(e.asked.client):
		e.Reason = ClientRefused
		e.Why = fmt.Sprintf("the client %s is in none of the source ranges", e.asked.client)
		if e.asked.nobody {
			e.hint("name the address of a client with --client")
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
			e.hint("%s", service.Reason)
		}
	}
	// Add the problems of the object that defines the stream, and of its backend Services.
	e.portProblems(func(p problem.Problem) bool {
		o := p.Object
		return o.Kind == s.Kind && o.Namespace == s.Namespace && o.Name == s.Name ||
			o.Kind == "Service" && slices.ContainsFunc(s.AllBackends(), func(b model.StreamBackend) bool {
				return strings.HasPrefix(string(b.Upstream), o.Namespace+"/"+o.Name+"/")
			})
	})
}

func (e *explainer) portProblems(concerns func(problem.Problem) bool) {
	for _, p := range e.Result.Problems {
		if len(e.Problems) < mostListed && concerns(p) {
			e.Problems = append(e.Problems, assemble.Problem(p))
		}
	}
}
