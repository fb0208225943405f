package framework

import (
	"cmp"
	"encoding/json"
	"maps"
	"slices"
	"strings"

	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"

	"headgate/gateway/snapshot"
	"headgate/migrate/report"
)

// This file copies the Gateways and routes of the old gateway product, such as Traefik, so that headgate can serve the copies beside the
// originals.

const policyGroup = "headgate.io"

func (c *Conversion) ownsGateway(o *Object) bool {
	className := o.Get("spec.gatewayClassName").peekText()
	classIsOurs, classInInput := c.ownsClass("GatewayClass", className)
	if owner := c.owners[o]; owner != nil {
		return owner == c
	}
	if classInInput {
		return classIsOurs
	}
	// Without the class, ownsClass has guessed from its name.
	if classIsOurs {
		return true
	}
	productWords := strings.Fields("cilium istio nginx traefik kong contour headgate gateway-api gke kgateway agentgateway")
	if containsAny(className, productWords) {
		return false
	}
	return slices.ContainsFunc(c.product.Kinds, func(k Kind) bool {
		_, isPolicy := snapshot.ForeignKind(k.Group+"/v1", k.Kind)
		return isPolicy && len(c.Objects(k.Kind)) > 0
	})
}

func (c *Conversion) copyGatewayAPI() {
	for _, o := range c.Objects("Gateway") {
		if c.ownsGateway(o) {
			c.owners[o] = c
			g := &Gateway{Source: o, Namespace: o.Namespace, Name: o.Name, From: []Field{o.Field}, Annotations: map[string]string{}}
			g.listenersBySet = map[*Object][]gatewayv1.Listener{}
			servedSpec(o).Decode(&g.Spec)
			dropCoreGroup(g.Spec.Listeners)
			c.closeForParameters(g)
			reportPassedOn(o.Get("spec.infrastructure.annotations"))
			c.gateways = append(c.gateways, g)
		}
	}
	for _, o := range c.Objects("ListenerSet") {
		if g, _ := c.findParent(o, o.Get("spec.parentRef")); g != nil {
			c.owners[o] = c
			g.listenerSets = append(g.listenerSets, o)
			g.From = append(g.From, o.Field) // Findings about the ListenerSet also affect the Gateway.
			o.Key("spec").MarkConverted()    // The spec has only parentRef and listeners, which are copied.
			var listeners []gatewayv1.Listener
			servedSpec(o).Key("listeners").Decode(&listeners)
			dropCoreGroup(listeners)
			g.listenersBySet[o] = listeners
		}
	}
	for _, kind := range RouteKinds() {
		for _, o := range c.Objects(kind) {
			if !isACMESolver(o) {
				c.copyRoute(o)
			}
		}
	}
	// Policies of other products, and policies that cannot be parsed, may protect the originals. They would not protect the copies.
	c.closeForOtherPolicies()
	c.closeForUnreadablePolicies()
}

// Traefik accepts "group: core" in references to Secrets, but Gateway API does not.
func dropCoreGroup(listeners []gatewayv1.Listener) {
	for _, l := range listeners {
		if l.TLS == nil {
			continue
		}
		for i, ref := range l.TLS.CertificateRefs {
			if ref.Group != nil && *ref.Group == "core" {
				l.TLS.CertificateRefs[i].Group = nil
			}
		}
	}
}

// findParent resolves a parentRef of the object child. parent is the referenced Gateway or ListenerSet, or nil if the input lacks it.
// copied is the copy of that Gateway, or of the ListenerSet's Gateway. It is nil if the Gateway does not belong to this product.
func (c *Conversion) findParent(child *Object, ref Field) (copied *Gateway, parent *Object) {
	kind := cmp.Or(ref.Key("kind").peekText(), "Gateway")
	namespace := cmp.Or(ref.Key("namespace").peekText(), child.Namespace)
	o := c.Find(kind, namespace, ref.Key("name").peekText())
	if o == nil {
		return nil, nil
	}
	for _, g := range c.gateways {
		if g.Source == o || slices.Contains(g.listenerSets, o) {
			return g, o
		}
	}
	return nil, o
}

