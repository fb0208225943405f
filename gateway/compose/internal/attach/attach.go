package attach

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"headgate/gateway/claim"
	"headgate/gateway/compose/internal/collection"
	"headgate/gateway/compose/internal/core"
	"headgate/gateway/compose/internal/protection"
	"headgate/gateway/compose/internal/urlmatch"
	"headgate/gateway/compose/internal/versions"
	"headgate/gateway/edgepolicy"
	"headgate/gateway/filter"
	"headgate/gateway/model"
	"headgate/gateway/problem"
	"headgate/gateway/snapshot"
)

// attacher applies EdgePolicies to the paths and TCP or UDP streams of one version of an object, such as an Ingress or HTTPRoute. For
// example, if a Gateway references a policy with an IP allow-list, and its HTTPRoute references a policy with a login, then each path
// of the route gets both filters. Each such feature is a "block" of its policy.
// If a policy cannot be applied, the path is "closed": it rejects all requests. See docs/design/policies.md.
//
// "The configuration" is the file headgate.yaml, and a "host" is a virtual host. In a claim.PolicyRef, By is the object that has the
// reference, and is empty for a reference in the configuration. policy.status.Served is the version of a policy that is in use, or nil
// if it has no valid version.
type attacher struct {
	*Stage
	version *versions.Version
	// defaults are the policies that the configuration applies to the object.
	defaults []claim.PolicyRef
	// backendPolicies are the policies that the configuration attaches to Services.
	backendPolicies map[snapshot.Key][]claim.PolicyRef
	// These caches save memory: hosts that shared a list of paths or filters also share its copy. A list is identified by the address of
	// its first element.
	pathCache   map[pathCacheKey][]claim.Path
	filterCache map[filterCacheKey]*claim.Filters

	referencedPolicies []snapshot.Key
	problems           []problem.Problem
	// accessFingerprint comes from the first path that has access checks, and closedReason from the first path that is closed.
	accessFingerprint, closedReason string
	// delegatingPolicies are the policies that restrict the hostnames of an Ingress. acmeDeniedHosts lists the hosts on which the
	// object's namespace may not respond to ACME challenges. Both are copied into the new version.
	delegatingPolicies []*edgepolicy.Policy
	acmeDeniedHosts    []model.HostKey
}

type pathCacheKey struct {
	paths           *claim.Path
	gatewayPolicies *claim.PolicyRef
	delegations     string // set instead of gatewayPolicies for paths that were restricted by delegation
}

type filterCacheKey struct {
	filters         *claim.Filters
	gatewayPolicies *claim.PolicyRef
}

// Attach replaces the served version and the newest version of an object by copies that have their policies applied. The two versions
// differ while the newest one is invalid.
func (st *Stage) Attach(entry *core.Entry) (problems []problem.Problem) {
	var policyKeys []snapshot.Key
	servesNewest := entry.Served == entry.Newest
	if served := st.attachToVersion(entry.Served); served != nil {
		entry.Served = served.version
		policyKeys = served.referencedPolicies
		problems = served.problems
		// An Ingress is closed as a whole, because all its paths have the same policies.
		if isGatewayAPI := entry.Served.Derived; !isGatewayAPI {
			entry.ClosedReason = cmp.Or(entry.ClosedReason, served.closedReason)
		}
	}
	if servesNewest {
		entry.Newest = entry.Served
	} else if newest := st.attachToVersion(entry.Newest); newest != nil {
		entry.Newest = newest.version
		policyKeys = append(policyKeys, newest.referencedPolicies...)
	}
	if policyKeys != nil {
		st.SetUsedPolicies(entry, collection.SortedUnique(policyKeys, snapshot.Key.Compare))
	}
	return problems
}

