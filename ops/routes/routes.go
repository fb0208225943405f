// Package routes searches the routing model, and describes each route with its source object, filters, backends, traffic and problems.
// The daemon's API serves the results. There is no index, because scanning 50,000 routes takes only milliseconds and costs nothing
// between searches.
package routes

import (
	"crypto/sha256"
	"fmt"
	"slices"
	"strings"
	"time"

	"headgate/api/admin"
	"headgate/gateway/failure"
	"headgate/gateway/filter/canary"
	"headgate/gateway/model"
	"headgate/gateway/problem"
	"headgate/gateway/redact"
	"headgate/gateway/routecheck"
	"headgate/gateway/snapshot"
	"headgate/internal/health"
	"headgate/ops/symptoms"
	"headgate/sync/assemble"
	"headgate/sync/telemetry/traffic"
)

// Route is one path of a host.
type Route struct {
	// Host is "" for the routes that serve any host.
	Host model.HostName `json:"host"`
	Type model.PathType `json:"type"`
	Path string         `json:"path"`
	TLS  bool           `json:"tls"`
	// Class is set if the route is served only on the addresses of that Ingress class.
	Class model.ClassName `json:"class,omitempty"`
	// Listener and Port are set for Gateway API routes. Listener is "namespace/gateway/listener", and ends in "/set" if it belongs to a
	// ListenerSet.
	Listener model.ListenerID `json:"listener,omitempty"`
	Port     uint16           `json:"port,omitempty"`
	// When lists the conditions on the method, headers and query. Rule is the rule's position in its object, such as "spec.rules[0]".
	When string `json:"when,omitempty"`
	Rule string `json:"rule,omitempty"`
	// Kind and Object ("namespace/name") identify the Kubernetes object that defines the route.
	Kind     string    `json:"kind"`
	Object   string    `json:"object"`
	Filters  []string  `json:"filters,omitempty"`
	Backends []Backend `json:"backends,omitempty"`
	// Policies are the EdgePolicies that apply, as "namespace/name", with the most specific last.
	Policies []string `json:"policies,omitempty"`
	// Unavailable says why the route returns an error.
	Unavailable       string `json:"unavailable,omitempty"`
	Invalid           bool   `json:"invalid,omitempty"` // the error has the status 500 instead of 503
	PartlyUnavailable bool   `json:"partly,omitempty"`  // only some of the route's backends return the error
	// ShadowedBy names the object, as "Kind namespace/name", whose rule goes first and takes all requests of this route.
	ShadowedBy string `json:"shadowedBy,omitempty"`
	// Traffic is counted together for all paths with the same host, object and Service port.
	Traffic traffic.Figures `json:"traffic"`
	// Problems lists the problems of the route's object, Service, certificate and policies.
	Problems []admin.Problem `json:"problems,omitempty"`
	// Cause names the most serious fault of the route. It and Severity are empty if there is none.
	Cause    string          `json:"cause,omitempty"`
	Severity health.Severity `json:"severity,omitempty"`
	// Verdict is the state to show.
	Verdict health.Verdict `json:"verdict"`
	// Features has the Filters in words for people, which may change in any release.
	Features []string `json:"features,omitempty"`
}

// MatchesHost reports whether the route is for hostname, for a wildcard that covers it, or for any host.
func (r Route) MatchesHost(hostname string) bool {
	hostname = strings.ToLower(strings.TrimSuffix(hostname, "."))
	domain, isWildcard := strings.CutPrefix(string(r.Host), "*")
	if !isWildcard {
		return r.Host == "" || string(r.Host) == hostname
	}
	// The wildcard of an Ingress covers one label, and that of Gateway API any number.
	labels, isBelow := strings.CutSuffix(hostname, domain)
	return isBelow && (r.Listener != "" || !strings.Contains(labels, "."))
}

// Backend is an upstream that gets requests of a route.
type Backend struct {
	Upstream model.UpstreamID `json:"upstream"`
	Peers    int              `json:"peers"` // the number of endpoints in use
	// Weight is set where a rule has several backends.
	Weight *uint32 `json:"weight,omitempty"`
	// Canary is set if the backend is a canary, and holds the canary's own traffic statistics.
	Canary *traffic.Figures `json:"canary,omitempty"`
}