func (c *Conversion) copyRoute(o *Object) {
	r := &Route{Source: o, Kind: o.Kind}
	var otherParents, missingParents []Field
	for _, f := range o.Get("spec.parentRefs").Items() {
		var ref gatewayv1.ParentReference
		switch g, parent := c.findParent(o, f); {
		case g != nil:
			f.Decode(&ref)
			r.Parents = append(r.Parents, ref)
			r.Gateways = append(r.Gateways, g)
		case parent == nil && cmp.Or(f.Key("kind").peekText(), "Gateway") == "Gateway":
			missingParents = append(missingParents, f)
		default:
			otherParents = append(otherParents, f)
		}
	}
	// A route without a parent among the product's Gateways is normally skipped. But input files may simply lack the Gateway, for example if
	// Traefik's Helm chart creates it. The route is then copied if the missing Gateway seems to be the product's. In a live cluster, there is
	// nothing to guess: a missing Gateway does not exist.
	if len(r.Parents) == 0 {
		mayGuess := !c.in.IsFromCluster && c.owners[o] == nil && r.IsHTTP()
		if !mayGuess || !c.ownsMissingParent(o, missingParents) {
			return
		}
	}
	c.owners[o] = c
	for _, f := range otherParents {
		f.Note("this parent is not a Gateway of %s, so the copy leaves it out", c.product.Name)
	}
	for _, f := range missingParents {
		if len(r.Parents) > 0 {
			f.Differs("this Gateway is not in the input, so the copy of the route does not refer to it")
			continue
		}
		f.Differs("this Gateway is not in the input, so its access control is unknown; the route gets new listeners on ports 80 and 443")
		const noSecretNamespace, noSecretName = "", "" // The TLS Secret is unknown.
		r.On = []Listener{HTTP(), HTTPS(noSecretNamespace, noSecretName)}
	}
	spec := servedSpec(o)
	r.Hostnames = spec.Key("hostnames").Texts()
	for _, f := range spec.Key("rules").Items() {
		r.Rules = append(r.Rules, c.copyRule(r, f))
	}
	if len(r.Rules) == 0 {
		r.Rules = []*Rule{{From: []Field{spec.Key("rules")}}} // Gateway API's default is one rule that matches every request.
	}
	c.AddRoute(r)
}

// A Helm chart may create a Gateway that the input files lack.
func (c *Conversion) ownsMissingParent(route *Object, missingParents []Field) bool {
	if len(missingParents) == 0 {
		return false
	}
	isNamedAfterProduct := func(parent Field) bool {
		owns, _ := c.ownsClass("", parent.Key("name").peekText()) // The empty kind makes ownsClass go by the name alone.
		return owns
	}
	// A rule that refers to one of the product's API groups, as an ExtensionRef filter does, is a further hint.
	rulesJSON := report.CompactJSON(route.Get("spec.rules").value)
	isGroupInRules := func(k Kind) bool { return strings.Contains(rulesJSON, `"group":"`+k.Group+`"`) }
	return slices.ContainsFunc(missingParents, isNamedAfterProduct) ||
		c.hasProductAnnotation(route) ||
		slices.ContainsFunc(c.product.Kinds, isGroupInRules)
}

// The ExtensionRef filters of other products are not copied. They go into rule.Extensions, where the product's converter reads them.
func (c *Conversion) copyRule(r *Route, f Field) *Rule {
	rule := &Rule{From: []Field{f}}
	for _, name := range f.Keys() {
		switch part := f.Key(name); {
		case name == "matches" && r.Kind == "GRPCRoute":
			part.MarkConverted()
			rule.grpcMatches = part.value // gRPC matches do not fit into an HTTPRouteRule, so they are kept unparsed.
		case name == "filters":
			rule.copyFilters(part)
		default:
			// Decode each key separately, so that an error is reported at that key. Decoding {"timeouts": ...} into the rule sets only that one
			// field, and keeps the others.
			ruleWithOneKey := Field{object: f.object, path: part.path, value: Map{name: part.value}}
			ruleWithOneKey.Decode(&rule.HTTPRouteRule)
		}
	}
	// A product-specific filter on a single backend cannot be converted.
	for i := range rule.BackendRefs {
		rule.BackendRefs[i].Filters = slices.DeleteFunc(rule.BackendRefs[i].Filters, func(filter gatewayv1.HTTPRouteFilter) bool {
			ref := filter.ExtensionRef
			foreign := ref != nil && ref.Group != policyGroup
			if foreign {
				f.Key("backendRefs").FailClosed("the filter %s %s of a backend is not converted, and may restrict access; move it to the rule",
					ref.Kind, ref.Name)
			}
			return foreign
		})
	}
	// Remember the Services that the original references, because they need no new ReferenceGrants.
	rule.eachBackend(func(b *gatewayv1.BackendObjectReference) {
		if isService(b) {
			r.originalBackends = append(r.originalBackends, serviceOf(r, b))
		}
	})
	return rule
}

func (r *Rule) copyFilters(list Field) {
	for _, f := range list.Items() {
		if ref := f.Key("extensionRef"); ref.Exists() && ref.Key("group").peekText() != policyGroup {
			r.Extensions = append(r.Extensions, Extension{
				Group: ref.Key("group").peekText(), Kind: ref.Key("kind").peekText(), Name: ref.Key("name").peekText(), Field: f,
			})
			continue
		}
		var filter gatewayv1.HTTPRouteFilter
		if f.Decode(&filter) {
			r.Filters = append(r.Filters, filter)
		}
	}
}

func (r *Rule) eachBackend(visit func(*gatewayv1.BackendObjectReference)) {
	for i := range r.BackendRefs {
		visit(&r.BackendRefs[i].BackendObjectReference)
	}
	for _, f := range r.Filters {
		if f.RequestMirror != nil {
			visit(&f.RequestMirror.BackendRef)
		}
		if f.ExternalAuth != nil {
			visit(&f.ExternalAuth.BackendRef)
		}
	}
}

func isService(b *gatewayv1.BackendObjectReference) bool {
	if b.Kind != nil && *b.Kind != "Service" {
		return false
	}
	return b.Group == nil || *b.Group == "" || *b.Group == "core"
}

