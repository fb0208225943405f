package ingresshost

import (
	"cmp"
	"fmt"
	"slices"
	"strconv"

	"headgate/gateway/claim"
	"headgate/gateway/compose/internal/core"
	"headgate/gateway/compose/internal/protection"
	"headgate/gateway/compose/internal/routing"
	"headgate/gateway/compose/internal/upstream"
	"headgate/gateway/compose/internal/urlmatch"
	"headgate/gateway/filter/canary"
	"headgate/gateway/model"
	"headgate/gateway/problem"
	"headgate/gateway/snapshot"
)

// This file attaches canary Ingresses to the routes of one host. For example, the Ingress shop serves /cart, and the Ingress shop-next
// has the same path with the annotations canary: "true" and canary-weight: "10". shop-next gets no route of its own. Instead, shop's
// route gets a filter that sends a tenth of its requests to shop-next's Service. shop is called the "main" Ingress.

const (
	// maxCanaries limits the canaries of one path, because each request is checked against all of them.
	maxCanaries       = 100
	defaultCookieName = "INGRESSCOOKIE"
	// markDigits is the length of a "mark", a short hash that identifies a canary Ingress. The sticky-session cookie of a client that was
	// sent to a canary contains its mark, so that the client's later requests go to the same canary.
	markDigits = 8
)

// canaryKey links a canary to its main path. The two belong together if their keys are equal.
type canaryKey struct {
	namespace, path         string
	exact, isDefaultBackend bool
}

func (c *candidate) canaryKey() canaryKey {
	key := canaryKey{namespace: c.Version.Meta.Namespace, path: c.Path.Value, exact: c.Path.Exact, isDefaultBackend: c.Path.IsFallback()}
	if !key.exact {
		key.path = urlmatch.TrimTrailingSlashes(key.path)
	}
	return key
}

func (c *candidate) isPublic() bool {
	hasAllowList := c.Entry.AllowedClients != nil && !c.Version.OnlyDenyList
	hasAnnotationChecks := c.Version.AccessFingerprint != ""
	policyAdmitsOnlyKnownClients := protection.StrengthOf(c.Version.PolicyAccessFingerprint) >= claim.Selects
	return !hasAnnotationChecks && !hasAllowList && !policyAdmitsOnlyKnownClients
}

func (ib *ingressBuild) indexCanaries(mainPaths []candidate) {
	entries := ib.Inputs.CanariesByHost[ib.key]
	if len(entries) == 0 {
		return
	}
	ib.canaries = map[canaryKey][]candidate{}
	for _, e := range entries {
		if e.ClosedReason != "" || !ib.RegexesAccepted(e.Served) {
			continue
		}
		host := e.Served.Host(ib.key)
		for i := range host.Paths {
			ib.indexCanary(ib.newCandidate(e, &host.Paths[i]))
		}
		if host.Fallback != nil {
			ib.indexCanary(ib.newCandidate(e, host.Fallback))
		}
	}
	ib.reportUnmatchedCanaries(mainPaths)
}

func (ib *ingressBuild) indexCanary(c candidate) {
	key := c.canaryKey()
	canariesOfPath := ib.canaries[key]
	ingressListsPathTwice := len(canariesOfPath) > 0 && canariesOfPath[len(canariesOfPath)-1].Entry == c.Entry
	if ingressListsPathTwice {
		return
	}
	if len(canariesOfPath) == maxCanaries {
		message := fmt.Sprintf("the path has %d older canaries, so this one gets no requests; remove some", maxCanaries)
		ib.Problems = append(ib.Problems, c.Version.Problem(c.Fields().Whole, problem.TooManyPaths, message).WithEffect(problem.LeftOut))
		return
	}
	ib.canaries[key] = append(canariesOfPath, c)
}

func (ib *ingressBuild) reportUnmatchedCanaries(mainPaths []candidate) {
	hasMainPath := map[canaryKey]bool{}
	for i := range mainPaths {
		hasMainPath[mainPaths[i].canaryKey()] = true
	}
	var problems []problem.Problem
	for key, list := range ib.canaries {
		if hasMainPath[key] {
			continue
		}
		for _, c := range list {
			problems = append(problems, c.Version.Problem(c.Fields().Match, problem.CanaryUnmatched, fmt.Sprintf(
				"no other %s in namespace %s serves path %s (%s) of host %q, so this canary gets no requests; "+
					"write the host, path and path type of the main %[1]s, and put the canary into its namespace",
				c.Version.Kind, key.namespace, problem.Quote(c.Path.Value), typeName(c.Path), ib.Name)))
		}
	}
	slices.SortFunc(problems, problem.Compare)
	ib.Problems = append(ib.Problems, problems...)
}

