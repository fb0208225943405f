// Package explain describes how a request is routed. It combines the answer of the proxy's own router with what the daemon knows about the
// objects behind it, and decides nothing itself. `headgate explain` prints the result.
package explain

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"slices"
	"strings"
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
	Backend  Outcome = "backend"  // a peer answers
	Redirect Outcome = "redirect" // the gateway sends the client elsewhere
	Answer   Outcome = "answer"   // the gateway answers by itself, and not with an error
	Failure  Outcome = "error"    // the gateway answers with an error
)

// Reason is why a request gets an error.
type Reason string

// The reasons.
const (
	NoListener       Reason = "NoListener"       // nothing accepts such a connection
	Refused          Reason = "Refused"          // nginx takes it for no good request
	NotLoaded        Reason = "NotLoaded"        // the proxy has got no state since it started
	HostNotFound     Reason = "HostNotFound"     // no entry for the host
	HostUnusable     Reason = "HostUnusable"     // the proxy cannot read the entry
	PathNotFound     Reason = "PathNotFound"     // no rule of the host matches the path
	RegexFailed      Reason = "RegexFailed"      // a regular expression of the host gave up
	RouteUnavailable Reason = "RouteUnavailable" // the objects behind the route are broken
	ClientRefused    Reason = "ClientRefused"    // the route is not open to the client's address
	BodyTooLarge     Reason = "BodyTooLarge"     // Content-Length is above the limit
	NoEndpoints      Reason = "NoEndpoints"      // the service has nobody to answer
	FilterRefused    Reason = "FilterRefused"    // a filter of the route, such as authentication, refuses the request
	Ambiguous        Reason = "Ambiguous"        // a backend could read the path or the host as one with other checks
	Unexplained      Reason = "Unexplained"      // none of these
)

// Explanation is what happens to one request and why. Its JSON is what `headgate explain -o json` prints;
// fields are only ever added.
type Explanation struct {
	Request Request `json:"request"`
	Outcome Outcome `json:"outcome"`
	// Status is that of the gateway's own answer; 0 when a peer answers.
	Status int `json:"status,omitempty"`
	// Reason and Why say why it is an error; "" when it is none.
	Reason Reason `json:"reason,omitempty"`
	Why    string `json:"why,omitempty"`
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
	// Policies are the EdgePolicies of the route, the nearest last. Checks are what it asks of every request.
	Policies []string           `json:"policies,omitempty"`
	Checks   []routecheck.Check `json:"checks,omitempty"`
	// Filters say what annotations such as enable-cors do to the request.
	Filters []string `json:"filters,omitempty"`
	// Location is where a redirect leads.
	Location string    `json:"location,omitempty"`
	Upstream *Upstream `json:"upstream,omitempty"`
	// Sent is the request as a peer gets it.
	Sent        *Sent        `json:"sent,omitempty"`
	Profile     *Profile     `json:"profile,omitempty"`
	Certificate *Certificate `json:"certificate,omitempty"`
	// Stream is the TCP or UDP service that has the port.
	Stream *services.Service `json:"stream,omitempty"`
	// Unresolved is the name in a tcp:// or udp:// URL, if the answer is a guess without its address.
	Unresolved string `json:"unresolved,omitempty"`
	// Problems are those of the objects that the request meets, or that name its host.
	Problems []admin.Problem `json:"problems"`
	// Hints are further facts that may lead to the cause.
	Hints []string `json:"hints"`
	// Revision is that of the state which the proxy decided on.
	Revision uint64 `json:"revision,omitempty"`
}

// Request is what was asked.
type Request struct {
	Method string `json:"method"`
	URL    string `json:"url"`
	// Host is the name that the proxy read out of it; Path the path that it matched, decoded and normalised.
	Host   string   `json:"host,omitempty"`
	Path   string   `json:"path,omitempty"`
	Client string   `json:"client"`
	Header []string `json:"header,omitempty"`
}

// Host is the entry that serves the request's host: the name itself, "*." and its parent, or "" for any host.
type Host struct {
	Name string `json:"name"`
	TLS  bool   `json:"tls"`
}

