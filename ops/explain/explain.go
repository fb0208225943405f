// Package explain describes how a request is routed. It sends the proxy a probe, which is a dry run of the request that contacts no
// backend. It then combines the router's decision with the daemon's data about the Kubernetes objects involved. `headgate explain`
// prints the result.
package explain

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"sync"
	"time"

	"headgate/api/admin"
	"headgate/gateway/compose"
	"headgate/gateway/model"
	"headgate/gateway/problem"
	"headgate/gateway/routecheck"
	"headgate/gateway/snapshot"
	"headgate/ops/services"
	"headgate/sync/assemble"
	"headgate/sync/nginx/luapush"
)

// Proxy queries the running nginx.
type Proxy interface {
	Explain(context.Context, luapush.Probe) (luapush.ProbeResult, error)
	Peers(ctx context.Context, upstream string) (json.RawMessage, error)
}

// DaemonState is the daemon's configuration and its view of the Kubernetes objects. With the zero value, an explanation relies on the
// proxy alone.
type DaemonState struct {
	Listeners []model.Listener
	// GatewayListeners are the sockets that the proxy has opened for Gateways. They are only used while Result is nil.
	GatewayListeners []model.Listener
	Settings         model.Settings
	Result           *compose.Result // the routing model built from Snapshot; nil until the daemon has read the objects
	Snapshot         *snapshot.Snapshot
	Now              time.Time
	// History provides the recent failures of real requests. It may be nil.
	History History
	// Observe fetches the live state of a model's TCP and UDP services. It may be nil, and it may return nil.
	Observe      func(context.Context, *model.Model) services.Observer
	ControlPlane services.ControlPlane
}

// Explain sends the proxy a probe for the request q and describes the result. If q is not a valid request, the error wraps ErrInvalidQuery
// or luapush.ErrInvalidProbe. If the proxy does not respond, the error wraps luapush.ErrUnreachable.
func Explain(ctx context.Context, q Query, proxy Proxy, state DaemonState) (Explanation, error) {
	request, err := q.parse()
	if err != nil {
		return Explanation{}, err
	}
	e := &explainer{DaemonState: state, input: request}
	e.Request = Request{Method: request.method, URL: q.URL, Client: request.client.String(), Header: q.Header}
	e.Problems = []admin.Problem{}
	e.Hints = []string{}
	if e.explainControlPlane(ctx) {
		return e.Explanation, nil
	}
	if state.Result == nil {
		e.addHint("the daemon has not read its source yet: the proxy serves the last good state")
	}
	if request.transport != "" {
		e.explainConnection(ctx)
		return e.Explanation, nil
	}
	listener, port, ok := e.findListener()
	if !ok {
		e.explainNoListener()
		e.addGatewayProblems()
		return e.Explanation, nil
	}
	e.Listener = listenerName(listener)
	// TLSRoutes and TLS passthrough bypass the HTTP router, so they need no probe.
	if e.explainTLSRoute(ctx, port) {
		return e.Explanation, nil
	}
	// Passthrough is a feature of Ingresses, so it only applies if an Ingress can serve the request on this port.
	if e.openToIngresses(port) && e.explainPassthrough(listener) {
		return e.Explanation, nil
	}
	probeResult, err := proxy.Explain(ctx, e.input.buildProbe(listener))
	if err != nil {
		return Explanation{}, err
	}
	e.probeResult = probeResult
	if err := e.addUpstream(ctx, proxy); err != nil {
		return Explanation{}, err
	}
	e.addCertificate()
	e.addRoute()
	e.addOutcome()
	e.addFailures()
	e.explainClusterChoice()
	e.addProblems()
	e.hintAtUnavailableProvider()
	e.hintAtDroppedHeaders()
	e.hintAtIgnoredClientIP(listener)
	e.addGatewayProblems()
	return e.Explanation, nil
}

// explainer builds the Explanation of one request step by step. Each add method fills in a part of the embedded Explanation from two
// sources. The probe shows what the running proxy does. The daemon's model (Result.Model), from which the proxy is configured, supplies
// further details, such as the names of policies.
type explainer struct {
	Explanation
	DaemonState
	input       parsedQuery
	probeResult luapush.ProbeResult
}

func listenerName(l model.Listener) string {
	name := string(l.Scheme) + " " + l.Address.String()
	if l.HTTP2 {
		name += " http2"
	}
	if l.HTTP3 {
		name += " http3"
	}
	return name
}