// Table holds the data for searching and describing routes.
type Table struct {
	Model *model.Model
	// Problems are sorted.
	Problems []problem.Problem
	Traffic  func(model.HostName, ...model.Source) traffic.Figures
	// IsAnswering reports whether the latest request of a route has succeeded. It may be nil.
	IsAnswering func(model.HostName, model.Source) bool
	Now         time.Time
	// Salt keeps hidden match values from being guessed. Links contain their hashes, so it must stay the same across restarts.
	Salt string
	// faults has the most frequent reason of each route whose requests are failing.
	faults   map[traffic.RouteKey]symptoms.Trouble
	failures []failure.Summary
	// endpointCounts is set only during a search that needs the count of every route, because a map is faster than the model's tree.
	endpointCounts map[model.UpstreamID]int
}

func (t Table) Describe(hit Hit) Route {
	host := hit.host
	route := hit.route
	out := Route{
		Host:     host.Name,
		Listener: host.Listener,
		TLS:      host.TLS,
		Class:    host.Class,
		Type:     route.Match.Path.Type,
		Path:     route.Match.Path.Value,
		When:     t.redactedConditions(route),
		Rule:     route.RuleField(),
		Kind:     route.Source.Kind,
		Object:   routecheck.SourceName(route),
		Traffic:  t.trafficOf(hit),
	}
	if port := t.portOf(out.Listener); port != nil {
		out.Port = port.Address.Port()
		out.TLS = port.Scheme == model.HTTPS
	}
	if shadow := hit.shadow; shadow != nil {
		out.ShadowedBy = shadow.Source.Kind + " " + routecheck.SourceName(shadow)
	}
	t.addVariants(&out, hit)
	out.Cause, out.Severity = t.worstCause(hit, out.Problems)
	out.Verdict = t.judge(hit, out.Cause, out.Severity)
	for _, name := range out.Filters {
		out.Features = appendMissing(out.Features, []string{featureName(name)})
	}
	for _, c := range canaries(route) {
		canaryTraffic := t.Traffic(host.Name, c.Source())
		out.Backends = append(out.Backends, Backend{Upstream: c.Upstream, Peers: t.countEndpoints(c.Upstream), Canary: &canaryTraffic})
	}
	return out
}

// redactedConditions formats the route's match conditions, and hides values that may be tokens. Each hidden value becomes a salted
// hash, so that rules that differ only in such a value can still be told apart.
func (t Table) redactedConditions(route *model.Route) string {
	hider := redact.Hider(func(secret string) string {
		sum := sha256.Sum256([]byte(t.Salt + secret))
		return fmt.Sprintf("[redacted %x]", sum[:4])
	})
	return hider.Conditions(route.Match.When).String()
}

func canaries(route *model.Route) []canary.Canary {
	f, _ := model.FilterOf[canary.Filter](route.Filters)
	return f.List
}

func (t Table) countEndpoints(id model.UpstreamID) int {
	if t.endpointCounts != nil {
		return t.endpointCounts[id]
	}
	return len(t.Model.UpstreamNamed(id).PeersInUse())
}

func (t Table) withEndpointCounts() Table {
	t.endpointCounts = make(map[model.UpstreamID]int, t.Model.Upstreams.Len())
	for u := range t.Model.Upstreams.All() {
		t.endpointCounts[u.ID] = len(u.PeersInUse())
	}
	return t
}

func (t Table) unavailableReason(route *model.Route) string {
	if route.Unavailable != "" {
		return route.Unavailable
	}
	hasEndpoints := slices.ContainsFunc(route.Backends, func(b model.Backend) bool { return t.countEndpoints(b.Upstream) > 0 })
	// Missing endpoints do not matter if the gateway generates the response itself, as it does for a redirect.
	if len(route.Backends) > 0 && !hasEndpoints && !route.RespondsItself() {
		return "its Service has no ready endpoints"
	}
	return ""
}