// restOfHost is the Match.Type of a request that no rule matches, and that the annotations of the oldest Ingress of its host answer.
const restOfHost = "rest"

// Match is the rule that the path meets.
type Match struct {
	Type string `json:"type"` // "exact", "prefix", "regex", or "rest" for what no rule matches
	Path string `json:"path"`
	// When are the conditions on method, headers and query.
	When string `json:"when,omitempty"`
}

// Source is what the rule came from.
type Source struct {
	Kind      string `json:"kind"`
	Namespace string `json:"namespace"`
	Name      string `json:"name"`
	Origin    string `json:"origin,omitempty"`
	Rule      string `json:"rule,omitempty"`    // "spec.rules[0] (name)"
	Service   string `json:"service,omitempty"` // "namespace/name" if it is in another namespace
	Port      string `json:"port,omitempty"`
}

// ServiceKey names the Service.
func (s *Source) ServiceKey() (key snapshot.Key) {
	key.Namespace, key.Name = model.Source{Namespace: s.Namespace, Service: s.Service}.ServiceName()
	return key
}

// Upstream is who answers.
type Upstream struct {
	ID        string         `json:"id"`
	Algorithm string         `json:"algorithm,omitempty"`
	Peers     []luapush.Peer `json:"peers"`
	// Troubled has the state of those peers that are down or ejected, or have failed recently.
	Troubled []luapush.PeerView `json:"troubled,omitempty"`
	// Among are all upstreams that share such requests by weight; this request happened to get ID.
	Among []string `json:"among,omitempty"`
	// Clusters is missing unless several clusters may serve the upstream.
	Clusters []luapush.ClusterShare `json:"clusters,omitempty"`
}

// Sent is the request as a peer gets it.
type Sent struct {
	Method    string `json:"method"`
	URI       string `json:"uri"`
	Host      string `json:"host"`
	Rewritten bool   `json:"rewritten"`
}

// Profile is what nginx does natively for the route.
type Profile struct {
	Name         string `json:"name,omitempty"` // "" is the default one
	MaxBodyBytes int64  `json:"maxBodyBytes"`   // 0: no limit
	// Connect, Send, Read in milliseconds and Tries are the balancer's; all 0 are the defaults (5 s, 60 s, 60 s, 3).
	ConnectMs int `json:"connectMs,omitempty"`
	SendMs    int `json:"sendMs,omitempty"`
	ReadMs    int `json:"readMs,omitempty"`
	Tries     int `json:"tries,omitempty"`
	// StreamsRequests is true if request bodies are passed on as they arrive. Otherwise the proxy reads the whole body first.
	StreamsRequests bool `json:"streamsRequests,omitempty"`
	// BuffersResponses is true if the proxy reads ahead of a slow client.
	BuffersResponses bool `json:"buffersResponses,omitempty"`
}

// Certificate is what the TLS handshake showed.
type Certificate struct {
	// ID is the Secret ("namespace/name"), "default" for the generated one, "" when it is not known any more.
	ID       string    `json:"id"`
	Subject  string    `json:"subject"`
	Names    []string  `json:"names"`
	NotAfter time.Time `json:"notAfter"`
	// Fits reports whether it is made for the host of the URL; Expired that its time is over.
	Fits    bool `json:"fits"`
	Expired bool `json:"expired"`
}

// Proxy answers what only the proxy knows.
type Proxy interface {
	Explain(context.Context, luapush.Probe) (luapush.Sighting, error)
	Peers(ctx context.Context, upstream string) (json.RawMessage, error)
}

// Knowledge is what the daemon knows. The zero value knows nothing; then the proxy's account is all.
type Knowledge struct {
	Listeners []model.Listener
	// Opened are those of Gateways. They count only without a Result.
	Opened []model.Listener
	// Settings hold the default profile.
	Settings model.Settings
	Result   *compose.Result
	Snapshot *snapshot.Snapshot
	Now      time.Time
	// History may be nil.
	History History
	// Observe asks how the streams of a model are served; it may be nil, and so may its result.
	Observe func(context.Context, *model.Model) services.Observer
}

