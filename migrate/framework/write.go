package framework

import (
	"cmp"
	"maps"
	"math"
	"slices"

	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"

	"headgate/gateway/snapshot"
	"headgate/migrate/gateways"
	"headgate/migrate/report"
)

// These are Gateway API's limits: rules and hostnames per route, and matches per rule.
const (
	MaxRules     = 16
	maxHostnames = 16
	maxMatches   = 64
)

// ClosedPolicy is the name of an EdgePolicy that deliberately does not exist. A rule that must fail closed references this policy, and so
// returns 500. Writing an invalid rule instead would be unsafe: the admission webhook would reject the route, and its requests could then
// match another, unprotected rule.
const ClosedPolicy = "not-converted"

// routePart is the share of a converted route that fits into one output object. policies apply to all of its rules, and are attached with
// an annotation on that object.
type routePart struct {
	rules      []*Rule
	originals  []*Rule // originals[i] is the rule of the route that rules[i] was made from
	policies   []*Policy
	matchCount int
}

// split divides a route into parts that fit Gateway API's limits. It also decides how the policies of each rule are attached.
//
// Normally each rule references its policies with filters. They go into an annotation of the whole part instead if all rules have the same
// policies, or if one is in another namespace, which a filter cannot reference.
//
// The annotation applies to every rule of its part. So rules can share a part only if they need the same annotation.
func (r *Route) split() (parts []*routePart) {
	differsFromFirstRule := func(rule *Rule) bool { return !slices.Equal(rule.Policies, r.Rules[0].Policies) }
	allRulesSharePolicies := !slices.ContainsFunc(r.Rules, differsFromFirstRule)
	for _, original := range r.Rules {
		var annotationPolicies []*Policy
		isInOtherNamespace := func(p *Policy) bool { return p.Namespace != r.Source.Namespace }
		if allRulesSharePolicies || slices.ContainsFunc(original.Policies, isInOtherNamespace) {
			annotationPolicies = original.Policies
		}
		matchGroups := slices.Collect(slices.Chunk(original.Matches, maxMatches))
		if len(matchGroups) == 0 {
			matchGroups = append(matchGroups, original.Matches) // A rule without matches stays one rule.
		}
		for _, matches := range matchGroups {
			rule := *original
			rule.Matches = matches
			if annotationPolicies != nil {
				rule.Policies = nil
			}
			parts = addToFittingPart(parts, &rule, original, annotationPolicies)
		}
	}
	return parts
}

func addToFittingPart(parts []*routePart, rule, original *Rule, policies []*Policy) []*routePart {
	const maxMatchesPerRoute = 128 // Gateway API's limit for all rules together
	// The API server gives each rule without matches one default match, which matchCount does not include. Leave room for one per rule.
	const maxMatchesPerPart = maxMatchesPerRoute - MaxRules
	for _, p := range parts {
		hasRoom := len(p.rules) < MaxRules && p.matchCount+len(rule.Matches) <= maxMatchesPerPart
		if hasRoom && slices.Equal(p.policies, policies) {
			p.rules, p.originals = append(p.rules, rule), append(p.originals, original)
			p.matchCount += len(rule.Matches)
			return parts
		}
	}
	return append(parts, &routePart{rules: []*Rule{rule}, originals: []*Rule{original}, policies: policies, matchCount: len(rule.Matches)})
}

func (c *Conversion) writeRoute(r *Route) {
	hostnameGroups := slices.Collect(slices.Chunk(r.Hostnames, maxHostnames))
	if len(hostnameGroups) == 0 {
		hostnameGroups = [][]string{nil} // one object without hostnames
	}
	for _, part := range r.split() {
		for _, names := range hostnameGroups {
			c.writePart(r, part, names)
		}
	}
}