func (e *explainer) explainNoListener() {
	var listenerNames []string
	for _, l := range e.Listeners {
		listenerNames = append(listenerNames, listenerName(l))
	}
	e.Outcome = Failure
	e.Reason = NoListener
	where := string(e.input.scheme)
	if e.input.port != 0 {
		where += fmt.Sprintf(" on port %d", e.input.port)
	}
	e.Why = fmt.Sprintf("nothing listens for %s; the listeners are %s", where, strings.Join(listenerNames, ", "))
	if e.targetsGatewayOnlyAddress() {
		e.Why = fmt.Sprintf("no Gateway on %s listens for %s", e.input.destination, where)
	}
	if e.Result != nil && e.Result.Model.Gateways != nil {
		e.addHint("`headgate gateways` lists the listeners of Gateways")
	}
}

func (e *explainer) addUpstream(ctx context.Context, proxy Proxy) error {
	routing := e.probeResult.Router
	if routing == nil || routing.Upstream == nil {
		return nil
	}
	upstream := &Upstream{ID: routing.Upstream.ID, Algorithm: routing.Upstream.Algorithm, Peers: []luapush.Peer{}}
	if routing.Route != nil && len(routing.Route.Backends) > 1 {
		upstream.Among = routing.Route.Backends
	}
	e.Upstream = upstream
	if routing.Upstream.EndpointCount == 0 {
		return nil
	}
	raw, err := proxy.Peers(ctx, upstream.ID)
	if err != nil {
		return err
	}
	var view luapush.UpstreamPeers
	if err := json.Unmarshal(raw, &view); err != nil {
		return fmt.Errorf("decode the endpoints: %w", err)
	}
	upstream.Clusters = view.Clusters
	upstream.Troubled = e.troubledEndpoints(view.Peers)
	peers, err := luapush.ParsePeers(raw)
	upstream.Peers = append(upstream.Peers, peers...)
	return err
}

func (e *explainer) addRoute() {
	routing := e.probeResult.Router
	if routing == nil {
		return
	}
	e.Revision = routing.Revision
	e.Request.Host = routing.Name
	e.Request.Path = routing.Path
	e.addGatewayListener(model.ListenerID(routing.Listener))
	if routing.Host != nil {
		e.Host = &Host{Name: string(model.ParseHostKey(*routing.Host).Name)}
		if h := e.modelHost(); h != nil {
			onHTTPSGateway := e.Gateway != nil && e.input.scheme == model.HTTPS
			e.Host.TLS = h.TLS || onHTTPSGateway
		}
	}
	if routing.Route != nil && routing.Route.Type == fallbackMatchType && e.probeResult.Status == http.StatusNotFound {
		// The fallback route has no backend. It matters only if one of its annotations responds, for example with a redirect, and the 404 shows
		// that none did. So remove the route from the probe's result. All later steps then report that no rule matches.
		routing.Route = nil
	}
	matched := routing.Route
	if matched == nil {
		return
	}
	e.Match = &Match{Type: matched.Type, Path: matched.Path, When: e.redactConditions(matched.When)}
	if matched.Type == string(model.PathPrefix) && matched.Path == "" {
		e.Match.Path = "/" // The proxy stores prefixes without a trailing slash.
	}
	e.addSource(Source{
		Kind: matched.Source[0], Namespace: matched.Source[1], Name: matched.Source[2], Service: matched.Source[3], Port: matched.Source[4],
	})
	e.addRule()
	e.addProfile(matched)
	e.Filters = routing.Notes
	e.Untested = routing.Untested
	if route := e.modelRoute(); route != nil {
		e.Policies = route.Policies
		e.Checks = routecheck.Checks(route)
	}
	if s := e.probeResult.Sent; s != nil {
		e.Sent = &Sent{Method: s.Method, URI: e.redactURL(s.URI), Host: s.Host, Rewritten: matched.Rewrites}
	}
}

func (e *explainer) addProfile(matched *luapush.RouteView) {
	e.Profile = &Profile{Name: matched.Profile, MaxBodyBytes: e.maxBodyBytes()}
	profile := e.Settings.DefaultProfile
	if route := e.modelRoute(); route != nil {
		profile = route.Profile
	}
	e.Profile.StreamsRequests = profile.StreamsRequestBody()
	e.Profile.BuffersResponses = profile.Buffering
	if matched.TimeoutsAndTries != "" {
		// The router encodes the values as "connect,send,read,tries". Values that cannot be parsed stay 0 and are not shown.
		_, _ = fmt.Sscanf(matched.TimeoutsAndTries, "%d,%d,%d,%d", &e.Profile.ConnectMs, &e.Profile.SendMs, &e.Profile.ReadMs, &e.Profile.Tries)
	}
}