// Explain asks the proxy and puts the answer into words. The error wraps ErrQuestion or luapush.ErrProbe when
// q is not a request, luapush.ErrUnreachable when the proxy does not answer.
func Explain(ctx context.Context, q Question, proxy Proxy, k Knowledge) (Explanation, error) {
	p, err := q.parse()
	if err != nil {
		return Explanation{}, err
	}
	e := &explainer{Knowledge: k, asked: p}
	e.Request = Request{Method: p.method, URL: q.URL, Client: p.client.String(), Header: q.Header}
	e.Problems = []admin.Problem{}
	e.Hints = []string{}
	if k.Result == nil {
		e.hint("the daemon has not read its source yet: the proxy serves the last known good state")
	}
	if p.transport != "" {
		e.connection(ctx)
		return e.Explanation, nil
	}
	l, port, ok := e.arrival()
	if !ok {
		e.nobodyListens()
		e.gatewayProblems()
		return e.Explanation, nil
	}
	e.Listener = listenerName(l)
	if e.routedByServerName(ctx, port) || e.openToIngresses(port) && e.passedThrough(l) {
		return e.Explanation, nil
	}
	s, err := proxy.Explain(ctx, e.asked.probe(l))
	if err != nil {
		return Explanation{}, err
	}
	e.seen = s
	if err := e.upstream(ctx, proxy); err != nil {
		return Explanation{}, err
	}
	e.certificate()
	e.route()
	e.outcome()
	e.addFailures()
	e.clusters()
	e.problems()
	e.warnOfProvider()
	e.hintAtDroppedHeaders()
	e.gatewayProblems()
	return e.Explanation, nil
}