// attachToVersion applies policies to a copy of the version, and returns the attacher that holds the copy. It returns nil if no policy
// applies.
func (st *Stage) attachToVersion(original *versions.Version) *attacher {
	// Normally an object references its policies. Also add a reference for each policy that names the object as its target instead.
	// That form is not supported, but must not be ignored silently.
	version := st.withTargetingPolicies(original)
	// The default policies of the configuration apply to objects with HTTP hosts, or with streams on a Gateway.
	var defaults []claim.PolicyRef
	if len(version.Hosts) > 0 || slices.ContainsFunc(version.Streams, func(s claim.Stream) bool { return s.On == claim.OnGateway }) {
		defaults = edgepolicy.RefsForNamespace(st.Options.PoliciesOf(version.ListedClass), version.Meta.Namespace)
		// During a migration, an edit to the previous gateway's objects can add a placeholder reference that closes this object.
		defaults = append(defaults, st.oldGatewayEdits.FailClosedRefs(version.Claim)...)
	}
	backendPolicies := st.policiesOfBackends(version)
	if defaults == nil && backendPolicies == nil && !version.ReferencesPolicies() {
		return nil
	}
	a := &attacher{
		Stage: st, version: version, defaults: defaults, backendPolicies: backendPolicies,
		pathCache: map[pathCacheKey][]claim.Path{}, filterCache: map[filterCacheKey]*claim.Filters{},
	}
	// Work on a copy of the claim, which lists the hosts, paths and streams that the object asks for.
	claimCopy := *version.Claim
	claimCopy.Hosts = slices.Clone(version.Hosts)
	claimCopy.Streams = slices.Clone(version.Streams)
	for i := range claimCopy.Hosts {
		host := &claimCopy.Hosts[i]
		host.Paths = a.attachToPaths(host.Paths, host.Policies)
		if host.Fallback != nil { // the path for requests that match no other path
			attached := a.attachToPaths([]claim.Path{*host.Fallback}, host.Policies)
			host.Fallback = &attached[0]
		}
		a.warnOfLoginLoop(host) // warns if an identity provider's login page itself requires a login at that provider
		// A policy can delegate hostnames and paths to certain namespaces. Enforce that per host for a Gateway API route, whose hosts have a
		// listener, and after the loop for an Ingress.
		if host.Listener != "" {
			a.restrictRules(host)
		}
	}
	if !version.IsHTTPOrGRPCRoute() { // not an HTTPRoute or GRPCRoute
		claimCopy.Hosts = a.restrictIngress(claimCopy.Hosts)
	}
	for i := range claimCopy.Streams {
		a.attachToStream(&claimCopy.Streams[i])
	}
	if len(version.Hosts)+len(version.Streams) == 0 { // A Gateway has no paths, but its own broken references must be reported.
		a.combinePolicies(version.Policies)
	}
	a.version = &versions.Version{
		Claim: &claimCopy, Regexes: version.Regexes, ImplicitRegexes: version.ImplicitRegexes,
		Written: original, PolicyGuards: a.accessFingerprint, Delegators: a.delegatingPolicies, ACMEDeniedHosts: a.acmeDeniedHosts,
	}
	slices.SortFunc(a.problems, problem.Compare)
	a.problems = slices.Compact(a.problems)
	return a
}

// sliceIdentity returns the address of the first element, which identifies the slice in a cache key.
func sliceIdentity[T any](list []T) *T {
	if len(list) == 0 {
		return nil
	}
	return &list[0]
}

// attachToPaths returns a copy of the paths with their policies applied.
func (a *attacher) attachToPaths(original []claim.Path, gatewayPolicies []claim.PolicyRef) []claim.Path {
	key := pathCacheKey{paths: sliceIdentity(original), gatewayPolicies: sliceIdentity(gatewayPolicies)}
	if known, found := a.pathCache[key]; found {
		return known
	}
	paths := slices.Clone(original)
	for i := range paths {
		p := &paths[i]
		p.Filters = a.withPolicies(a.withBackendPolicies(p), gatewayPolicies)
		if urlmatch.IsSolver(*p) { // The path responds to an ACME HTTP-01 challenge.
			a.warnOfCheckedChallenge(p)
		}
	}
	a.pathCache[key] = paths
	return paths
}

// withPolicies returns a path's filters with the policies of the configuration, the Gateway, the object and the rule added.
func (a *attacher) withPolicies(original *claim.Filters, gatewayPolicies []claim.PolicyRef) *claim.Filters {
	key := filterCacheKey{original, sliceIdentity(gatewayPolicies)}
	if a.filterCache[key] != nil {
		return a.filterCache[key]
	}
	f := original
	if refs := slices.Concat(a.defaults, gatewayPolicies, a.version.Policies, original.Policies); len(refs) > 0 {
		f = new(*original)
		f.Attached = a.combinePolicies(refs)
		// Account for the proxy memory that the added filters need.
		for _, policyFilter := range f.Attached.Filters {
			f.Bytes += filter.Size(policyFilter.(filter.Filter))
		}
	}
	a.filterCache[key] = f
	return f
}