func (c *Conversion) writePart(r *Route, part *routePart, hosts []string) {
	id := objectID{
		group: snapshot.GatewayGroup, kind: cmp.Or(r.Kind, "HTTPRoute"),
		namespace: r.Source.Namespace, name: cmp.Or(r.Name, r.Source.Name),
	}
	sources := []*Object{r.Source}
	var rules []gatewayv1.HTTPRouteRule
	inputFields := slices.Clone(r.From)
	for _, rule := range part.rules {
		rules = append(rules, c.finalizeRule(r, rule))
		inputFields = slices.Concat(inputFields, rule.From, fieldsOf(rule.Policies))
	}
	spec := Map{"parentRefs": r.parentsFor(hosts), "rules": rules}
	switch {
	case id.kind == "GRPCRoute" && r.Source.Kind == id.kind: // a copy of an existing GRPCRoute
		spec["rules"] = restoreGRPCMatches(part.rules, rules)
	case id.kind == "GRPCRoute" && GRPCRules(rules) != nil:
		spec["rules"] = GRPCRules(rules)
	case id.kind == "GRPCRoute": // The rules have no gRPC equivalent, so use an HTTPRoute with h2c backends.
		id.kind = "HTTPRoute"
		c.requestH2CBackends(r, part.rules)
	case !r.IsHTTP(): // A TCP, UDP or TLS route has only backends.
		spec["rules"] = []Map{{"backendRefs": rules[0].BackendRefs}}
	}
	if len(hosts) > 0 && id.kind != "TCPRoute" && id.kind != "UDPRoute" {
		spec["hostnames"] = hosts
	}
	id.name, _ = c.reserveName(id, nil)
	manifest := newManifest(r.Source, gatewayAPI, id, Map{"spec": spec})
	if r.Source.Kind == id.kind {
		manifest.APIVersion = r.Source.APIVersion
	}
	dropDefaults(manifest)
	c.inheritMetadata(manifest, r.Source)
	maps.Copy(manifest.Annotations, r.Annotations)
	c.hideFromExternalDNS(manifest)
	policies := slices.Concat(r.Policies, part.policies)
	if r.IsHTTP() {
		c.annotatePolicies(manifest, policies, sources)
	}
	c.annotateReplaced(manifest, inputFields, policies)
	c.annotateOriginals(manifest, r)
	manifest.Routes = sources
	c.Manifests = append(c.Manifests, manifest)
}

func (c *Conversion) requestH2CBackends(r *Route, rules []*Rule) {
	for _, rule := range rules {
		for _, b := range rule.BackendRefs {
			key := serviceOf(r, &b.BackendObjectReference)
			port := 0
			if b.Port != nil {
				port = int(*b.Port)
			}
			reportConflictAt := r.Source.Get("metadata.name")
			c.RequestAppProtocol(reportConflictAt, key.Namespace, key.Name, port, "kubernetes.io/h2c")
		}
	}
}

// A route with many hostnames becomes several objects, and hosts are the hostnames of this one.
func (r *Route) parentsFor(hosts []string) []gatewayv1.ParentReference {
	return slices.DeleteFunc(slices.Clone(r.Parents), func(ref gatewayv1.ParentReference) bool {
		hasGeneratedListeners := len(r.On) > 0
		if !hasGeneratedListeners || ref.SectionName == nil {
			return false
		}
		host := string(*ref.SectionName) // A generated listener for one host is named after that host.
		return slices.Contains(r.Hostnames, host) && !slices.Contains(hosts, host)
	})
}

func policyFilter(name string) gatewayv1.HTTPRouteFilter {
	return gatewayv1.HTTPRouteFilter{
		Type:         gatewayv1.HTTPRouteFilterExtensionRef,
		ExtensionRef: &gatewayv1.LocalObjectReference{Group: policyGroup, Kind: snapshot.KindEdgePolicy, Name: gatewayv1.ObjectName(name)},
	}
}

