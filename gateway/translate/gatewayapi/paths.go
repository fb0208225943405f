package gatewayapi

import (
	"cmp"
	"fmt"
	"slices"
	"strconv"
	"strings"

	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"

	"headgate/gateway/claim"
	"headgate/gateway/foreign"
	"headgate/gateway/model"
	"headgate/gateway/snapshot"
)

// These are the limits of the CRDs. They are checked here too, because manifest files do not pass through an API server.
const (
	maxRuleBackends = 16
	maxRuleWeight   = 1_000_000
)

const noWeightMessage = "all weights are 0, so no Service gets traffic; give at least one of them a weight above 0"

// requestRule is the common form of an HTTPRoute rule and a GRPCRoute rule. It is translated to one claim.Path for each combination of a
// match and a backend. The paths that share a match are the "variants" of a traffic split.
type requestRule struct {
	index             int
	name              string
	field             string
	matches           []claim.Match
	readFilters       filterReader
	backends          []ruleBackend
	timeouts          *gatewayv1.HTTPRouteTimeouts
	retry             *gatewayv1.HTTPRouteRetry
	session           *gatewayv1.SessionPersistence
	checksFingerprint string // a hash of the filters that may restrict access, which shows whether an edit has changed them
}

// filterReader translates a list of filters for one match. The match is needed because a rewrite can replace the matched prefix.
type filterReader func(field string, match claim.Match) *claim.Filters

// All fields except ref and readFilters are set by resolveBackends.
type ruleBackend struct {
	ref          gatewayv1.BackendRef
	readFilters  filterReader
	field        string
	pathTemplate claim.Path // has the backend, its settings and its weight; each match completes a copy
	// unenforceableReason is set if the Service has access control of another gateway product. The backend must then get no requests.
	unenforceableReason string
}

func httpPaths(ctx *routeContext, route *snapshot.HTTPRoute) []claim.Path {
	if route.HasPrunedSessions {
		ctx.warn("spec.rules", prunedSessionsMessage)
	}
	newFilterReader := func(filters []gatewayv1.HTTPRouteFilter) filterReader {
		return func(field string, match claim.Match) *claim.Filters { return httpFilters(ctx, field, filters, match) }
	}
	var paths []claim.Path
	for i, spec := range atLeastOne(route.Spec.Rules) {
		r := requestRule{
			index: i, name: string(valueOr(spec.Name, "")), field: fmt.Sprintf("spec.rules[%d]", i), readFilters: newFilterReader(spec.Filters),
			timeouts: spec.Timeouts, retry: spec.Retry, session: spec.SessionPersistence, checksFingerprint: httpChecksFingerprint(&spec),
		}
		for k, match := range atLeastOne(spec.Matches) {
			r.matches = append(r.matches, httpMatch(ctx, fmt.Sprintf("%s.matches[%d]", r.field, k), match))
		}
		for _, b := range spec.BackendRefs {
			r.backends = append(r.backends, ruleBackend{ref: b.BackendRef, readFilters: newFilterReader(b.Filters)})
		}
		paths = append(paths, r.paths(ctx)...)
	}
	return paths
}

func grpcPaths(ctx *routeContext, route *snapshot.GRPCRoute) []claim.Path {
	if route.HasPrunedSessions {
		ctx.warn("spec.rules", prunedSessionsMessage)
	}
	newFilterReader := func(filters []gatewayv1.GRPCRouteFilter) filterReader {
		return func(field string, _ claim.Match) *claim.Filters { return grpcFilters(ctx, field, filters) }
	}
	var paths []claim.Path
	for i, spec := range route.Spec.Rules {
		r := requestRule{
			index: i, name: string(valueOr(spec.Name, "")), field: fmt.Sprintf("spec.rules[%d]", i), readFilters: newFilterReader(spec.Filters),
			session: spec.SessionPersistence, checksFingerprint: grpcChecksFingerprint(&spec),
		}
		for k, match := range atLeastOne(spec.Matches) {
			r.matches = append(r.matches, grpcMatch(ctx, fmt.Sprintf("%s.matches[%d]", r.field, k), match))
		}
		for _, b := range spec.BackendRefs {
			r.backends = append(r.backends, ruleBackend{ref: b.BackendRef, readFilters: newFilterReader(b.Filters)})
		}
		paths = append(paths, r.paths(ctx)...)
	}
	return paths
}

// One empty entry is Gateway API's default for rules and matches.
func atLeastOne[T any](list []T) []T {
	if len(list) == 0 {
		return make([]T, 1)
	}
	return list
}