// An unusable canary is left out; it never makes the main route fail.
func (ib *ingressBuild) addCanaries(main *candidate, route *model.Route) {
	if len(ib.canaries) == 0 || route.RespondsItself() {
		return
	}
	canaryFilter := canary.Filter{Session: stickyCookieName(main.Path.Settings.Balancing)}
	const maxShare = 1 + 1e-9 // 100%, with a margin for rounding errors
	totalShare := 0.0
	for _, c := range ib.canaries[main.canaryKey()] {
		target, usable := ib.buildCanary(&c, main, route)
		if !usable {
			continue
		}
		canaryFilter.List = append(canaryFilter.List, target)
		totalShare += float64(target.Weight) / float64(target.Total)
		if totalShare > maxShare && target.Weight > 0 {
			ib.Problems = append(ib.Problems, c.Version.Warning(c.Fields().Whole, problem.PathConflict,
				"the weights of the canaries of this path add up to more than 100 %, so they share all requests in proportion; lower them"))
		}
		if stickyCookieName(c.Path.Settings.Balancing) != "" && canaryFilter.Session == "" && !c.Version.Canary.IgnoreSessions {
			ib.Problems = append(ib.Problems, c.Version.Warning(c.Fields().Whole, problem.UnusedAnnotation, fmt.Sprintf(
				"session affinity on a canary has no effect, and %s has none; move the annotation affinity there", main.Version.Key())))
		}
		// The access control annotations of a canary are ignored. The canary is still used, so warn if its requests pass no check at all.
		if c.Version.Canary.HasAccessControl && main.isPublic() {
			ib.Problems = append(ib.Problems, c.Version.Warning(c.Fields().Whole, problem.UnusedAnnotation, fmt.Sprintf(
				"access control on a canary has no effect, and %s has none; move these annotations there", main.Version.Key())))
		}
	}
	// Flagger copies the whole Ingress, and replaces only the Service under test. The requests of the other paths must not count as the
	// canary's. Beside a real canary, one that leads to the main Service stays, because it takes requests away from the real one.
	leadsElsewhere := func(c canary.Canary) bool { return c.Upstream.Plain() != ib.plainUpstreamOf(main) }
	if slices.ContainsFunc(canaryFilter.List, leadsElsewhere) {
		route.Filters = append(route.Filters, canaryFilter)
	}
}

// plainUpstreamOf returns "" if the path's Service or port does not exist.
func (ib *ingressBuild) plainUpstreamOf(c *candidate) model.UpstreamID {
	service := ib.Inputs.Services[snapshot.Key{Namespace: c.Version.Meta.Namespace, Name: c.Path.Backend.Service}]
	if service == nil {
		return ""
	}
	port, why := upstream.FindServiceOrTargetPort(service, c.Path.Backend)
	if why != "" {
		return ""
	}
	return upstream.Ref{Service: service.Key, Port: port}.ID()
}

// checkCanaryAccessControl returns false, and reports a problem, if the canary c must not be used.
//
// A canary's requests pass only the access control of the main Ingress. If the canary has an nginx snippet or an EdgePolicy that restricts
// access, and the main Ingress lacks that protection, the canary's backend would be exposed. So the canary is left out.
func (ib *ingressBuild) checkCanaryAccessControl(c, main *candidate) bool {
	if c.Version.Canary.SnippetRestrictsAccess && main.isPublic() {
		ib.Problems = append(ib.Problems, c.Version.Problem(c.Fields().Whole, problem.Unsupported, fmt.Sprintf(
			"a canary cannot restrict access, and %s does not; move the snippet or annotation there",
			main.Version.Key())).WithOutcome(problem.CanaryUnused))
		return false
	}
	mainHasAllAccessPolicies := protection.Includes(main.Version.PolicyAccessFingerprint, c.Version.PolicyAccessFingerprint)
	if !mainHasAllAccessPolicies {
		ib.Problems = append(ib.Problems, c.Version.Problem(c.Fields().Whole, problem.ClosedForProtection, fmt.Sprintf(
			"a canary gets only the policies of %s, which lacks one that this one names; name it there, too, "+
				"or, if Flagger has made this copy, delete it, and Flagger will recreate it",
			main.Version.Key())).WithOutcome(problem.CanaryUnused))
		return false
	}
	return true
}

