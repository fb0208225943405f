package snapshot

import (
	"cmp"
	"encoding/json"
	"maps"
	"slices"
	"strconv"
	"strings"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/labels"
)

// A "foreign" policy belongs to another gateway product, such as an Istio AuthorizationPolicy. headgate cannot enforce it, so it reads
// such policies in order to fail closed on the routes that they protect.

// IgnoreForeignAnnotation is the annotation by which the author of an object accepts that foreign access control is not enforced.
const IgnoreForeignAnnotation = ServicePrefix + "ignore-foreign-access-control"

// ReplacesAnnotation is an annotation of a route or Gateway. It lists foreign policies and Services of the same namespace as Kind/name, and
// declares that their access control has been converted into a form that headgate enforces.
const ReplacesAnnotation = ServicePrefix + "replaces"

// IgnoresForeign reports whether annotations have IgnoreForeignAnnotation set.
func IgnoresForeign(annotations map[string]string) bool {
	on, err := strconv.ParseBool(strings.TrimSpace(annotations[IgnoreForeignAnnotation]))
	return err == nil && on
}

// ForeignPolicy is the summary of another product's policy: its targets, and whether it restricts access. The type also summarizes a filter
// that routes refer to by name, such as a Traefik Middleware. A filter has no Targets. Members, AdmitsAll and Routers are only for filters.
type ForeignPolicy struct {
	Meta
	Product   string         `json:"Product"`
	Kind      string         `json:"Kind"`
	Restricts bool           `json:"Restricts"` // it may keep some clients out
	Ignored   bool           `json:"Ignored"`
	Targets   []PolicyTarget `json:"Targets"`
	// Digest is a hash of its access rules, without its targets.
	Digest string `json:"Digest,omitempty"`
	// Members lists the Middlewares of a Traefik chain, as they are written: a namespace may be missing.
	Members []Key `json:"Members,omitempty"`
	// AdmitsAll is set for a Traefik Middleware that only changes the prefix or the scheme of a request.
	AdmitsAll bool            `json:"AdmitsAll,omitempty"`
	Routers   []ForeignRouter `json:"Routers,omitempty"`
}

// PolicyTarget is a reference to one object, or a selector.
type PolicyTarget struct {
	// Kind is "" if it is missing or misspelt. An empty Namespace means the policy's own namespace.
	Kind      string `json:"Kind"`
	Namespace string `json:"Namespace"`
	// Name is "" for a selector. Selector is in the syntax of kubectl --selector; "" selects all.
	Name     string `json:"Name"`
	Selector string `json:"Selector"`
	// Section is the name of a listener or a rule, or "".
	Section string `json:"Section"`
}

// An invalid selector matches everything, to fail closed.
func (t PolicyTarget) Selects(set map[string]string) bool {
	selector, err := labels.Parse(t.Selector)
	return err != nil || selector.Matches(labels.Set(set))
}

// Foreign reports whether the kind is a policy or filter of another product. Its Name then ends in its group, as in
// "AuthorizationPolicy.security.istio.io", because different products use the same names for their kinds.
func (k Kind) Foreign() bool { return k.Feature == ForeignPolicies || k.Feature == ForeignFilters }

func (k Kind) BareName() string { return strings.TrimSuffix(k.Name, "."+k.Group) }

// ForeignKind looks up the policy kind that a manifest is meant to be. It ignores the version, and tolerates a misspelt group.
// For example, an AuthorizationPolicy in "secruity.istio.io" is Istio's, but one in "policy.linkerd.io" is not.
func ForeignKind(apiVersion, name string) (Kind, bool) {
	group, _, _ := strings.Cut(apiVersion, "/")
	var candidates []Kind
	for _, k := range foreignPolicyKinds() {
		if strings.EqualFold(k.BareName(), name) && mayMeanGroup(group, k.Group) {
			candidates = append(candidates, k)
		}
	}
	if len(candidates) == 0 {
		return Kind{}, false
	}
	if at := slices.IndexFunc(candidates, func(k Kind) bool { return k.Group == group }); at >= 0 {
		return candidates[at], true
	}
	return candidates[0], true
}

func mayMeanGroup(written, known string) bool {
	// A group without a dot, or the group of Gateway API, names no project, so it may stand for any.
	if !strings.Contains(written, ".") || written == GatewayGroup {
		return true
	}
	parts := strings.Split(known, ".")
	project := parts[len(parts)-2] // such as "istio" in security.istio.io
	return strings.Contains(strings.ToLower(written), project)
}