func (e *explainer) maxBodyBytes() int64 {
	matched := e.probeResult.Router.Route
	switch r := e.modelRoute(); {
	case matched.MaxBody > 0:
		return matched.MaxBody
	case r != nil:
		return r.MaxBodyBytes
	}
	return e.Settings.DefaultProfile.BodyClass.Bytes()
}

func (e *explainer) modelHost() *model.Host {
	routing := e.probeResult.Router
	if e.Result == nil || routing == nil || routing.Host == nil {
		return nil
	}
	return findHost(e.Result.Model.Hosts, model.ParseHostKey(*routing.Host))
}

func findIngressHost(hosts []*model.Host, name string) *model.Host {
	return findHost(hosts, model.HostKey{Name: model.HostName(name)})
}

func findHost(hosts []*model.Host, key model.HostKey) *model.Host {
	if at, found := model.FindHost(hosts, key); found {
		return hosts[at]
	}
	return nil
}

// modelRoute returns the daemon's record of the route that the proxy chose. It returns nil if no route matched or the route has
// changed since.
func (e *explainer) modelRoute() *model.Route {
	h := e.modelHost()
	routing := e.probeResult.Router
	if h == nil || routing.Route == nil {
		return nil
	}
	for _, route := range h.Routes {
		if !isSamePathMatch(route.Match.Path, routing.Route) {
			continue
		}
		s := route.Source
		sameSource := [5]string{s.Kind, s.Namespace, s.Name, s.Service, s.Port} == routing.Route.Source
		if sameSource && route.Match.When.String() == routing.Route.When {
			return route
		}
	}
	return nil
}

func isSamePathMatch(p model.PathMatch, found *luapush.RouteView) bool {
	value := p.Value
	if p.Type == model.PathPrefix {
		value = strings.TrimRight(value, "/") // the proxy stores prefixes without a trailing slash
	}
	return string(p.Type) == found.Type && value == found.Path
}

func (e *explainer) addCertificate() {
	leaf := e.probeResult.Certificate
	closedWithoutResponse := e.probeResult.Router != nil && e.probeResult.Router.ClosesConnection
	if leaf == nil || closedWithoutResponse { // leaf is nil for plain HTTP.
		return
	}
	cert := &Certificate{
		Subject: leaf.Subject.String(), Names: leaf.DNSNames, NotAfter: leaf.NotAfter,
		Fits: leaf.VerifyHostname(e.input.urlHost) == nil, Expired: e.Now.After(leaf.NotAfter), NotYetValid: e.Now.Before(leaf.NotBefore),
	}
	for _, ip := range leaf.IPAddresses {
		cert.Names = append(cert.Names, ip.String())
	}
	if cert.Names == nil {
		cert.Names = []string{}
	}
	if leaf.Subject.CommonName == "headgate default certificate" {
		cert.ID = "default"
	}
	if e.Result != nil {
		cert.ID = cmp.Or(string(e.findCertificate(leaf.Raw)), cert.ID)
	}
	e.Certificate = cert
	if !cert.Fits {
		e.addHint("clients will reject the certificate: it is not valid for %s", e.input.urlHost)
	}
	if cert.Expired {
		e.addHint("clients will reject the certificate: it expired on %s", cert.NotAfter.UTC().Format(time.DateOnly))
	}
	if cert.NotYetValid {
		e.addHint("clients will reject the certificate: it is not valid before %s", leaf.NotBefore.UTC().Format(time.RFC3339))
	}
}

// Several Secrets may have the same leaf, such as copies of a wildcard certificate, so those that can serve the host come first.
func (e *explainer) findCertificate(leafDER []byte) model.CertificateID {
	var withLeaf []model.CertificateID
	for _, known := range e.Result.Model.Certificates {
		if len(known.Chain) > 0 && bytes.Equal(known.Chain[0], leafDER) {
			withLeaf = append(withLeaf, known.ID)
		}
	}
	for _, id := range slices.Concat(e.certificatesOfHost(), withLeaf) {
		if slices.Contains(withLeaf, id) {
			return id
		}
	}
	return ""
}

