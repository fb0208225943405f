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
	if e.Result == nil {
		return
	}
	for _, set := range gatewayapi.StatusesOf(e.Result.Report).ListenerSets {
		if set.Key == key {
			e.Gateway.Name = set.Gateway.String()
		}
	}
}

func (e *explainer) findSourceObject(s *Source) snapshot.Object {
	kind, known := snapshot.KindNamed(s.Kind)
	if !known || e.Snapshot == nil {
		return nil
	}
	return kind.Find(e.Snapshot, snapshot.Key{Namespace: s.Namespace, Name: s.Name})
}

func (e *explainer) addSource(s Source) {
	e.Source = &s
	if o := e.findSourceObject(e.Source); o != nil {
		e.Source.Origin = o.Metadata().Origin
	}
}

func (e *explainer) addRule() {
	matched := e.modelRoute()
	if matched == nil || matched.Rule == 0 {
		return
	}
	e.Source.Rule = matched.RuleField()
	routeObject := e.findSourceObject(e.Source)
	versionSuffix := ""
	routeKey := snapshot.Key{Namespace: e.Source.Namespace, Name: e.Source.Name}
	statuses := gatewayapi.StatusesOf(e.Result.Report).Routes[e.Source.Kind]
	// If an edit has made the object invalid, headgate keeps serving its last good version, which the status holds in Fallback. The rule
	// number then refers to that version, so look up the rule's name there.
	if s := gatewayapi.FindStatus(statuses, routeKey); s != nil && s.Fallback != nil {
		routeObject = s.Fallback
		versionSuffix = " of " + gatewayapi.DescribeServedRules(s.Fallback)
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

func (e *explainer) hintAtTrafficSplit(matched *model.Route) {
	routes := e.modelHost().Routes
	// The variants of a rule are adjacent and numbered from 1. So if variant 3 has matched, the first variant is two places before it.
	firstVariant := slices.Index(routes, matched) - (int(matched.Variant.Number) - 1)
	var shares []string
	for _, variant := range model.Variants(routes[firstVariant:]) {
		destination := "an error"
		if variant.RespondsItself() {
			destination = "a redirect"
		} else if len(variant.Backends) > 0 {
			destination = string(variant.Backends[0].Upstream)
		}
		shares = append(shares, fmt.Sprintf("%d to %s", variant.Variant.Weight, destination))
	}
	e.addHint("the rule splits its requests by weight, so this is only one possible result: %s", strings.Join(shares, ", "))
}

func (e *explainer) explainListenerRefusal() {
	routing := e.probeResult.Router
	e.Reason = HostNotFound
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
	for _, h := range e.hostsOn(listenerID, e.Request.Host) {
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

func (e *explainer) addGatewayProblems() {
	routeMatched := e.Source != nil
	if e.Result == nil || e.Snapshot == nil || routeMatched {
		return
	}
	port := cmp.Or(e.input.port, defaultPort(e.input.scheme))
	name := model.HostName(e.input.hostName())
	e.addMatchingProblems(func(p problem.Problem) bool {
		key := claim.Key{Kind: p.Object.Kind, Namespace: p.Object.Namespace, Name: p.Object.Name}
		if !gatewayapi.MayPreventServing(e.Snapshot, key, p.Field, name, port) {
			return false
		}
		asListed := assemble.Problem(p)
		return !slices.Contains(e.Problems, asListed)
	})
}