func foreignPolicyKinds() []Kind {
	var kinds []Kind
	for _, product := range gatewayControllers() {
		for _, p := range product.Policies {
			kind := p.asKind(func(in rawPolicy) *ForeignPolicy { return p.readPolicy(product.Name, in) })
			kind.Feature = ForeignPolicies
			kind.RBACComment = "With " + product.Name + ": routes under such a policy are not served as if they had none."
			kinds = append(kinds, kind)
		}
	}
	return kinds
}

// The caller must set the Kind's Feature and RBACComment.
func (k PolicyKind) asKind(read func(rawPolicy) *ForeignPolicy) Kind {
	group, version, _ := strings.Cut(k.APIVersion, "/")
	name := k.Kind + "." + group
	list := foreignList{kindName: name}
	list.convert = func(in *rawPolicy) (*ForeignPolicy, error) { return read(*in), nil }
	// This pointer leads to a copy of the map entry, so it is good only for reading.
	list.field = func(s *Snapshot) *[]*ForeignPolicy {
		policies := s.ForeignPolicies[name]
		return &policies
	}
	return Kind{
		Name: name, Group: group, Version: version, Resource: k.Resource, Namespaced: !k.clusterWide, IsCustomResource: true, List: list,
	}
}

// Go has no pointers to map entries, so `field` returns a pointer to a copy of the entry. Anything written to that copy would be lost, so
// foreignList overrides Patch and Share, and stores the result in the map itself.
type foreignList struct {
	typedList[rawPolicy, ForeignPolicy, *ForeignPolicy]
	kindName string
}

func (l foreignList) Patch(s *Snapshot, changes map[Key]Object) {
	if len(changes) == 0 {
		return
	}
	// l is passed by value, so l.field is redirected only for this call.
	policies := s.ForeignPolicies[l.kindName]
	l.field = func(*Snapshot) *[]*ForeignPolicy { return &policies }
	l.typedList.Patch(s, changes)
	l.store(s, policies)
}

func (l foreignList) Share(s, other *Snapshot) { l.store(s, other.ForeignPolicies[l.kindName]) }

// store copies the map, because earlier snapshots share the old one.
func (l foreignList) store(s *Snapshot, policies []*ForeignPolicy) {
	policiesByKind := map[string][]*ForeignPolicy{}
	maps.Copy(policiesByKind, s.ForeignPolicies)
	policiesByKind[l.kindName] = policies
	if len(policies) == 0 {
		delete(policiesByKind, l.kindName)
	}
	s.ForeignPolicies = policiesByKind
}

// rawPolicy is a policy as untyped JSON. Manifest files are not validated by an API server, so they are parsed leniently: a typo in a
// policy must not leave its targets unprotected.
type rawPolicy map[string]any

// lenientSpec tolerates a misspelt `spec`, and fields that are outside of the spec by mistake.
func (in rawPolicy) lenientSpec() map[string]any {
	spec := map[string]any{}
	for _, field := range slices.Sorted(maps.Keys(in)) {
		if slices.Contains([]string{"apiVersion", "kind", "metadata", "status"}, field) {
			continue
		}
		inner, isMapping := in[field].(map[string]any)
		switch {
		case isMapping && strings.EqualFold(field, "spec"):
			maps.Copy(spec, inner)
		case isMapping && in["spec"] == nil && !isTargetField(field, inner): // a misspelt spec, such as "sepc"
			maps.Copy(spec, inner)
		default: // a field of the spec that is indented too little
			spec[field] = in[field]
		}
	}
	return spec
}

func (k PolicyKind) readPolicy(product string, in rawPolicy) *ForeignPolicy {
	meta := decodeLeniently[metav1.ObjectMeta](in["metadata"])
	out := &ForeignPolicy{Meta: metaWithoutResourceVersion(&meta), Product: product, Kind: k.Kind, Ignored: IgnoresForeign(meta.Annotations)}
	spec := in.lenientSpec()
	out.Targets = k.targets(spec)
	maps.DeleteFunc(spec, isTargetField)
	// Istio's policies can also attach to a Gateway by selecting its pods.
	for _, field := range []string{"selector", "workloadSelector"} {
		if name := selectedGateway(spec[field]); name != "" {
			out.Targets = append(out.Targets, PolicyTarget{Kind: "Gateway", Name: name})
			delete(spec, field)
		}
	}
	out.Restricts = k.restricts(spec)
	out.Digest = k.digest(spec)
	return out
}

