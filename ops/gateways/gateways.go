// Package gateways lists the Gateway API Gateways with their addresses, listeners and routes, and says whether each is being served.
// It uses the statuses that this host computes, so it also works for objects from manifest files. `headgate gateways` prints the list.
package gateways

import (
	"slices"
	"strings"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"

	"headgate/api/admin"
	"headgate/gateway/claim"
	"headgate/gateway/compose"
	"headgate/gateway/model"
	"headgate/gateway/problem"
	"headgate/gateway/translate/gatewayapi"
	"headgate/sync/assemble"
)

// State sums up the conditions of an object.
type State string

// The states.
const (
	Serving    State = "serving"
	Degraded   State = "degraded" // a part of it is not served
	NotServing State = "not serving"
)

// Verdict is the state of an object, together with the status conditions that report a fault or a warning.
type Verdict struct {
	State      State       `json:"state"`
	Conditions []Condition `json:"conditions,omitempty"`
	// Problem describes an error that no condition shows, for example that an older route gets all connections.
	Problem string `json:"problem,omitempty"`
}

// Condition is a Gateway API status condition.
type Condition struct {
	Type    string `json:"type"`
	Status  string `json:"status"`
	Reason  string `json:"reason"`
	Message string `json:"message"`
}

// List holds the Gateways, sorted by name. All objects in it are named "namespace/name". An object's Origin is its position in a
// manifest file, such as "shop.yaml:12". It is empty for an object from the Kubernetes API.
type List struct {
	Gateways []Gateway `json:"gateways" nullable:"false"`
}

// Gateway describes a Gateway whose GatewayClass belongs to headgate.
type Gateway struct {
	Name   string `json:"name"`
	Origin string `json:"origin,omitempty"`
	Class  string `json:"class"`
	Verdict
	// OnHosts is true if the Gateway is served on the edge hosts' own addresses.
	OnHosts   bool      `json:"onHosts"`
	Addresses []Address `json:"addresses,omitempty"`
	// Listeners also includes the listeners of the Gateway's ListenerSets.
	Listeners    []Listener `json:"listeners,omitempty"`
	ListenerSets []Part     `json:"listenerSets,omitempty"`
	// Routes starts with the routes that are not served, and may be truncated by Query.Routes. RouteCount is the full number.
	Routes     []Route `json:"routes,omitempty"`
	RouteCount int     `json:"routeCount"`
	// Policies are the BackendTLSPolicies of the Services that it routes to.
	Policies []Part `json:"policies,omitempty"`
}

// Address is an address that a Gateway has or has requested. If the request was denied, Refused gives the reason.
type Address struct {
	Value   string `json:"value"`
	Refused string `json:"refused,omitempty"`
}

// Part is a ListenerSet or BackendTLSPolicy that belongs to a Gateway.
type Part struct {
	Name string `json:"name"`
	Verdict
}

// Listener is one entry of spec.listeners.
type Listener struct {
	// ID is the identifier by which `headgate routes` refers to this listener.
	ID             model.ListenerID `json:"id"`
	Name           string           `json:"name"`
	ListenerSet    string           `json:"listenerSet,omitempty"`
	Protocol       string           `json:"protocol"`
	Port           int32            `json:"port"`
	Hostname       string           `json:"hostname,omitempty"`
	AttachedRoutes int32            `json:"attachedRoutes"`
	Verdict
}

// Route is a route whose parentRefs include the Gateway or one of its ListenerSets.
type Route struct {
	Kind   string `json:"kind"`
	Name   string `json:"name"`
	Origin string `json:"origin,omitempty"`
	// Listeners names the listeners to which the route is attached.
	Listeners []string `json:"listeners,omitempty"`
	Verdict
}

// Query filters the list of Gateways.
type Query struct {
	Name   string `query:"name" doc:"List only the Gateways of this namespace, or the one Gateway namespace/name."`
	Routes int    `query:"routes" doc:"Maximum number of routes to list for each Gateway; all by default."`
}

func summarizeConditions(conditions []metav1.Condition, requiredType string) Verdict {
	v := Verdict{State: Serving}
	for _, c := range conditions {
		if isHealthyCondition(&c) {
			continue
		}
		if c.Type == requiredType && c.Status != metav1.ConditionTrue {
			v.State = NotServing
		} else if v.State == Serving && !isWarningCondition(&c) {
			v.State = Degraded
		}
		condition := Condition{Type: c.Type, Status: string(c.Status), Reason: c.Reason, Message: c.Message}
		if !slices.Contains(v.Conditions, condition) {
			v.Conditions = append(v.Conditions, condition)
		}
	}
	return v
}