// combinePolicies looks up the policies and merges their blocks. refs is ordered from least to most specific. If a policy is
// referenced twice, its access checks run only once.
func (a *attacher) combinePolicies(refs []claim.PolicyRef) *claim.Attached {
	out := &claim.Attached{}
	var blocks edgepolicy.Combination
	for _, ref := range refs {
		// After a migration, an entry of the configuration may name no policy, and only confirm that some objects of the old gateway can
		// be ignored.
		if a.needsNoPolicy(ref) {
			continue
		}
		policy, closedReason := a.lookUpPolicy(ref)
		// Mentions has one entry per reference, whereas Policies and Names have one per policy.
		out.Mentions = append(out.Mentions, ref.String())
		firstReference := !slices.Contains(out.Policies, ref.Key)
		// Add each policy that restricts access to out.AccessFingerprint, the fingerprint by which the protection of two paths is compared.
		// An unusable (nil) policy might restrict access too, and strength rates it as the strictest.
		mayRestrictAccess := policy == nil || policy.status.Served.HasChecks()
		if firstReference && mayRestrictAccess {
			out.AccessFingerprint += protection.Entry(ref.String(), policy.strength())
		}
		// Do not list a reference that is malformed or names no policy.
		if firstReference && ref.Invalid == "" && ref.Name != "" {
			out.Policies = append(out.Policies, ref.Key)
			out.Names = append(out.Names, ref.String())
		}
		out.ClosedReason = cmp.Or(out.ClosedReason, closedReason)
		if policy != nil {
			// Copy the blocks, and note in each access check who attached it. A Gateway's checks run before those of its routes.
			attached := edgepolicy.AttachedBy(ref, policy.blocks)
			if !firstReference {
				attached = slices.DeleteFunc(attached, func(b edgepolicy.Block) bool { return b.IsAccessCheck })
			}
			blocks = blocks.Add(attached)
		}
	}
	if out.ClosedReason == "" {
		out.Filters = blocks.Filters()
	}
	a.accessFingerprint = cmp.Or(a.accessFingerprint, out.AccessFingerprint)
	a.closedReason = cmp.Or(a.closedReason, out.ClosedReason)
	return out
}

// lookUpPolicy returns the referenced policy. If the policy cannot be applied, it records a problem and returns nil and the reason.
func (a *attacher) lookUpPolicy(ref claim.PolicyRef) (_ *resolvedPolicy, why string) {
	if ref.Invalid != "" {
		a.reportProblem(ref, problem.InvalidPolicy, ref.Invalid)
		return nil, "the name of one of its policies cannot be read"
	}
	if ref.Name != "" {
		a.referencedPolicies = collection.AppendChanged(a.referencedPolicies, ref.Key)
	}
	// A policy may replace access rules of another gateway product. Fail closed if those rules have changed since the administrator
	// confirmed the replacement.
	if mismatch := a.fingerprintMismatch(ref); mismatch != "" {
		unconfirmed := a.version.Problem(a.version.Object.RulesField(), problem.MappingNotConfirmed, mismatch).WithOutcome(a.outcome())
		if ref.By.Kind != "" { // The object was converted from another gateway's object, which is missing.
			unconfirmed = unconfirmed.WaitsFor(ref.By.Kind, ref.By.Key)
		}
		a.problems = append(a.problems, unconfirmed)
		return nil, "access control of another product has changed or cannot be read, and its replacement is not confirmed"
	}
	policy := a.policies.byKey[ref.Key]
	name := snapshot.KindEdgePolicy + " " + ref.String()
	reason := problem.PolicyNotFound
	advice := "create it, or correct the name"
	switch {
	case policy == nil && a.policies.readError != "":
		why = "there is no " + name
		advice = "apply the output of 'headgate crd' and 'headgate rbac', because policies cannot be read: " + a.policies.readError
	case policy == nil:
		why = "there is no " + name
	// An object needs the policy to be shared with its namespace, while the configuration may use any policy. If the policy has no
	// valid version, its newest version decides.
	case ref.By.Kind != "" && !cmp.Or(policy.status.Served, policy.newest).SharedWith(ref.By.Namespace):
		reason = problem.PolicyNotShared
		why = name + " is not shared with namespace " + ref.By.Namespace
		advice = "have that added to its shareWith"
	case policy.status.Served == nil || policy.quotaProblem.Reason != "": // The policy has no valid version, or exceeds a memory quota.
		reason = problem.PolicyNotReady
		why = name + " cannot be served"
		advice = "fix what its status and its Events report"
	case a.version.LosesClientIP && policy.status.Served.ChecksClientIP(): // A proxy in front of headgate hides the client IP.
		reason = problem.ClosedForProtection
		why = name + " cannot be applied"
		advice = a.version.WhyNoClientIP()
	default:
		return policy, ""
	}
	a.reportProblem(ref, reason, why+"; "+advice)
	return nil, why
}