type explainer struct {
	Explanation
	Knowledge
	asked parsed
	seen  luapush.Sighting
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

func (e *explainer) nobodyListens() {
	var all []string
	for _, l := range e.Listeners {
		all = append(all, listenerName(l))
	}
	e.Outcome = Failure
	e.Reason = NoListener
	where := string(e.asked.scheme)
	if e.asked.port != 0 {
		where += fmt.Sprintf(" on port %d", e.asked.port)
	}
	e.Why = fmt.Sprintf("nothing listens for %s; the listeners are %s", where, strings.Join(all, ", "))
	if e.ofGatewaysAlone() {
		e.Why = fmt.Sprintf("no Gateway on %s listens for %s", e.asked.to, where)
	}
	if e.Result != nil && e.Result.Model.Gateways != nil {
		e.hint("`headgate gateways` lists the listeners of Gateways")
	}
}

// upstream names who answers, with its peers as a worker has them.
func (e *explainer) upstream(ctx context.Context, proxy Proxy) error {
	r := e.seen.Router
	if r == nil || r.Upstream == nil {
		return nil
	}
	u := &Upstream{ID: r.Upstream.ID, Algorithm: r.Upstream.Algorithm, Peers: []luapush.Peer{}}
	if r.Route != nil && len(r.Route.Backends) > 1 {
		u.Among = r.Route.Backends
	}
	e.Upstream = u
	if r.Upstream.Count == 0 {
		return nil
	}
	raw, err := proxy.Peers(ctx, u.ID)
	if err != nil {
		return err
	}
	var view luapush.UpstreamPeers
	if err := json.Unmarshal(raw, &view); err != nil {
		return fmt.Errorf("decode the endpoints: %w", err)
	}
	u.Clusters = view.Clusters
	u.Troubled = e.troubledEndpoints(view.Peers)
	peers, err := luapush.ParsePeers(raw)
	u.Peers = append(u.Peers, peers...)
	return err
}

// route fills in what the router found on its way.
func (e *explainer) route() {
	r := e.seen.Router
	if r == nil {
		return
	}
	e.Revision = r.Revision
	e.Request.Host = r.Name
	e.Request.Path = r.Path
	e.nameListener(model.ListenerID(r.Listener))
	if r.Host != nil {
		e.Host = &Host{Name: string(model.ParseHostKey(*r.Host).Name)}
		if h := e.modelHost(); h != nil {
			e.Host.TLS = h.TLS || e.Gateway != nil && e.asked.scheme == model.HTTPS
		}
	}
	if r.Route != nil && r.Route.Type == restOfHost && e.seen.Status == http.StatusNotFound {
		r.Route = nil // it has had no answer either
	}
	v := r.Route
	if v == nil {
		return
	}
	e.Match = &Match{Type: v.Type, Path: v.Path, When: e.shownConditions(v.When)}
	if v.Type == string(model.PathPrefix) && v.Path == "" {
		e.Match.Path = "/"
	}
	e.nameSource(Source{Kind: v.Source[0], Namespace: v.Source[1], Name: v.Source[2], Service: v.Source[3], Port: v.Source[4]})
	e.nameRule()
	e.profile(v)
	e.Filters = r.Notes
	if route := e.modelRoute(); route != nil {
		e.Policies = route.Policies
		e.Checks = routecheck.Checks(route)
	}
	if s := e.seen.Sent; s != nil {
		e.Sent = &Sent{Method: s.Method, URI: e.shownURL(s.URI), Host: s.Host, Rewritten: v.Rewrites}
	}
}

func (e *explainer) profile(v *luapush.RouteView) {
	e.Profile = &Profile{Name: v.Profile, MaxBodyBytes: e.maxBody()}
	profile := e.Settings.DefaultProfile
	if route := e.modelRoute(); route != nil {
		profile = route.Profile
	}
	e.Profile.StreamsRequests = profile.Streams()
	e.Profile.BuffersResponses = profile.Buffering
	if v.Policy != "" {
		// The router's own form; what it cannot hold is not shown.
		_, _ = fmt.Sscanf(v.Policy, "%d,%d,%d,%d", &e.Profile.ConnectMs, &e.Profile.SendMs, &e.Profile.ReadMs, &e.Profile.Tries)
	}
}

// maxBody is the cap of the body: the router's, or that of the profile.
func (e *explainer) maxBody() int64 {
	v := e.seen.Router.Route
	switch r := e.modelRoute(); {
	case v.MaxBody > 0:
		return v.MaxBody
	case r != nil:
		return r.MaxBodyBytes
	}
	return e.Settings.DefaultProfile.BodyClass.Bytes()
}

func (e *explainer) modelHost() *model.Host {
	r := e.seen.Router
	if e.Result == nil || r == nil || r.Host == nil {
		return nil
	}
	return hostOf(e.Result.Model.Hosts, model.ParseHostKey(*r.Host))
}

// hostNamed returns a host of Ingresses, or nil.
func hostNamed(hosts []*model.Host, name string) *model.Host {
	return hostOf(hosts, model.HostKey{Name: model.HostName(name)})
}

func hostOf(hosts []*model.Host, key model.HostKey) *model.Host {
	if at, found := model.FindHost(hosts, key); found {
		return hosts[at]
	}
	return nil
}

// modelRoute is the route as the daemon has it, unless that has changed meanwhile.
func (e *explainer) modelRoute() *model.Route {
	h := e.modelHost()
	r := e.seen.Router
	if h == nil || r.Route == nil {
		return nil
	}
	for _, route := range h.Routes {
		s := route.Source
		if leadsTo(route.Match.Path, r.Route) && route.Match.When.String() == r.Route.When && [5]string{s.Kind, s.Namespace, s.Name, s.Service, s.Port} == r.Route.Source {
			return route
		}
	}
	return nil
}

// leadsTo reports whether a path of the model is the one that the proxy found.
func leadsTo(p model.PathMatch, found *luapush.RouteView) bool {
	value := p.Value
	if p.Type == model.PathPrefix {
		value = strings.TrimRight(value, "/") // as it stands in the proxy
	}
	return string(p.Type) == found.Type && value == found.Path
}

// certificate says what the handshake showed.
func (e *explainer) certificate() {
	leaf := e.seen.Certificate
	if leaf == nil || e.seen.Router != nil && e.seen.Router.Closed {
		return
	}
	c := &Certificate{
		Subject: leaf.Subject.String(), Names: leaf.DNSNames, NotAfter: leaf.NotAfter,
		Fits: leaf.VerifyHostname(e.asked.name) == nil, Expired: e.Now.After(leaf.NotAfter),
	}
	for _, ip := range leaf.IPAddresses {
		c.Names = append(c.Names, ip.String())
	}
	if c.Names == nil {
		c.Names = []string{}
	}
	if leaf.Subject.CommonName == "headgate default certificate" {
		c.ID = "default"
	}
	if e.Result != nil {
		for _, known := range e.Result.Model.Certificates {
			if len(known.Chain) > 0 && string(known.Chain[0]) == string(leaf.Raw) {
				c.ID = string(known.ID)
				break
			}
		}
	}
	e.Certificate = c
	if !c.Fits {
		e.hint("clients will reject the certificate: it is not valid for %s", e.asked.name)
	}
	if c.Expired {
		e.hint("clients will reject the certificate: it expired on %s", c.NotAfter.UTC().Format(time.DateOnly))
	}
}

func (e *explainer) hint(format string, args ...any) {
	e.Hints = append(e.Hints, fmt.Sprintf(format, args...))
}

// problems of the objects that the request meets, or that name its host where it met none.
func (e *explainer) problems() {
	if e.Result == nil {
		return
	}
	type object struct{ kind, namespace, name string }
	met := map[object]bool{}
	if s := e.Source; s != nil {
		met[object{s.Kind, s.Namespace, s.Name}] = true
		if s.Service != "" {
			met[object{"Service", s.ServiceKey().Namespace, s.ServiceKey().Name}] = true
			for _, slice := range e.slices(s) {
				met[object{"EndpointSlice", slice.Namespace, slice.Name}] = true
			}
		}
	}
	for _, policy := range e.Policies {
		namespace, name, _ := strings.Cut(policy, "/")
		met[object{snapshot.KindEdgePolicy, namespace, name}] = true
	}
	named := map[object]bool{} // by their host
	for _, i := range e.ingressesOfHost() {
		named[object{"Ingress", i.Namespace, i.Name}] = true
	}
	if c := e.Certificate; c != nil {
		ids := []string{c.ID}
		if h := hostOf(e.Result.Model.Hosts, model.HostName(strings.ToLower(e.asked.name)).In(model.ClassName(e.Class))); h != nil {
			ids = append(ids, string(h.Certificate)) // which may be why another one is shown
		}
		for _, id := range ids {
			namespace, name, _ := strings.Cut(id, "/")
			met[object{"Secret", namespace, name}] = true
		}
	}
	for _, p := range e.Result.Problems {
		o := object{p.Object.Kind, p.Object.Namespace, p.Object.Name}
		switch {
		case met[o]:
		case named[o] && (e.Source == nil || p.Reason == problem.HostConflict || p.Reason == problem.PathConflict):
			// It would have liked to serve this request.
		case e.Source == nil && p.Reason == problem.UnreadableInput:
			// A file that cannot be read may hold anything, also what is missing here.
		default:
			continue
		}
		e.Problems = append(e.Problems, assemble.Problem(p))
	}
	// What is not served stands before what only might be better.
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

func (e *explainer) slices(s *Source) []*snapshot.EndpointSlice {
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

// ingressesOfHost are those that name the host of the request, served or not.
func (e *explainer) ingressesOfHost() []*snapshot.Ingress {
	if e.Snapshot == nil {
		return nil
	}
	name := cmp.Or(e.Request.Host, strings.ToLower(e.asked.name))
	_, parent, _ := strings.Cut(name, ".")
	var found []*snapshot.Ingress
	for _, i := range e.Snapshot.Ingresses {
		for _, rule := range i.Spec.Rules {
			if host := strings.ToLower(rule.Host); host == name || host == "*."+parent {
				found = append(found, i)
				break
			}
		}
	}
	return found
}
