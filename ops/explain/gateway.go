package explain

import (
	"cmp"
	"fmt"
	"net/http"
	"slices"
	"strings"

	"headgate/gateway/claim"
	"headgate/gateway/model"
	"headgate/gateway/problem"
	"headgate/gateway/redact"
	"headgate/gateway/snapshot"
	"headgate/gateway/translate/gatewayapi"
	"headgate/sync/assemble"
)

// `headgate explain` sends a probe request through the proxy, and tells the user how it was routed. This file adds the details for Gateway
// API. The explainer e combines three things:
//   - e.probeResult is the proxy's report about the probe.
//   - e.Snapshot holds the daemon's Kubernetes objects, and e.Result holds the routing model and statuses built from them.
//     e.modelHost and e.modelRoute look up the host and the route that the probe has matched in that model.
//   - e.Gateway, e.Source, e.Reason, e.Why and e.Status belong to the explanation that is being written.

// These reasons for a failed request only occur on the listeners of Gateway API Gateways.
const (
	Misdirected      Reason = "Misdirected"      // the Host header and the TLS server name select different listeners
	ConnectionClosed Reason = "ConnectionClosed" // the connection is closed without a response
)

// Gateway identifies the Gateway listener that receives the request being explained. Objects are named "namespace/name".
type Gateway struct {
	// Name is "" if the daemon does not know the Gateway of a ListenerSet.
	Name        string `json:"name"`
	ListenerSet string `json:"listenerSet,omitempty"`
	Listener    string `json:"listener"`
}

// addGatewayListener sets e.Gateway. If a ListenerSet owns the listener, the parent Gateway is taken from the ListenerSet's status.
func (e *explainer) addGatewayListener(id model.ListenerID) {
	if id == "" {
		return
	}
	owner, name := id.Owner()
	key := snapshot.Key{Namespace: owner.Namespace, Name: owner.Name}
	if owner.Kind == gatewayapi.KindGateway {
		e.Gateway = &Gateway{Name: key.String(), Listener: name}
		return
	}
	e.Gateway = &Gateway{ListenerSet: key.String(), Listener: name}
	if e.Result == nil { // The daemon has not read the Kubernetes objects yet.
		return
	}
	for _, set := range gatewayapi.StatusesOf(e.Result.Report).ListenerSets {
		if set.Key == key {
			e.Gateway.Name = set.Gateway.String()
		}
	}
}

// findSourceObject returns the Kubernetes object that s refers to, or nil if the daemon does not know it.
func (e *explainer) findSourceObject(s *Source) snapshot.Object {
	kind, known := snapshot.KindNamed(s.Kind)
	if !known || e.Snapshot == nil {
		return nil
	}
	return kind.Find(e.Snapshot, snapshot.Key{Namespace: s.Namespace, Name: s.Name})
}

// addSource records the "source" of the matching route: the Kubernetes object that defines it. Its Origin is the manifest file, if any.
func (e *explainer) addSource(s Source) {
	e.Source = &s
	if o := e.findSourceObject(e.Source); o != nil {
		e.Source.Origin = o.Metadata().Origin
	}
}

// addRule records which rule of an HTTPRoute or GRPCRoute matched. If the rule splits its traffic by weight, a hint lists the shares.
func (e *explainer) addRule() {
	matched := e.modelRoute()
	// matched.Rule is the number of the rule in its HTTPRoute or GRPCRoute, starting at 1. It is 0 for an Ingress.
	if matched == nil || matched.Rule == 0 {
		return
	}
	e.Source.Rule = matched.RuleField() // such as "spec.rules[0]"
	routeObject := e.findSourceObject(e.Source)
	versionSuffix := ""
	routeKey := snapshot.Key{Namespace: e.Source.Namespace, Name: e.Source.Name}
	statuses := gatewayapi.StatusesOf(e.Result.Report).Routes[e.Source.Kind]
	// If an edit has made the object invalid, headgate keeps serving its last good version, which the status holds in Fallback. The rule
	// number then refers to that version, so look up the rule's name there.
	if s := gatewayapi.FindStatus(statuses, routeKey); s != nil && s.Fallback != nil {
		routeObject = s.Fallback
		versionSuffix = " of " + gatewayapi.DescribeServedRules(s.Fallback) // " of the last valid rules (generation 3)"
	}
	ruleIndex := int(matched.Rule) - 1
	if name := gatewayapi.RuleName(routeObject, ruleIndex); name != "" {
		e.Source.Rule += " (" + name + ")"
	}
	e.Source.Rule += versionSuffix
	if splitsTraffic := matched.Variant.Number > 0; splitsTraffic {
		e.hintAtTrafficSplit(matched)
	}
}