// ClosedReason says why the gateway rejects requests on purpose, so that the errors in the traffic statistics are not blamed on a backend.
// Such a path is "closed". That happens if its route is unavailable, or if serving it would bypass the access check of another object.
//
// key identifies one series of the traffic statistics. A series covers all paths with the same host, object and Service port. The result
// describes the first closed path among them, or is "" if none is closed.
func (t Table) ClosedReason(key traffic.RouteKey) (why, problemID string) {
	for _, route := range t.routesOf(key) {
		if route.Unavailable != "" {
			if p, found := ClosingProblem(t.Problems, route); found {
				problemID = p.ID()
			}
			return route.Match.Path.Value + " fails closed: " + route.Unavailable, problemID
		}
		if len(route.Closings) > 0 {
			// A closing names requests that an otherwise working route rejects. For example, a public route for "/" has a closing for /admin, if
			// another object protects that path.
			closing := route.Closings[0]
			protector := closing.For
			return fmt.Sprintf("%s fails closed: %s %s/%s restricts access to it",
				closing.Match.Path.Value, protector.Kind, protector.Namespace, protector.Name), ""
		}
	}
	return "", ""
}

func (t Table) problemsOfRoute(host *model.Host, route *model.Route) []admin.Problem {
	if len(t.Problems) == 0 { // A search asks about every route, and reading their names would take half of its time.
		return nil
	}
	secretNamespace, secret, _ := strings.Cut(string(host.Certificate), "/")
	serviceNamespace, service := route.Source.ServiceName()
	var found []admin.Problem
	for _, o := range []problem.Object{
		{Kind: route.Source.Kind, Namespace: route.Source.Namespace, Name: route.Source.Name},
		{Kind: "Service", Namespace: serviceNamespace, Name: service},
		{Kind: "Secret", Namespace: secretNamespace, Name: secret},
	} {
		if o.Name != "" {
			found = append(found, assemble.ProblemsOf(t.Problems, o.Kind, o.Namespace, o.Name)...)
		}
	}
	// An object can define many paths, so drop the problems that are about its other paths.
	found = slices.DeleteFunc(found, func(p admin.Problem) bool { return concernsOtherPath(p, route) })
	for _, policy := range route.Policies {
		namespace, name, _ := strings.Cut(policy, "/")
		found = append(found, assemble.ProblemsOf(t.Problems, snapshot.KindEdgePolicy, namespace, name)...)
	}
	return found
}

func concernsOtherPath(p admin.Problem, route *model.Route) bool {
	if isGatewayAPIRoute := route.Rule > 0; isGatewayAPIRoute {
		isAboutRule := strings.HasPrefix(p.Field, "spec.rules[")
		return isAboutRule && !strings.HasPrefix(p.Field, route.RuleField())
	}
	// If this path of an Ingress has a backend, a missing backend must be that of another path.
	isAboutMissingBackend := p.Reason == string(problem.BackendNotFound) && strings.HasPrefix(p.Field, "spec.")
	return isAboutMissingBackend && len(route.Backends) > 0
}

func appendFilterNames(names []string, host *model.Host, route *model.Route) []string {
	if host.Passthrough {
		names = append(names, "tls_passthrough")
	}
	if route.Clients != "" {
		names = append(names, routecheck.SourceRange)
	}
	for _, f := range route.Inline {
		switch f.(type) {
		case model.RedirectHTTPS:
			names = append(names, "to_https")
		case model.RewritePath:
			names = append(names, "rewrite")
		}
	}
	for _, routeFilter := range route.Filters {
		names = append(names, routeFilter.Kind())
	}
	return names
}

func featureName(filter string) string {
	switch filter {
	case "to_https":
		return "redirect to HTTPS"
	case "limits", "policy_limits":
		return "rate limit"
	case routecheck.SourceRange, "clients":
		return "client IP check"
	case "tls_passthrough":
		return "TLS passthrough"
	case "allow":
		return "access rules"
	case "authenticate":
		return "authentication"
	case "auth":
		return "basic authentication"
	case "ext_authz":
		return "external authentication"
	case "forward":
		return "identity headers"
	case "breaker":
		return "circuit breaker"
	case "compress":
		return "compression"
	case "cors":
		return "CORS"
	case "delivery", "proxy":
		return "proxy settings"
	case "pages":
		return "error pages"
	case "inspection":
		return "ModSecurity"
	case "respond":
		return "fixed response"
	case "rules":
		return "snippet"
	}
	return strings.ReplaceAll(filter, "_", " ")
}