func (e *explainer) certificatesOfHost() (ids []model.CertificateID) {
	m := e.Result.Model
	if host := e.modelHost(); host != nil {
		ids = append(ids, host.Certificate)
		if host.Listener != "" && m.Gateways != nil {
			for _, listener := range m.Gateways.Listeners {
				if listener.ID != host.Listener {
					continue
				}
				for _, c := range listener.Certificates {
					ids = append(ids, c.ID)
				}
			}
		}
	}
	return append(ids, m.Settings.DefaultCertificateOf(model.ClassName(e.Class)))
}

func (e *explainer) addHint(format string, args ...any) {
	e.Hints = append(e.Hints, fmt.Sprintf(format, args...))
}

type objectName struct{ kind, namespace, name string }

func (e *explainer) involvedObjects() map[objectName]bool {
	involved := map[objectName]bool{}
	addByKey := func(kind, namespaceAndName string) {
		namespace, name, _ := strings.Cut(namespaceAndName, "/")
		involved[objectName{kind, namespace, name}] = true
	}
	if s := e.Source; s != nil {
		involved[objectName{s.Kind, s.Namespace, s.Name}] = true
		if s.Service != "" {
			involved[objectName{"Service", s.ServiceKey().Namespace, s.ServiceKey().Name}] = true
			for _, slice := range e.endpointSlicesOf(s) {
				involved[objectName{"EndpointSlice", slice.Namespace, slice.Name}] = true
			}
		}
	}
	for _, policy := range e.Policies {
		addByKey(snapshot.KindEdgePolicy, policy)
	}
	if presented := e.Certificate; presented != nil {
		addByKey("Secret", presented.ID)
		// A problem with the host's own Secret may explain why another certificate was presented.
		hostName := model.HostName(strings.ToLower(e.input.urlHost))
		if h := findHost(e.Result.Model.Hosts, hostName.InClass(model.ClassName(e.Class))); h != nil {
			addByKey("Secret", string(h.Certificate))
		}
	}
	return involved
}

// addProblems also adds the problems that may explain why another route did not get the request.
func (e *explainer) addProblems() {
	if e.Result == nil {
		return
	}
	involved := e.involvedObjects()
	// Few requests need this set, and a host may have thousands of Ingresses.
	ingressesWithSameHost := sync.OnceValue(func() map[objectName]bool {
		names := map[objectName]bool{}
		for _, ingress := range e.ingressesOfHost() {
			names[objectName{"Ingress", ingress.Namespace, ingress.Name}] = true
		}
		return names
	})
	noRouteMatched := e.Source == nil
	for _, p := range e.Result.Problems {
		object := objectName{p.Object.Kind, p.Object.Namespace, p.Object.Name}
		isConflict := p.Reason == problem.HostConflict || p.Reason == problem.PathConflict
		// Another Ingress of the host might have served the request, if its problem had not kept it from doing so. That is plausible if no route
		// matched, or if the problem is a conflict over a host or path.
		mayHaveLostRequest := noRouteMatched || isConflict
		fromRivalIngress := mayHaveLostRequest && ingressesWithSameHost()[object]
		// An unreadable file might contain the missing route.
		mayHideRoute := noRouteMatched && p.Reason == problem.UnreadableInput
		if involved[object] || fromRivalIngress || mayHideRoute {
			e.Problems = append(e.Problems, assemble.Problem(p))
		}
	}
	slices.SortStableFunc(e.Problems, func(a, b admin.Problem) int {
		switch {
		case a.Warning == b.Warning:
			return 0
		case b.Warning:
			return -1
		}
		return 1
	})
}

func (e *explainer) endpointSlicesOf(s *Source) []*snapshot.EndpointSlice {
	if e.Snapshot == nil {
		return nil
	}
	var found []*snapshot.EndpointSlice
	for slice := range e.Snapshot.EndpointSlices.All() {
		if slice.Service == s.ServiceKey() {
			found = append(found, slice)
		}
	}
	return found
}

func (e *explainer) ingressesOfHost() []*snapshot.Ingress {
	if e.Snapshot == nil {
		return nil
	}
	name := cmp.Or(e.Request.Host, strings.ToLower(e.input.urlHost))
	_, parent, _ := strings.Cut(name, ".")
	var found []*snapshot.Ingress
	for _, ingress := range e.Snapshot.Ingresses {
		for _, rule := range ingress.Spec.Rules {
			if host := strings.ToLower(rule.Host); host == name || host == "*."+parent {
				found = append(found, ingress)
				break
			}
		}
	}
	return found
}