// hintAtTrafficSplit lists the shares of a rule that splits its traffic by weight. In the model, each share is a route of its own, called a
// variant.
func (e *explainer) hintAtTrafficSplit(matched *model.Route) {
	routes := e.modelHost().Routes
	// The variants of a rule are adjacent and numbered from 1. So if variant 3 has matched, the first variant is two places before it.
	firstVariant := slices.Index(routes, matched) - (int(matched.Variant.Number) - 1)
	var shares []string
	// model.Variants returns the variants of the rule with which the list begins.
	for _, variant := range model.Variants(routes[firstVariant:]) {
		destination := "an error"
		if variant.RespondsItself() {
			destination = "a redirect"
		} else if len(variant.Backends) > 0 {
			destination = string(variant.Backends[0].Upstream)
		}
		shares = append(shares, fmt.Sprintf("%d to %s", variant.Variant.Weight, destination))
	}
	e.addHint("the rule shares its requests by weight, and this is one pick: %s", strings.Join(shares, ", "))
}

// explainListenerRefusal sets the reason for a request that was rejected while its listener was chosen, before any route was tried.
func (e *explainer) explainListenerRefusal() {
	routing := e.probeResult.Router
	e.Reason = HostNotFound // the default, if neither case below applies
	e.Why = routing.ListenerRefusal
	switch {
	case routing.ClosesConnection:
		e.Status = 0 // There is no response.
		e.Reason = ConnectionClosed
		e.Why = "the connection is closed: " + routing.ListenerRefusal
	case e.Status == http.StatusMisdirectedRequest:
		e.Reason = Misdirected
	}
}

// explainNoRuleOnListener sets the reason for a request that matches no rule on its listener. A hint lists the rules that were tried,
// including the rules of less specific hostnames such as wildcards.
func (e *explainer) explainNoRuleOnListener() {
	listenerID := model.ListenerID(e.probeResult.Router.Listener)
	if hostMatched := e.Host != nil; !hostMatched {
		e.Reason = HostNotFound
		e.Why = fmt.Sprintf("no route that is attached to %s serves host %q", listenerID.Describe(), e.Request.Host)
		return
	}
	e.Reason = PathNotFound
	e.Why = fmt.Sprintf("no rule for host %q matches path %q with this method, these headers and this query", e.Request.Host, e.Request.Path)
	if e.Result == nil {
		return
	}
	var matches []string
	for _, h := range e.hostsOn(listenerID, e.Request.Host) { // the listener's virtual hosts that match the hostname
		for _, r := range h.Routes {
			if !r.Variant.ContinuesRule() { // A rule with a traffic split has one route for each share. List only the first.
				// The conditions on headers and query parameters may have secret values. Blank those out.
				conditions := redact.Hider(redact.Blank).Conditions(r.Match.When)
				matches = append(matches, model.Match{Path: r.Match.Path, When: conditions}.String())
			}
		}
	}
	if more := len(matches) - maxListed; more > 0 {
		matches = append(matches[:maxListed], fmt.Sprintf("and %d more", more))
	}
	e.addHint("its rules are: %s", strings.Join(matches, "; "))
}

// addGatewayProblems helps with a request that matched no route. It adds the problems of the listeners and routes that were meant to
// serve the request's hostname and port.
func (e *explainer) addGatewayProblems() {
	routeMatched := e.Source != nil
	if e.Result == nil || e.Snapshot == nil || routeMatched {
		return
	}
	port := cmp.Or(e.input.port, defaultPort(e.input.scheme)) // e.input is the URL that the user has asked about.
	name := model.HostName(e.input.hostName())
	// Add each problem that may keep the hostname and port from being served, unless it is listed already.
	e.addMatchingProblems(func(p problem.Problem) bool {
		key := claim.Key{Kind: p.Object.Kind, Key: snapshot.Key{Namespace: p.Object.Namespace, Name: p.Object.Name}}
		if !gatewayapi.MayPreventServing(e.Snapshot, key, p.Field, name, port) {
			return false
		}
		asListed := assemble.Problem(p) // the form in which e.Problems holds a problem
		return !slices.Contains(e.Problems, asListed)
	})
}