// A rule can fail in two ways:
//   - It is invalid, for example because of a bad timeout. Each match then gets one path without a backend.
//   - It has an access check that headgate cannot enforce. The rule then keeps its backends, but its filters reject all requests.
func (r *requestRule) paths(ctx *routeContext) []claim.Path {
	settings, settingsAreValid := ruleSettings(ctx, r.field, r.timeouts, r.retry, r.session)
	whyInvalid := r.resolveBackends(ctx, settings)
	if !settingsAreValid {
		whyInvalid = "the timeouts, retry or sessionPersistence of the rule are invalid"
	}
	hasWeight := func(b ruleBackend) bool { return valueOr(b.ref.Weight, 1) != 0 }
	if len(r.backends) > 0 && !slices.ContainsFunc(r.backends, hasWeight) {
		ctx.warn(r.field+".backendRefs", noWeightMessage)
	}
	unenforceableReason := r.findUnenforceableCheck(ctx)
	// headgate.yaml can attach policies to a "section" of a route, which is a rule's name or its index. Store both in ctx, because
	// r.readFilters needs them too.
	ctx.sections = []string{r.name, strconv.Itoa(r.index)}
	configuredFilters := noFilters
	if refs := ctx.configuredSectionPolicies(ctx.claim.Key(), ctx.sections...); refs != nil {
		configuredFilters = &claim.Filters{Policies: refs}
	}
	var paths []claim.Path
	for i, match := range r.matches {
		filters := mergeFilters(configuredFilters, r.readFilters(r.field+".filters", match))
		if unenforceableReason != "" {
			filters = failClosedFilters(filters, unenforceableReason)
		}
		variants := r.variants(match, filters)
		// A rule that is invalid, or that has no backend with a weight, keeps its match. Its requests then get an error instead of reaching
		// another rule.
		if len(variants) == 0 || whyInvalid != "" {
			// This text is the reason for the error only if UnservableReason is empty.
			noBackend := claim.Backend{Invalid: "the rule has no backendRefs with a weight above 0"}
			variants = []claim.Path{{Filters: filters, Settings: settings, Backend: noBackend, UnservableReason: whyInvalid}}
		}
		for _, p := range variants {
			p.Position = claim.Position{Rule: r.index, Index: i}
			p.Match = match
			p.AccessFingerprint = r.checksFingerprint
			if p.Backend.Invalid != "" {
				p.Backend.Intended = r.namedServices(ctx.meta.Namespace)
			}
			paths = append(paths, p)
		}
	}
	return paths
}

func (r *requestRule) namedServices(namespace string) string {
	var services []string
	for _, b := range r.backends {
		if valueOr(b.ref.Group, "") == "" && valueOr(b.ref.Kind, kindService) == kindService {
			services = append(services, refKey(namespace, b.ref.Namespace, b.ref.Name).String())
		}
	}
	return strings.Join(services, " ")
}

func (r *requestRule) findUnenforceableCheck(ctx *routeContext) string {
	foreignCheck := foreign.FirstFailClosed(ctx.foreign, r.name)
	foreignReason := ctx.faults.recordFailClosed(foreignCheck, ctx.claim)
	unknownFieldReason := ctx.checkUnknownRuleFields(r.field)
	return cmp.Or(foreignReason, unknownFieldReason)
}

func (r *requestRule) resolveBackends(ctx *routeContext, settings *claim.Settings) (whyInvalid string) {
	if len(r.backends) > maxRuleBackends {
		whyInvalid = fmt.Sprintf("the rule has %d backendRefs; write at most %d", len(r.backends), maxRuleBackends)
		ctx.reportUnsupported(r.field+".backendRefs", whyInvalid)
		r.backends = nil
	}
	for i := range r.backends {
		b := &r.backends[i]
		b.field = fmt.Sprintf("%s.backendRefs[%d]", r.field, i)
		backend, port := ctx.resolveBackend(b.field, b.ref.BackendObjectReference)
		var withProtocol *claim.Settings
		// port is nil for a broken reference, which resolveBackend has already reported.
		if port != nil {
			withProtocol, backend.Invalid = backendSettings(ctx, b.field, settings, backend, port)
			b.unenforceableReason = ctx.whyForeignSettingClosesBackend(b.field, backend)
		}
		b.pathTemplate = claim.Path{Backend: backend, Settings: cmp.Or(withProtocol, settings)}
		if weight := valueOr(b.ref.Weight, 1); weight >= 0 && weight <= maxRuleWeight {
			b.pathTemplate.Variant.Weight = uint32(weight)
		} else {
			whyInvalid = fmt.Sprintf("the weight %d is out of range; write 0 to %d", weight, maxRuleWeight)
			ctx.reportUnsupported(b.field+".weight", whyInvalid)
		}
	}
	return whyInvalid
}

// With session persistence, backends of weight 0 get a variant too, because they keep their existing sessions.
func (r *requestRule) variants(match claim.Match, filters *claim.Filters) []claim.Path {
	var paths []claim.Path
	var variantNumber uint16
	for _, b := range r.backends {
		p := b.pathTemplate
		merged := mergeFilters(filters, b.readFilters(b.field+".filters", match))
		p.Filters = failClosedFilters(merged, b.unenforceableReason)
		if p.Variant.Weight > 0 || r.session != nil {
			variantNumber++
			p.Variant.Number = variantNumber
			paths = append(paths, p)
		}
	}
	if !slices.ContainsFunc(paths, func(p claim.Path) bool { return p.Variant.Weight > 0 }) {
		return nil
	}
	// A single backend needs no traffic split, which the zero Variant expresses.
	if len(paths) == 1 {
		paths[0].Variant = model.Variant{}
	}
	return paths
}