func (k PolicyKind) targets(spec map[string]any) (found []PolicyTarget) {
	for _, field := range slices.Sorted(maps.Keys(spec)) {
		if !isTargetField(field, spec[field]) {
			continue
		}
		for _, entry := range asList(spec[field]) {
			if t, ok := k.parseTarget(field, entry); ok {
				found = append(found, t)
			}
		}
	}
	return found
}

func selectedGateway(selector any) string {
	s := decodeLeniently[struct{ MatchLabels, Labels map[string]string }](selector)
	const standard, istio = GatewayGroup + "/gateway-name", "istio.io/gateway-name"
	return cmp.Or(s.MatchLabels[standard], s.MatchLabels[istio], s.Labels[standard], s.Labels[istio])
}

func decodeLeniently[T any](value any) (out T) {
	if text, err := json.Marshal(value); err == nil {
		_ = json.Unmarshal(text, &out)
	}
	return out
}

func asList(value any) []any {
	if list, ok := value.([]any); ok {
		return list
	}
	return []any{value}
}

// The value is inspected too, because the field's name may be misspelt.
func isTargetField(field string, value any) bool {
	if strings.HasPrefix(strings.ToLower(field), "target") {
		return true
	}
	return slices.ContainsFunc(asList(value), func(entry any) bool {
		fields, _ := entry.(map[string]any)
		kind, _ := fields["kind"].(string)
		return targetKind(kind) != ""
	})
}

func targetKind(written string) string {
	for _, kind := range []string{"GatewayClass", "Gateway", "ListenerSet", "HTTPRoute", "GRPCRoute", "TLSRoute", "TCPRoute", "UDPRoute"} {
		// experimental kinds start with X, as in XListenerSet
		if strings.EqualFold(written, kind) || strings.EqualFold(written, "X"+kind) {
			return kind
		}
	}
	return ""
}

func (k PolicyKind) parseTarget(field string, entry any) (PolicyTarget, bool) {
	if name, ok := entry.(string); ok {
		return PolicyTarget{Name: name}, name != ""
	}
	ref := decodeLeniently[struct{ Group, Kind, Namespace, Name, SectionName string }](entry)
	target := PolicyTarget{Kind: targetKind(ref.Kind), Namespace: ref.Namespace, Name: ref.Name, Section: ref.SectionName}
	// Gateway API objects are always valid targets. Other objects, such as {group: apps, kind: Deployment}, are not, except that some policies
	// can target an Ingress or a Service. A misspelt kind, as in {group: gateway.networking.k8s.io, kind: HTPRoute}, is still Gateway API.
	hasUnknownKind := ref.Kind != "" && target.Kind == ""
	inGatewayAPIGroup := strings.HasPrefix(ref.Group, "gateway.net") // tolerates a typo in the rest of the group
	isOutsideGatewayAPI := hasUnknownKind && !inGatewayAPIGroup
	isIstioResource := ref.Group == "networking.istio.io" // Istio has its own kind named Gateway, which headgate does not serve.
	switch {
	case strings.EqualFold(ref.Kind, "Ingress") && k.mayTargetIngress:
		target.Kind = "Ingress"
	case ref.Kind == "Service" && k.enforcedForServices: // The other product's gateway enforces this policy, and not a service mesh.
		target.Kind = ref.Kind
		target.Section = ""
	case isOutsideGatewayAPI || isIstioResource:
		return target, false
	}
	if target.Name != "" {
		return target, true
	}
	return target.withSelector(field, entry)
}

func (t PolicyTarget) withSelector(field string, entry any) (PolicyTarget, bool) {
	// An invalid selector leaves t.Selector empty, which selects everything.
	written := decodeLeniently[metav1.LabelSelector](entry)
	if selector, err := metav1.LabelSelectorAsSelector(&written); err == nil {
		t.Selector = selector.String()
	}
	if t.Kind == "" && t.Selector == "" {
		return t, false
	}
	// Under targetSelectors, {kind: HTTPRoute} selects all HTTPRoutes. Under targetRefs, it is only a reference that lacks its name.
	// Searching only for "sel" tolerates a typo in the rest of the field's name.
	inSelectorField := strings.Contains(strings.ToLower(field), "sel")
	hasLabelConditions := len(written.MatchLabels) > 0 || len(written.MatchExpressions) > 0
	return t, inSelectorField || hasLabelConditions
}
