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

// The reasons of listeners of Gateways.
const (
	Misdirected      Reason = "Misdirected"      // the host belongs to another listener than the TLS handshake
	ConnectionClosed Reason = "ConnectionClosed" // the connection is closed without an answer
)

// Gateway is the listener of a Gateway that takes the request. Objects are named "namespace/name".
type Gateway struct {
	// Name is "" if the daemon does not know the Gateway of a ListenerSet.
	Name        string `json:"name"`
	ListenerSet string `json:"listenerSet,omitempty"`
	Listener    string `json:"listener"`
}

func (e *explainer) nameListener(id model.ListenerID) {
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

// object returns nil if it is not known.
func (e *explainer) object(s *Source) snapshot.Object {
	kind, known := snapshot.KindNamed(s.Kind)
	if !known || e.Snapshot == nil {
		return nil
	}
	return kind.Find(e.Snapshot, snapshot.Key{Namespace: s.Namespace, Name: s.Name})
}

// nameSource adds where the object stands.
func (e *explainer) nameSource(s Source) {
	e.Source = &s
	if o := e.object(e.Source); o != nil {
		s.Origin = o.Metadata().Origin
	}
}

// nameRule adds the rule of an HTTPRoute or GRPCRoute, and the backends that share its requests.
func (e *explainer) nameRule() {
	r := e.modelRoute()
	if r == nil || r.Rule == 0 {
		return
	}
	e.Source.Rule = r.RuleField()
	route := e.object(e.Source)
	version := ""
	routeKey := snapshot.Key{Namespace: e.Source.Namespace, Name: e.Source.Name}
	if s := gatewayapi.FindStatus(gatewayapi.StatusesOf(e.Result.Report).Routes[e.Source.Kind], routeKey); s != nil && s.Fallback != nil {
		route = s.Fallback
		version = " of " + gatewayapi.ServedRules(s.Fallback)
	}
	if name := gatewayapi.RuleName(route, int(r.Rule)-1); name != "" {
		e.Source.Rule += " (" + name + ")"
	}
	e.Source.Rule += version
	if r.Variant.Number == 0 {
		return
	}
	routes := e.modelHost().Routes
	var shares []string
	for _, v := range model.Variants(routes[slices.Index(routes, r)+1-int(r.Variant.Number):]) {
		to := "an error"
		if v.Elsewhere() {
			to = "a redirect"
		} else if len(v.Backends) > 0 {
			to = string(v.Backends[0].Upstream)
		}
		shares = append(shares, fmt.Sprintf("%d to %s", v.Variant.Weight, to))
	}
	e.hint("the rule shares its requests by weight, and this is one pick: %s", strings.Join(shares, ", "))
}

func (e *explainer) refusedByListener() {
	r := e.seen.Router
	switch e.Reason, e.Why = HostNotFound, r.Refusal; {
	case r.Closed:
		e.Status = 0
		e.Reason = ConnectionClosed
		e.Why = "the connection is closed: " + r.Refusal
	case e.Status == http.StatusMisdirectedRequest:
		e.Reason = Misdirected
	}
}

// noRuleOnListener lists the matches that were tried, those of less specific host names too.
func (e *explainer) noRuleOnListener() {
	id := model.ListenerID(e.seen.Router.Listener)
	if e.Host == nil {
		e.Reason = HostNotFound
		e.Why = fmt.Sprintf("no route that is attached to %s serves host %q", id.Describe(), e.Request.Host)
		return
	}
	e.Reason = PathNotFound
	e.Why = fmt.Sprintf("no rule for host %q matches path %q with this method, these headers and this query", e.Request.Host, e.Request.Path)
	if e.Result == nil {
		return
	}
	var matches []string
	for _, h := range e.hostsOn(id, e.Request.Host) {
		for _, r := range h.Routes {
			if !r.Variant.Follows() {
				matches = append(matches, model.Match{Path: r.Match.Path, When: redact.Hider(redact.Blank).Conditions(r.Match.When)}.String())
			}
		}
	}
	if more := len(matches) - mostListed; more > 0 {
		matches = append(matches[:mostListed], fmt.Sprintf("and %d more", more))
	}
	e.hint("its rules are: %s", strings.Join(matches, "; "))
}

// gatewayProblems adds, for a request that has met no route, the problems of the listeners and routes that are written for it.
func (e *explainer) gatewayProblems() {
	if e.Result == nil || e.Snapshot == nil || e.Source != nil {
		return
	}
	port := cmp.Or(e.asked.port, defaultPort(e.asked.scheme))
	name := model.HostName(e.asked.hostName())
	e.portProblems(func(p problem.Problem) bool {
		key := claim.Key{Kind: p.Object.Kind, Key: snapshot.Key{Namespace: p.Object.Namespace, Name: p.Object.Name}}
		return gatewayapi.MayPrevent(e.Snapshot, key, p.Field, name, port) && !slices.Contains(e.Problems, assemble.Problem(p))
	})
}