func (c *Conversion) finalizeRule(r *Route, rule *Rule) gatewayv1.HTTPRouteRule {
	out := &Rule{HTTPRouteRule: *rule.DeepCopy()}
	// Drop invalid backends, which the API server would reject.
	out.BackendRefs = slices.DeleteFunc(out.BackendRefs, func(b gatewayv1.HTTPBackendRef) bool {
		hasValidPort := b.Port != nil && *b.Port >= 1 && *b.Port <= math.MaxUint16
		return !isService(&b.BackendObjectReference) || !hasValidPort
	})
	rejectsAll := rule.closed || len(out.BackendRefs) == 0
	if rejectsAll && !r.IsHTTP() {
		// A TCP, UDP or TLS route has no filters, and its CRD requires a backend. It fails closed through a Service that does not exist.
		const missingService, anyPort = ClosedPolicy, 1
		out.BackendRefs = []gatewayv1.HTTPBackendRef{c.Backend(r.Source.Namespace, missingService, anyPort)}
	}
	out.eachBackend(func(b *gatewayv1.BackendObjectReference) {
		key := serviceOf(r, b)
		if key.Namespace == r.Source.Namespace {
			b.Namespace = nil
		} else if !slices.Contains(r.originalBackends, key) { // If the original route had this backend, no new grant is needed.
			needed := grant{serviceNamespace: key.Namespace, routeNamespace: r.Source.Namespace}
			c.grants[needed] = append(c.grants[needed], grantedReference{routeKind: cmp.Or(r.Kind, "HTTPRoute"), service: key.Name})
		}
	})
	var policyFilters []gatewayv1.HTTPRouteFilter
	if rule.closed && r.IsHTTP() {
		policyFilters = append(policyFilters, policyFilter(ClosedPolicy))
	}
	for _, p := range rule.Policies {
		name := c.usePolicy(p, r.Source.Namespace, []*Object{r.Source})
		policyFilters = append(policyFilters, policyFilter(name))
	}
	out.Filters = append(policyFilters, out.Filters...)
	return out.HTTPRouteRule
}

// A GRPCRoute has no timeouts or retries.
func restoreGRPCMatches(originals []*Rule, rules []gatewayv1.HTTPRouteRule) (all []Map) {
	for i, rule := range rules {
		rule.Timeouts, rule.Retry = nil, nil
		all = append(all, ToMap(rule))
		if originals[i].grpcMatches != nil {
			all[i]["matches"] = originals[i].grpcMatches
		}
	}
	return all
}

// dropDefaults removes the default values that an API server has filled in.
func dropDefaults(m *Manifest) {
	drop := func(list Field, defaults Map) {
		for _, item := range list.Items() {
			entries, _ := item.value.(Map)
			maps.DeleteFunc(entries, func(name string, value any) bool {
				return report.CompactJSON(value) == report.CompactJSON(defaults[name])
			})
		}
	}
	spec := Field{value: m.Body["spec"]}
	drop(spec.Key("parentRefs"), Map{"group": snapshot.GatewayGroup, "kind": "Gateway", "namespace": m.Namespace})
	for _, rule := range spec.Key("rules").Items() {
		defaults := Map{"group": "", "kind": "Service"}
		if len(rule.Key("backendRefs").Items()) == 1 { // With several backends, the weights stay visible.
			defaults["weight"] = 1
		}
		drop(rule.Key("backendRefs"), defaults)
	}
}

type grant struct{ serviceNamespace, routeNamespace string }

type grantedReference struct{ routeKind, service string }

// writeGrants is called once, after the routes of all products are written.
func (r *run) writeGrants() {
	byNamespaces := func(a, b grant) int {
		return cmp.Or(cmp.Compare(a.serviceNamespace, b.serviceNamespace), cmp.Compare(a.routeNamespace, b.routeNamespace))
	}
	for _, namespaces := range slices.SortedFunc(maps.Keys(r.grants), byNamespaces) {
		kinds := map[string]bool{}
		services := map[string]bool{}
		for _, ref := range r.grants[namespaces] {
			kinds[ref.routeKind] = true
			services[ref.service] = true
		}
		if kinds["GRPCRoute"] { // A GRPCRoute may have been written as an HTTPRoute.
			kinds["HTTPRoute"] = true
		}
		sortedKinds := slices.Sorted(maps.Keys(kinds))
		sortedServices := slices.Sorted(maps.Keys(services))
		for _, spec := range gateways.Grants(sortedKinds, namespaces.routeNamespace, "Service", sortedServices) {
			id := objectID{
				group: snapshot.GatewayGroup, kind: "ReferenceGrant",
				namespace: namespaces.serviceNamespace, name: "routes-of-" + namespaces.routeNamespace,
			}
			id.name, _ = r.reserveName(id, nil)
			r.Manifests = append(r.Manifests, newManifest(nil, gatewayAPI, id, Map{"spec": spec}))
		}
	}
}