func serviceOf(r *Route, b *gatewayv1.BackendObjectReference) snapshot.Key {
	namespace := r.Source.Namespace
	if b.Namespace != nil && *b.Namespace != "" {
		namespace = string(*b.Namespace)
	}
	return snapshot.Key{Namespace: namespace, Name: string(b.Name)}
}

// Target is a Gateway or a route that a policy attaches to; exactly one of the two is set. Section names one of its listeners or rules, or
// is "" for the whole object.
type Target struct {
	Gateway *Gateway
	Route   *Route
	Section string
}

// foreignPolicy parses another product's policy in the same way as the daemon.
func foreignPolicy(o *Object) *snapshot.ForeignPolicy {
	kind, isPolicy := snapshot.ForeignKind(o.APIVersion, o.Kind)
	if !isPolicy {
		return nil
	}
	raw := kind.New()
	objectJSON := report.CompactJSON(o.Copy())
	_ = json.Unmarshal([]byte(objectJSON), raw) // This cannot fail, because the type accepts any JSON object.
	trimmed, _ := kind.Trim(raw)
	policy, _ := trimmed.(*snapshot.ForeignPolicy)
	return policy
}

func matchesPolicyTarget(target snapshot.PolicyTarget, policyNamespace string, candidate *Object) bool {
	if candidate == nil || candidate.Namespace != policyNamespace { // A policy applies only in its own namespace.
		return false
	}
	if target.Namespace != "" && target.Namespace != candidate.Namespace {
		return false
	}
	if target.Kind != "" && target.Kind != candidate.Kind {
		return false
	}
	if target.Name == candidate.Name {
		return true
	}
	isSelector := target.Name == ""
	return isSelector && target.Selects(candidate.Labels)
}

// Targets returns the copied Gateways and routes that another product's policy attaches to, and marks its target fields as converted.
//
// A policy on a ListenerSet cannot be converted, so Targets returns the ListenerSet's Gateway instead. If that policy restricts access, it
// also gets a finding that makes the affected routes fail closed.
func (c *Conversion) Targets(o *Object) (all []Target) {
	policy := foreignPolicy(o)
	if policy == nil {
		return nil
	}
	for _, name := range []string{"targetRef", "targetRefs", "targetSelectors"} {
		o.Key("spec").Key(name).MarkConverted() // foreignPolicy has read them.
	}
	for _, t := range policy.Targets {
		isTarget := func(candidate *Object) bool { return matchesPolicyTarget(t, o.Namespace, candidate) }
		for _, g := range c.gateways {
			onListenerSet := slices.ContainsFunc(g.listenerSets, isTarget)
			if onListenerSet && policy.Restricts {
				o.Get("spec.targetRefs").FailClosed("a policy on a ListenerSet is not converted")
			}
			isCopy := g.Source != nil // A generated Gateway has no original, and so no class that a policy could target.
			onClass := isCopy && t.Kind == "GatewayClass" && t.Name == string(g.Spec.GatewayClassName)
			if isTarget(g.Source) || onListenerSet || onClass {
				all = append(all, Target{Gateway: g, Section: t.Section})
			}
		}
		for _, r := range c.routesFrom(snapshot.Key{Namespace: o.Namespace, Name: t.Name}) {
			if isTarget(r.Source) {
				all = append(all, Target{Route: r, Section: t.Section})
			}
		}
	}
	return all
}

// closeForOtherPolicies handles the policies of third products, such as an Istio policy during a migration from Kong. This product's
// converter does not read them. They target the original objects and would not protect the copies, so the copies fail closed if such a
// policy may restrict access.
func (c *Conversion) closeForOtherPolicies() {
	for _, o := range c.in.all() {
		policy := foreignPolicy(o)
		if policy == nil || c.customResourceKindOf(o) != nil { // The product's converter reads its own kinds.
			continue
		}
		for _, t := range c.Targets(o) {
			if policy.Restricts && !policy.Ignored { // Ignored means that an annotation tells headgate to disregard the policy.
				o.Key("spec").FailClosed("this policy of %s may restrict access, and is not converted", policy.Product)
			} else {
				o.Key("spec").Differs("this policy of %s is not converted", policy.Product)
			}
			if t.Route != nil {
				t.Route.From = append(t.Route.From, o.Field)
			} else {
				t.Gateway.From = append(t.Gateway.From, o.Field)
			}
		}
	}
}

// c.in.UnparsablePolicies holds the raw text of each policy, by its place in the input. An object counts as a target, and fails closed, if
// that text mentions both its kind and its name.
func (c *Conversion) closeForUnreadablePolicies() {
	for _, origin := range slices.Sorted(maps.Keys(c.in.UnparsablePolicies)) {
		words := strings.FieldsFunc(c.in.UnparsablePolicies[origin], func(r rune) bool { return strings.ContainsRune(" \t\r\n\"',{}[]", r) })
		for o, owner := range c.owners {
			if owner == c && slices.Contains(words, o.Name) && slices.Contains(words, o.Kind) {
				o.Get(wholeObjectPath).FailClosed("the policy in %s refers to this object, but cannot be read", origin)
			}
		}
	}
}
