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
	"headgate/gateway/failure"
	"headgate/gateway/model"
	"headgate/gateway/problem"
	"headgate/gateway/routecheck"
	"headgate/gateway/snapshot"
	"headgate/ops/services"
	"headgate/sync/assemble"
	"headgate/sync/nginx/luapush"
)

// Outcome is what happens to a request.
type Outcome string

// The outcomes.
const (
	Backend        Outcome = "backend"
	Redirect       Outcome = "redirect"
	DirectResponse Outcome = "answer" // the gateway sends its own response, which is not an error
	Failure        Outcome = "error"
)

// Reason is why a request gets an error.
type Reason string

// The reasons.
const (
	NoListener       Reason = "NoListener"
	Refused          Reason = "Refused"   // nginx rejects the request as invalid
	NotLoaded        Reason = "NotLoaded" // the proxy has not received any routes since it started
	HostNotFound     Reason = "HostNotFound"
	HostUnusable     Reason = "HostUnusable" // the proxy cannot decode the entry for the hostname
	PathNotFound     Reason = "PathNotFound"
	RegexFailed      Reason = "RegexFailed"      // matching one of the host's regular expressions was aborted
	RouteUnavailable Reason = "RouteUnavailable" // the objects behind the route are broken
	ClientRefused    Reason = "ClientRefused"    // the route does not allow the client IP
	BodyTooLarge     Reason = "BodyTooLarge"     // Content-Length is above the limit
	NoEndpoints      Reason = "NoEndpoints"
	FilterRefused    Reason = "FilterRefused" // a filter of the route, such as authentication, refuses the request
	Ambiguous        Reason = "Ambiguous"     // a backend could interpret the path or host as another route with different access checks
	Unexplained      Reason = "Unexplained"   // any other cause
)

// Explanation is what happens to one request and why. Its JSON is what `headgate explain -o json` prints;
// fields are only ever added.
type Explanation struct {
	Request Request `json:"request"`
	Outcome Outcome `json:"outcome"`
	// Status is the HTTP status of a response from the gateway itself. It is 0 if the request is forwarded.
	Status int `json:"status,omitempty"`
	// Reason is the cause of an error as a code, and Why is the same cause as a sentence. Both are empty if there is no error.
	Reason Reason `json:"reason,omitempty"`
	Why    string `json:"why,omitempty"`
	// Cause is set if the request fails because something is broken. It is the name under which the status lists that fault.
	Cause string `json:"cause,omitempty"`
	// FailureReason is the name under which logs and metrics would record the error.
	FailureReason failure.Reason `json:"failureReason,omitempty"`
	// Failures says why real requests of the same route have failed on this host in the last five minutes.
	Failures []failure.Summary `json:"failures,omitempty"`

	Listener string `json:"listener,omitempty"` // "https 0.0.0.0:443 http2"
	// Class is set if the request arrives on an address that is reserved for one Ingress class.
	Class   string   `json:"class,omitempty"`
	Gateway *Gateway `json:"gateway,omitempty"`
	Host    *Host    `json:"host,omitempty"`
	Match   *Match   `json:"match,omitempty"`
	Source  *Source  `json:"source,omitempty"`
	// Policies are the EdgePolicies of the route, with the most specific last. Checks are the access checks that a request must pass.
	Policies []string           `json:"policies,omitempty"`
	Checks   []routecheck.Check `json:"checks,omitempty"`
	// Filters say what annotations such as enable-cors do to the request.
	Filters []string `json:"filters,omitempty"`
	// Untested lists the authentication that the outcome assumes to succeed: "password" for auth-secret, "credentials" and "claims" for
	// an EdgePolicy, and "server" for an external authentication server. A check from which the request is exempt is left out.
	Untested []string  `json:"untested,omitempty"`
	Location string    `json:"location,omitempty"`
	Upstream *Upstream `json:"upstream,omitempty"`
	// Sent is the request as the endpoint would receive it.
	Sent        *Sent        `json:"sent,omitempty"`
	Profile     *Profile     `json:"profile,omitempty"`
	Certificate *Certificate `json:"certificate,omitempty"`
	// Stream is the TCP or UDP service that listens on the requested port.
	Stream *services.Service `json:"stream,omitempty"`
	// Unresolved is the hostname of a tcp:// or udp:// URL. It is set if the name's address is unknown, so that the explanation is a guess.
	Unresolved string `json:"unresolved,omitempty"`
	// Problems are the errors and warnings of the objects that handle the request or mention its hostname.
	Problems []admin.Problem `json:"problems"`
	// Hints are further facts that may lead to the cause.
	Hints []string `json:"hints"`
	// Revision is the version of the routing state that the proxy used.
	Revision uint64 `json:"revision,omitempty"`
}