// isHealthyCondition relies on a convention of Gateway API: a healthy condition repeats its type as its reason, as in Accepted/Accepted.
// The type Conflicted is an exception, and has the reason NoConflicts.
func isHealthyCondition(c *metav1.Condition) bool {
	return c.Reason == c.Type || c.Reason == string(gatewayv1.ListenerReasonNoConflicts)
}

// isWarningCondition reports whether a condition is listed without making its object Degraded.
func isWarningCondition(c *metav1.Condition) bool {
	return c.Type == string(gatewayv1.ListenerConditionOverlappingTLSConfig) ||
		c.Type == string(gatewayv1.GatewayConditionInsecureFrontendValidationMode)
}

const programmedCondition = string(gatewayv1.GatewayConditionProgrammed)

type listBuilder struct {
	problems          []problem.Problem
	gatewayByParent   map[claim.Key]*Gateway // the key is a Gateway or one of its ListenerSets
	gatewayByListener map[model.ListenerID]*Gateway
	notServing        map[model.ListenerID]bool
	// maxRoutes is Query.Routes. No more routes of one state are kept, since the others would be cut off after sorting.
	maxRoutes  int
	keptRoutes map[routeGroup]int
}

type routeGroup struct {
	gateway *Gateway
	state   State
}

// Of lists the Gateways that match q.
func Of(result *compose.Result, q Query) List {
	statuses := gatewayapi.StatusesOf(result.Report)
	builder := listBuilder{
		problems:          result.Problems,
		gatewayByParent:   map[claim.Key]*Gateway{},
		gatewayByListener: map[model.ListenerID]*Gateway{},
		notServing:        map[model.ListenerID]bool{},
		maxRoutes:         q.Routes,
		keptRoutes:        map[routeGroup]int{},
	}
	var found []*Gateway
	for _, s := range statuses.Gateways {
		if q.Name == "" || q.Name == s.Namespace || q.Name == s.String() {
			found = append(found, builder.addGateway(s))
		}
	}
	for _, s := range statuses.ListenerSets {
		builder.addListenerSet(s)
	}
	for _, kind := range gatewayapi.RouteKinds() {
		for _, s := range statuses.Routes[kind] {
			builder.addRoute(kind, s)
		}
	}
	for _, s := range statuses.Policies {
		for _, a := range s.Status.Ancestors {
			if g := builder.gatewayByParent[gatewayapi.ParentKey(s.Namespace, a.AncestorRef)]; g != nil {
				g.Policies = append(g.Policies, Part{
					Name: s.String(), Verdict: summarizeConditions(a.Conditions, string(gatewayv1.PolicyConditionAccepted)),
				})
			}
		}
	}
	list := List{Gateways: []Gateway{}}
	for _, g := range found {
		finishGateway(g, q.Routes)
		list.Gateways = append(list.Gateways, *g)
	}
	return list
}

// A maxRoutes of 0 keeps all routes.
func finishGateway(g *Gateway, maxRoutes int) {
	// A Gateway that cannot get a newly requested address has Programmed=False, and so starts out as NotServing. If a listener still serves on
	// the previous address, the Gateway is only Degraded.
	anyListenerServes := slices.ContainsFunc(g.Listeners, func(listener Listener) bool { return listener.State != NotServing })
	if g.State == NotServing && anyListenerServes {
		g.State = Degraded
	}
	worstFirst := []State{NotServing, Degraded, Serving}
	slices.SortStableFunc(g.Routes, func(a, b Route) int { return slices.Index(worstFirst, a.State) - slices.Index(worstFirst, b.State) })
	if maxRoutes > 0 {
		g.Routes = g.Routes[:min(maxRoutes, len(g.Routes))]
	}
}

// s.Listeners holds the specs of the listeners, in the order of their statuses.
func (builder listBuilder) addGateway(s *gatewayapi.Status[gatewayv1.GatewayStatus]) *Gateway {
	g := &Gateway{
		Name: s.String(), Origin: s.Origin, Class: string(s.Gateway.Spec.GatewayClassName),
		Verdict: summarizeConditions(s.Status.Conditions, programmedCondition), OnHosts: s.OnHosts,
	}
	for _, a := range s.Status.Addresses {
		g.Addresses = append(g.Addresses, Address{Value: a.Value})
	}
	for _, requested := range s.RequestedAddresses {
		if requested.Refused != "" && requested.Value != "" {
			g.Addresses = append(g.Addresses, Address(requested))
		}
	}
	key := claim.Key{Kind: gatewayapi.KindGateway, Key: s.Key}
	builder.gatewayByParent[key] = g
	for i, status := range s.Status.Listeners {
		builder.addListener(key, s.Listeners[i], status)
	}
	return g
}

