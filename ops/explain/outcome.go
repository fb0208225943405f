package explain

import (
	"fmt"
	"net/http"
	"net/netip"
	"slices"
	"strings"

	"headgate/gateway/model"
	"headgate/gateway/problem"
	"headgate/gateway/snapshot"
	"headgate/gateway/translate/ingress"
)

func (e *explainer) addOutcome() {
	if e.probeResult.Sent != nil && e.Upstream != nil {
		e.Outcome = Backend
		return
	}
	e.Status = e.probeResult.Status
	if e.probeResult.Location != "" {
		e.Outcome = Redirect
		e.Location = e.redactURL(e.probeResult.Location)
		return
	}
	e.Outcome = Failure
	routing := e.probeResult.Router
	if routing == nil {
		e.explainInvalidRequest()
		return
	}
	routerFailed := routing.HostUndecodable || routing.Error != ""
	switch {
	case routing.Route == nil && e.Status == http.StatusOK: // The gateway has responded with 200 itself, before any route was matched.
		e.Outcome = DirectResponse
		e.Hints = append(e.Hints, routing.Notes...)
	case routing.Host == nil && len(routing.Notes) > 0: // A filter that applies to all hosts has stopped the request.
		e.explainFilterResponse(routing.Notes[0])
	case routing.ListenerRefusal != "":
		e.explainListenerRefusal()
	case routing.Listener != "" && routing.Route == nil && !routerFailed:
		e.explainNoRuleOnListener()
	case routing.Host == nil:
		e.explainNoHost(routing.HostUndecodable)
	case routing.Route == nil:
		e.explainNoMatchingPath(routing.Error)
	default:
		e.explainResponseOfRoute()
	}
}

func (e *explainer) explainResponseOfRoute() {
	routing := e.probeResult.Router
	switch {
	case routing.ForeignHostname:
		e.Reason = HostNotFound
		e.Why = fmt.Sprintf("only a rule without a host matches, and an EdgePolicy does not delegate this hostname to its namespace %s",
			e.Source.Namespace)
		e.addHint("serve the hostname from the namespace that owns it, or change spec.delegate of the policy that headgate.yaml names")
	case routing.Route.RejectedForProtection:
		// For example, an HTTPRoute requires a login for /admin, but a public Ingress has won the hostname. e.Source is then the HTTPRoute.
		e.Reason = RouteUnavailable
		e.Why = "the " + e.Source.Kind + " restricts access to this request, but the route of another object would serve it without that check"
	case routing.Route.Unavailable:
		e.Reason = RouteUnavailable
		e.Why = "the " + e.Source.Kind + " cannot be served in its current form"
		if route := e.modelRoute(); route != nil && route.Unavailable != "" {
			e.Why = route.Unavailable
		}
	case routing.Ambiguity != "":
		e.Reason = Ambiguous
		e.Why = routing.Ambiguity
		e.addHint("have the client send the URL in its plain form, or give both paths the same access control")
	// CheckedClientIP is the client IP that the route's IP allow-list has checked, or "" without such a list. A 403 is blamed on the list,
	// unless the list is known to admit that IP.
	case e.Status == http.StatusForbidden && routing.CheckedClientIP != "" && !e.allowListAdmits(routing.CheckedClientIP):
		e.explainClientRefused(routing.CheckedClientIP)
	case e.Status == http.StatusRequestEntityTooLarge:
		e.Reason = BodyTooLarge
		e.Why = fmt.Sprintf("the Content-Length is larger than the %d bytes that the route allows", e.Profile.MaxBodyBytes)
	case routing.Upstream != nil && routing.Upstream.EndpointCount == 0:
		e.explainNoEndpoints()
	case len(routing.Notes) > 0: // The filter that has responded is the last one that left a note.
		e.explainFilterResponse(routing.Notes[len(routing.Notes)-1])
	default:
		e.Reason = Unexplained
		e.Why = fmt.Sprintf("the proxy answers %d %s by itself; its error log says more", e.Status, http.StatusText(e.Status))
	}
}

// hintAtUnavailableProvider warns if the route's identity provider is unavailable. The probe skips authentication, so it can succeed
// where a real request would fail.
func (e *explainer) hintAtUnavailableProvider() {
	if e.Outcome != Backend {
		return
	}
	for _, p := range e.Problems {
		if p.Reason == string(problem.ProviderUnavailable) {
			e.addHint("requests that need a login or a token may get 503, because an identity provider is unavailable; see the messages below")
			return
		}
	}
}

func (e *explainer) explainFilterResponse(note string) {
	if e.Status < http.StatusBadRequest {
		e.Outcome = DirectResponse
		return
	}
	e.Reason = FilterRefused
	e.Why = note
}

func (e *explainer) allowListAdmits(client string) bool {
	route := e.modelRoute()
	address, err := netip.ParseAddr(client)
	if route == nil || err != nil {
		return false
	}
	return slices.ContainsFunc(e.Result.Model.Clients, func(list *model.IPAllowList) bool {
		return list.ID == route.Clients && list.Contains(address)
	})
}

// Behind a trusted proxy, address can differ from the connection's source address.
func (e *explainer) explainClientRefused(address string) {
	e.Reason = ClientRefused
	e.Why = fmt.Sprintf("client %s is not among the addresses that %s %s/%s lets in (allowlist-source-range, denylist-source-range)",
		address, e.Source.Kind, e.Source.Namespace, e.Source.Name)
	if address != e.Request.Client {
		e.addHint("the client IP was supplied by a trusted proxy; the connection itself comes from %s", e.Request.Client)
	}
	if e.input.clientOmitted {
		e.addHint("no client IP was given, so an unassigned address was used; set one with --client")
	}
}