// Request is the request that the user wants explained.
type Request struct {
	Method string `json:"method"`
	URL    string `json:"url"`
	// Host and Path are the values on which the proxy routed. Path is decoded and normalised.
	Host   string   `json:"host,omitempty"`
	Path   string   `json:"path,omitempty"`
	Client string   `json:"client"`
	Header []string `json:"header,omitempty"`
}

// Host is the virtual host that serves the request. Name is the exact hostname, a wildcard such as "*.example.com", or "" for any host.
type Host struct {
	Name string `json:"name"`
	TLS  bool   `json:"tls"`
}

// fallbackMatchType is the Match.Type of a host's fallback route. That route applies the annotations of the host's oldest Ingress to
// requests that match no rule.
const fallbackMatchType = "rest"

// Match is the rule that matches the request.
type Match struct {
	Type string `json:"type"` // "exact", "prefix", "regex", or "rest" if no rule matches
	Path string `json:"path"`
	// When lists the rule's conditions on the method, headers and query.
	When string `json:"when,omitempty"`
}

// Source is the Kubernetes object that defines the matching rule, and the Service to which the rule points.
type Source struct {
	Kind      string `json:"kind"`
	Namespace string `json:"namespace"`
	Name      string `json:"name"`
	Origin    string `json:"origin,omitempty"`  // the manifest file, if the object does not come from a cluster
	Rule      string `json:"rule,omitempty"`    // "spec.rules[0] (name)"
	Service   string `json:"service,omitempty"` // "namespace/name" if it is in another namespace
	Port      string `json:"port,omitempty"`
}

func (s *Source) ServiceKey() (key snapshot.Key) {
	key.Namespace, key.Name = model.Source{Namespace: s.Namespace, Service: s.Service}.ServiceName()
	return key
}

// Upstream is the Service port that receives the request. Peers are its endpoints.
type Upstream struct {
	ID        string         `json:"id"`
	Algorithm string         `json:"algorithm,omitempty"`
	Peers     []luapush.Peer `json:"peers"`
	// Troubled lists the endpoints that are down or ejected, or have failed recently.
	Troubled []luapush.PeerView `json:"troubled,omitempty"`
	// Among lists all upstreams of a weighted traffic split. ID is the upstream that was picked for this request.
	Among []string `json:"among,omitempty"`
	// Clusters is missing unless several clusters may serve the upstream.
	Clusters []luapush.ClusterShare `json:"clusters,omitempty"`
}

// Sent is the request as the endpoint would receive it.
type Sent struct {
	Method    string `json:"method"`
	URI       string `json:"uri"`
	Host      string `json:"host"`
	Rewritten bool   `json:"rewritten"`
}

// Profile holds the route's proxy settings: the body size limit, timeouts, retries and buffering.
type Profile struct {
	Name         string `json:"name,omitempty"` // empty for the default profile
	MaxBodyBytes int64  `json:"maxBodyBytes"`   // 0: no limit
	// ConnectMs, SendMs and ReadMs are the upstream timeouts, and Tries is the maximum number of attempts. If all are 0, the defaults
	// apply: 5 s, 60 s, 60 s and 3 attempts.
	ConnectMs int `json:"connectMs,omitempty"`
	SendMs    int `json:"sendMs,omitempty"`
	ReadMs    int `json:"readMs,omitempty"`
	Tries     int `json:"tries,omitempty"`
	// StreamsRequests is true if request bodies are passed on as they arrive. Otherwise the proxy reads the whole body first.
	StreamsRequests bool `json:"streamsRequests,omitempty"`
	// BuffersResponses is true if the proxy reads ahead of a slow client.
	BuffersResponses bool `json:"buffersResponses,omitempty"`
}

// Certificate is the certificate that the proxy presented in the TLS handshake.
type Certificate struct {
	// ID is the Secret as "namespace/name". It is "default" for the generated certificate, and "" if the daemon no longer knows the
	// certificate.
	ID       string    `json:"id"`
	Subject  string    `json:"subject"`
	Names    []string  `json:"names"`
	NotAfter time.Time `json:"notAfter"`
	// Fits reports whether the certificate is valid for the hostname of the URL.
	Fits    bool `json:"fits"`
	Expired bool `json:"expired"`
}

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
		Fits: leaf.VerifyHostname(e.input.urlHost) == nil, Expired: e.Now.After(leaf.NotAfter),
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