func (builder listBuilder) addListenerSet(s *gatewayapi.Status[gatewayv1.ListenerSetStatus]) {
	g := builder.gatewayByParent[claim.Key{Kind: gatewayapi.KindGateway, Key: s.Gateway.Key}]
	if g == nil {
		return
	}
	key := claim.Key{Kind: gatewayapi.KindListenerSet, Key: s.Key}
	builder.gatewayByParent[key] = g
	g.ListenerSets = append(g.ListenerSets, Part{
		Name: s.String(), Verdict: summarizeConditions(s.Status.Conditions, programmedCondition),
	})
	for i, status := range s.Status.Listeners {
		builder.addListener(key, s.Listeners[i], gatewayv1.ListenerStatus(status))
	}
}

func (builder listBuilder) addListener(owner claim.Key, spec gatewayv1.Listener, status gatewayv1.ListenerStatus) {
	listener := Listener{
		ID: model.NewListenerID(owner.Kind, owner.Namespace, owner.Name, string(spec.Name)), Name: string(spec.Name),
		Protocol: string(spec.Protocol), Port: spec.Port, AttachedRoutes: status.AttachedRoutes,
		Verdict: summarizeConditions(status.Conditions, programmedCondition),
	}
	if spec.Hostname != nil {
		listener.Hostname = string(*spec.Hostname)
	}
	if owner.Kind == gatewayapi.KindListenerSet {
		listener.ListenerSet = owner.Key.String()
	}
	g := builder.gatewayByParent[owner]
	g.Listeners = append(g.Listeners, listener)
	if builder.maxRoutes == 0 { // append grows a long list only by a quarter, and so would allocate five times its final size.
		g.Routes = slices.Grow(g.Routes, int(status.AttachedRoutes))
	}
	if builder.gatewayByListener[listener.ID] == nil { // If a manifest has two listeners of the same name, the first one counts.
		builder.gatewayByListener[listener.ID] = g
		builder.notServing[listener.ID] = listener.State == NotServing
	}
}

// addRoute adds a route to each of its Gateways once, even if several of its parentRefs lead to the same Gateway.
func (builder listBuilder) addRoute(kind string, s *gatewayapi.Status[gatewayv1.RouteStatus]) {
	conditionsByGateway := map[*Gateway][]metav1.Condition{}
	for _, p := range s.Status.Parents {
		if g := builder.gatewayByParent[gatewayapi.ParentKey(s.Namespace, p.ParentRef)]; g != nil {
			faults := conditionsByGateway[g]
			for i := range p.Conditions {
				if !isHealthyCondition(&p.Conditions[i]) {
					faults = append(faults, p.Conditions[i])
				}
			}
			conditionsByGateway[g] = faults
		}
	}
	problems := assemble.ProblemsOf(builder.problems, kind, s.Namespace, s.Name)
	// The conditions do not show every error of a route. For example, they do not show that an older route gets all its connections. Skip
	// the errors in parentRefs, which the conditions always show.
	otherErrorIndex := slices.IndexFunc(problems, func(p admin.Problem) bool {
		return !p.Warning && !strings.HasPrefix(p.Field, "spec.parentRefs[")
	})
	for g := range conditionsByGateway {
		const noRequiredCondition = "" // No condition makes a route NotServing. Only the lack of a serving listener does, below.
		r := Route{Kind: kind, Name: s.String(), Origin: s.Origin, Verdict: summarizeConditions(conditionsByGateway[g], noRequiredCondition)}
		hasServingListener := false
		// The route may be attached to listeners of several Gateways.
		for _, id := range s.AttachedListeners {
			if builder.gatewayByListener[id] != g {
				continue
			}
			_, listenerName := id.Owner()
			r.Listeners = append(r.Listeners, listenerName)
			if !builder.notServing[id] {
				hasServingListener = true
			}
		}
		if r.State == Serving && otherErrorIndex >= 0 {
			r.State = Degraded
			r.Problem = problems[otherErrorIndex].Message
		}
		if !hasServingListener {
			r.State = NotServing
		}
		builder.countAndKeep(g, r)
	}
}

func (builder listBuilder) countAndKeep(g *Gateway, r Route) {
	g.RouteCount++
	if builder.maxRoutes > 0 {
		group := routeGroup{g, r.State}
		if builder.keptRoutes[group] == builder.maxRoutes {
			return
		}
		builder.keptRoutes[group]++
	}
	g.Routes = append(g.Routes, r)
}