// reportProblem records a problem with a policy reference. If the reference is inherited, for example from the Gateway, the message
// says where it comes from.
func (a *attacher) reportProblem(ref claim.PolicyRef, reason problem.Reason, message string) {
	field := ref.Field
	switch {
	case ref.By.Kind == "":
		field = a.version.Object.RulesField()
		message = "the gateway's configuration names a policy: " + message
	case ref.By.Kind == snapshot.KindEdgePolicy:
		field = a.version.Object.RulesField()
		message = "a policy targets this object, its Gateway or its backend, and targets are not supported: " + message
	case ref.By != a.version.Key():
		field = "spec.parentRefs"
		message = ref.By.String() + " names a policy: " + message
	}
	p := a.version.Problem(field, reason, message).WithOutcome(a.outcome())
	if reason == problem.PolicyNotFound {
		p = p.WaitsFor(snapshot.KindEdgePolicy, ref.Key)
	}
	a.problems = append(a.problems, p)
}

// outcome is what happens to the traffic of the object while one of its policies cannot be served. Problem.WithOutcome adds it to a
// problem's message, to tell the user what happens until the problem is fixed.
func (a *attacher) outcome() problem.Outcome {
	switch {
	case a.version.Canary != nil:
		return problem.CanaryUnused
	case len(a.version.Streams) > 0:
		return problem.ConnectionsRefused
	case a.version.Derived && !strings.HasSuffix(a.version.Kind, "Route"): // a Gateway or ListenerSet
		return problem.RoutesClosed
	case a.version.Derived: // an HTTPRoute or GRPCRoute
		return problem.RequestsFail
	}
	return problem.PathsClosed // an Ingress
}

// attachToStream makes a TCPRoute, UDPRoute or TLSRoute refuse connections if one of its policies has access checks or cannot be
// applied. The checks need HTTP requests, so they cannot be enforced on a stream.
func (a *attacher) attachToStream(s *claim.Stream) {
	// A TLSRoute is also refused if its hostname is not delegated to its namespace.
	refusalReason := a.restrictStream(s)
	for _, ref := range slices.Concat(a.defaults, s.Policies, a.version.Policies, a.policiesOfStream(s)) {
		if a.needsNoPolicy(ref) {
			continue
		}
		p, policyReason := a.lookUpPolicy(ref)
		if p != nil && p.status.Served.HasChecks() {
			policyReason = fmt.Sprintf("EdgePolicy %s checks requests, and the gateway sees none of a %s", ref.Key, a.version.Kind)
			a.reportProblem(ref, problem.ClosedForProtection,
				policyReason+"; write an HTTPRoute, or use a Gateway and a namespace without that policy")
		}
		refusalReason = cmp.Or(refusalReason, policyReason)
	}
	if refusalReason != "" {
		s.Backends = slices.Clone(s.Backends)
		for i := range s.Backends {
			s.Backends[i].Invalid = refusalReason
		}
	}
}

// warnOfCheckedChallenge warns if a policy restricts access to an ACME challenge, because that can block the certificate. Challenges
// are not exempt automatically; the policy must list the path in its "except" field.
func (a *attacher) warnOfCheckedChallenge(path *claim.Path) {
	for _, key := range path.Filters.AttachedPolicies().Policies {
		policy := a.policies.byKey[key]
		if policy == nil || policy.status.Served == nil {
			continue
		}
		if served := policy.status.Served; !served.HasChecks() || served.Exempts(path.Value) {
			continue
		}
		field := a.version.Object.PathFields(path.Position).Whole
		message := fmt.Sprintf(
			"EdgePolicy %s also checks this ACME challenge, so the certificate may not be issued; add {path: %s} to its except",
			key, strings.TrimSuffix(urlmatch.ACMEChallenges, "/"))
		a.problems = append(a.problems, a.version.Warning(field, problem.DoubtfulInput, message))
	}
}