func (e *explainer) explainInvalidRequest() {
	e.Reason = Refused
	e.Why = fmt.Sprintf("nginx refuses the request before routing it (%d %s): "+
		"its request line, Host or headers are not well-formed, or too large", e.Status, http.StatusText(e.Status))
	if e.Status == http.StatusMethodNotAllowed {
		e.Why = "nginx does not accept the method " + e.input.method
	}
}

func (e *explainer) explainNoHost(entryIsUnreadable bool) { //nolint:revive // an observed fact, not a switch
	name := e.Request.Host
	if entryIsUnreadable {
		e.Reason = HostUnusable
		e.Why = fmt.Sprintf("the proxy cannot read its entry for host %q; 'headgate status' shows the worker's error", name)
		return
	}
	if e.Status == http.StatusServiceUnavailable {
		e.Reason = NotLoaded
		e.Why = "the proxy has received no routes since it started, and answers 503 until they arrive; " +
			"'headgate status' shows what the daemon is waiting for"
		return
	}
	e.Reason = HostNotFound
	e.Why = fmt.Sprintf("no served Ingress or route matches host %q, and there is no catch-all rule", name)
	e.hintAtUnservedIngresses()
	e.hintAtOneLabelWildcards(name)
}

// hintAtOneLabelWildcards points out an Ingress wildcard that only seems to match: *.example.com does not cover a.b.example.com.
func (e *explainer) hintAtOneLabelWildcards(name string) {
	_, parent, found := strings.Cut(name, ".")
	if !found || e.Result == nil {
		return
	}
	for _, h := range e.Result.Model.Hosts {
		wildcardDomain, isWildcard := strings.CutPrefix(string(h.Name), "*.")
		isIngressOfSameClass := h.Listener == "" && string(h.Class) == e.Class // Only the hosts of Gateways have a listener.
		isSeveralLabelsBelow := wildcardDomain != parent && strings.HasSuffix(name, "."+wildcardDomain)
		if isWildcard && isIngressOfSameClass && isSeveralLabelsBelow {
			e.addHint("host *.%s matches only one DNS label: it serves x.%[1]s, not %s", wildcardDomain, name)
		}
	}
}

func (e *explainer) explainNoMatchingPath(regexError string) {
	hostText := fmt.Sprintf("host %q", e.Host.Name)
	if e.Host.Name == "" {
		hostText = "the entry for any host"
	}
	if regexError != "" {
		e.Reason = RegexFailed
		e.Why = fmt.Sprintf("a regular expression of %s cannot be run on this path: %s", hostText, regexError)
		return
	}
	e.Reason = PathNotFound
	e.Why = fmt.Sprintf("no rule of %s matches path %q", hostText, e.Request.Path)
	h := e.modelHost()
	if h == nil {
		return
	}
	const maxRules = 10
	var rules []string
	for i, r := range h.Routes {
		if i == maxRules {
			rules = append(rules, fmt.Sprintf("and %d more", len(h.Routes)-maxRules))
			break
		}
		rules = append(rules, string(r.Match.Path.Type)+" "+r.Match.Path.Value)
	}
	e.addHint("its rules are: %s", strings.Join(rules, ", "))
	e.hintAtUnservedIngresses()
}

func (e *explainer) hintAtUnservedIngresses() {
	if e.Result == nil {
		return
	}
	for _, candidate := range e.ingressesOfHost() {
		if _, isServed := slices.BinarySearchFunc(e.Result.ServedObjects[ingress.Kind], candidate.Key, snapshot.Key.Compare); isServed {
			continue
		}
		class := candidate.Annotations["kubernetes.io/ingress.class"]
		if name := candidate.Spec.IngressClassName; name != nil && *name != "" {
			class = *name
		}
		why := fmt.Sprintf("its class is %s, and no IngressClass of that name selects this gateway", class)
		if class == "" {
			why = "it names no class; write spec.ingressClassName: a default IngressClass counts only when an Ingress is created"
		}
		e.addHint("Ingress %s has this hostname, but is not served: %s", candidate.Key, why)
	}
}

func (e *explainer) explainNoEndpoints() {
	e.Reason = NoEndpoints
	source := e.Source
	service := fmt.Sprintf("Service %s", source.ServiceKey())
	if port := source.Port; port != "" {
		service += " port " + port
	}
	e.Why = service + " has no ready endpoint"
	if e.Snapshot == nil {
		return
	}
	endpointSlices := e.endpointSlicesOf(source)
	if len(endpointSlices) == 0 {
		e.addHint("the Service has no EndpointSlice: its selector is missing, or matches no pod")
		return
	}
	total, ready := 0, 0
	for _, slice := range endpointSlices {
		for _, endpoint := range slice.Endpoints {
			total++
			if endpoint.Ready {
				ready++
			}
		}
	}
	e.addHint("its EndpointSlices hold %d endpoints, %d of them ready", total, ready)
	if ready > 0 {
		e.addHint("the ready endpoints have no port of that name, or headgate refuses their addresses")
	}
}

func (m Match) String() string {
	if m.Type == fallbackMatchType {
		return "none; the oldest Ingress of the host answers"
	}
	matchType := m.Type
	if matchType == string(model.PathRegex) {
		matchType = "regular expression"
	}
	text := matchType + " " + m.Path
	if m.When != "" {
		text += ", " + m.When
	}
	return text
}