func (ib *ingressBuild) buildCanary(c, main *candidate, route *model.Route) (canary.Canary, bool) {
	if !ib.checkCanaryAccessControl(c, main) {
		return canary.Canary{}, false
	}
	service, port := ib.canaryService(c)
	if service == nil {
		return canary.Canary{}, false
	}
	// If the canary's Service is an ExternalName, it can lead to a backend in another namespace. That backend may trust a header such as
	// X-User, which its own routes set after a login. A client could forge the header by coming through this route instead. So make the route
	// remove such headers, and leave the canary out if that is not possible.
	forgeableHeaders := ib.FindForgeableHeaders(route, service.Key)
	whyNotStripped := ib.StripForgeableHeaders(&c.ClaimedPath, route, forgeableHeaders)
	if whyNotStripped != "" {
		return canary.Canary{}, false
	}
	// Clients may still hold sticky cookies from ingress-nginx, whose values depend on whether the Ingress writes the port as "http" or as
	// 80. WithWrittenPort records that spelling, so that those cookies stay valid.
	balancing := routing.WithWrittenPort(canaryBalancing(c, main), c.Path.Backend, port)
	balancingChoice := ib.ChooseBalancing(balancing, service)
	mainPathIsRegex := main.matching == asUserRegex
	if balancingChoice.Cookie && !mainPathIsRegex { // The main path becomes the Path attribute of the sticky cookie, which cannot be a regex.
		route.CookiePath = routing.CookiePath(main.Value)
	}
	ref := upstream.Ref{Service: service.Key, Port: port, Variant: balancingChoice.Variant}
	ib.UsedUpstreams = append(ib.UsedUpstreams, ref)
	target := canary.Canary{CanaryRule: c.Version.Canary.CanaryRule, Upstream: ref.ID()}
	target.From = [5]string{c.Version.Kind, c.Version.Meta.Namespace, c.Version.Meta.Name, service.Name, strconv.Itoa(int(port))}
	if name := stickyCookieName(balancing); name != "" && !c.Version.Canary.IgnoreSessions {
		target.Session = name
		target.Mark = balancing.Cookie.Mark
	}
	return target, true
}

func (ib *ingressBuild) canaryService(c *candidate) (*snapshot.Service, uint16) {
	if c.Path.Backend.Invalid != "" { // This was reported when the Ingress was parsed.
		return nil, 0
	}
	key := snapshot.Key{Namespace: c.Version.Meta.Namespace, Name: c.Path.Backend.Service}
	ib.SeenServices = append(ib.SeenServices, key) // Rebuild this host when the Service appears or changes.
	service := ib.Inputs.Services[key]
	if service == nil {
		p := c.Version.Problem(c.Fields().Service, problem.BackendNotFound,
			fmt.Sprintf("there is no Service %s; create it or write the name of one that exists", key))
		ib.Problems = append(ib.Problems, p.WaitsFor("Service", key).WithOutcome(problem.CanaryUnused))
		return nil, 0
	}
	port, why := upstream.FindServiceOrTargetPort(service, c.Path.Backend)
	if why != "" {
		ib.Problems = append(ib.Problems, c.Version.Problem(c.Fields().Port, problem.PortNotFound, why).WithOutcome(problem.CanaryUnused))
		return nil, 0
	}
	// The Service may expect access control from another gateway product, which headgate does not enforce.
	if ib.CheckForeignProtection(&c.ClaimedPath, key) != "" {
		return nil, 0
	}
	return service, port
}

// canaryBalancing returns the canary's balancing settings, with the session affinity of the main path in place of its own, as in
// ingress-nginx. If only the canary were sticky, the other clients would be drawn again until all of them had reached it. The cookie gets
// a mark that identifies the canary, so that a session stays with it.
func canaryBalancing(c, main *candidate) *claim.Balancing {
	b := *cmp.Or(c.Path.Settings.Balancing, &claim.Balancing{})
	if !c.Version.Canary.IgnoreSessions {
		b.Affinity, b.Cookie = false, model.Cookie{}
		if inherited := main.Path.Settings.Balancing; stickyCookieName(inherited) != "" {
			b.Affinity, b.Cookie = true, inherited.Cookie
		}
	}
	if b.Affinity {
		b.Cookie.Mark = core.HashOfTexts(c.Version.Key().String())[:markDigits]
	}
	return &b
}

func stickyCookieName(b *claim.Balancing) string {
	if b == nil || !b.Affinity {
		return ""
	}
	return cmp.Or(b.Cookie.Name, defaultCookieName)
}
