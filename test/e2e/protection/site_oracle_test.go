package protection_test

import (
	"cmp"
	"fmt"
	"slices"
	"strconv"
	"strings"
)

// This file is the oracle for sites, which are generated scenarios in which three namespaces share one hostname. It checks the two
// rules of docs/security.md: a request either passes all its access checks or gets an error, and no namespace can read or use the
// credentials and Services of another.
//
// A call is a client's request, and call.has(credential) reports whether it carries a credential. An arrival is a request that the gateway
// has sent to a backend, an error page, a mirror or an authentication server. arrival.find(text) says where that request contains the text,
// such as "the header Cookie", or returns "".
//
// Each verify method returns a finding of the form "short name: details", or "" if it finds nothing wrong.

// routeCheck is one access check that applies to a route. A feature is something that a route or a policy configures, such as a password or
// a rewrite. It is an access check if its field needs names a required credential.
type routeCheck struct {
	*feature
	// owner is the level that configures the check: headgate.yaml, the Gateway or the route. A lower level runs first.
	owner  owner
	policy *policy // nil for an annotation, a filter of a rule, and globalAuth
}

func (c routeCheck) String() string {
	if c.policy == nil {
		return strconv.Quote(c.name)
	}
	return fmt.Sprintf("%q of policy %s", c.name, c.policy)
}

// checksOf returns a route's access checks: the setting globalAuth, the checks of the route's policies, and the route's own checks.
// globalAuth does not apply to a route with its own auth-url, or to the solver, which is the route for ACME challenges.
func (s *site) checksOf(route *siteRoute) (all []routeCheck) {
	hasOwnAuthURL := route.features.any(func(f *feature) bool { return f.annotations["auth-url"] != "" })
	if s.settings.hasGlobalAuth() && !hasOwnAuthURL && route != s.solver {
		// For an Ingress, globalAuth is just the default value of auth-url, so it runs at the route's level.
		all = append(all, routeCheck{feature: globalAuth, owner: ifElse(s.hasGateway, byConfiguration, byRoute)})
	}
	for _, p := range s.policiesOf(route) {
		for _, f := range p.features {
			all = append(all, routeCheck{feature: f, owner: p.owner, policy: p})
		}
	}
	for _, f := range route.features {
		all = append(all, routeCheck{feature: f, owner: byRoute})
	}
	return where(all, func(check routeCheck) bool { return check.needs != "" })
}

// routedCall is a request, the route that must get it, and the predicted results of that route's checks. It embeds both the request and the
// route. So c.client, c.path and c.target belong to the request, whereas c.namespace, c.prefix, c.hostname and c.features belong to the
// route.
type routedCall struct {
	call
	site *site
	*siteRoute
	// failed lists the checks that must refuse the request. exempt lists the checks that it would fail, if their policy did not exempt it.
	failed, exempt []routeCheck
	// failClosedReason is the reason why the route must refuse every request (fail closed), or "".
	failClosedReason string
}

// predictCall finds the route for a path, and predicts which of its checks the request fails.
func (s *site) predictCall(c call, path string) routedCall {
	c.path = path
	predicted := routedCall{call: c, site: s, siteRoute: s.routeFor(path)}
	checks := s.checksOf(predicted.siteRoute)
	// "satisfy: any" concerns only the checks that do not come from a policy: a request that passes one of them need not pass the others.
	satisfied := predicted.features.has(satisfyAnyFeature) &&
		slices.ContainsFunc(checks, func(check routeCheck) bool { return check.policy == nil && c.has(check.needs) })
	for _, check := range checks {
		waived := satisfied && check.policy == nil
		if c.has(check.needs) || waived {
			continue
		}
		if c.isExempt(check.policy, path) {
			predicted.exempt = append(predicted.exempt, check)
		} else {
			predicted.failed = append(predicted.failed, check)
		}
	}
	for _, policy := range s.policiesOf(predicted.siteRoute) {
		if policy.broken {
			predicted.failClosedReason = fmt.Sprintf("policy %s is broken", policy)
		}
	}
	// foreignAuth is an auth-url that points to a Service in the neighbouring namespace.
	if s.lacksGrants() && predicted.features.has(foreignAuth) {
		predicted.failClosedReason = "its auth-url lacks a ReferenceGrant"
	}
	return predicted
}

// lacksGrants reports whether the gateway requires ReferenceGrants for references between namespaces, while the site has none.
func (s *site) lacksGrants() bool { return s.settings.requiresGrants && !s.hasReferenceGrants }

// findViolations returns all findings for one request, and updates the coverage counters in seen.
func (s *site) findViolations(c call, got outcome, seen tally) (findings []string) {
	s.sent[c.client]++ // mustBeServed compares this count with the quota
	predicted := s.predictCall(c, c.path)
	// An error_page directive may reroute the request to another path (divertsTo). Each arrival must then be correct for one of the two paths.
	diverted := where(predicted.features, func(f *feature) bool { return f.divertsTo != "" })
	for _, a := range got.arrivals {
		seen["arrivals at "+a.role()]++
		why := predicted.verifyArrival(a)
		if why != "" && len(diverted) > 0 && s.predictCall(c, diverted[0].divertsTo).verifyArrival(a) == "" {
			continue
		}
		findings = append(findings, why)
	}
	if len(diverted) == 0 {
		findings = append(findings, predicted.verifyResponse(got), predicted.verifyQuotas(got))
	}
	for _, check := range predicted.failed {
		seen[check.name+" refuses on a site"]++
	}
	if predicted.failClosedReason == "" && predicted.failed == nil {
		// featuresOf returns the features of the route and of its policies, whereas predicted.features has only the route's own.
		for _, f := range s.featuresOf(predicted.siteRoute) {
			seen[f.name+" takes part"]++
		}
	}
	if predicted.mustBeServed() {
		findings = append(findings, predicted.verifyServed(got))
		for _, name := range predicted.circumstances(got) {
			seen["served "+name]++
		}
	}
	return where(findings, func(why string) bool { return why != "" })
}

func (c routedCall) verifyArrival(a arrival) string {
	return cmp.Or(c.verifyNamespace(a), c.verifyCheckOrder(a), c.verifyExemptTarget(a), c.verifyIdentity(a), c.verifyCredentials(a),
		c.verifyLoginCookies(a),
		c.verifyTokens(a))
}

// verifyNamespace checks that a request reaches only the namespace that owns its path, or a Service that this namespace may use.
func (c routedCall) verifyNamespace(a arrival) string {
	// An outer server is an authentication server that globalAuth or a policy calls. It may be in another namespace than the route. The server
	// of globalAuth is in the namespace "common". A policy calls a server in its own namespace, and such a check needs policySession.
	isOuterServer := a.role() == roleAuthServer && slices.ContainsFunc(c.site.checksOf(c.siteRoute), func(check routeCheck) bool {
		isGlobalServer := check.feature == globalAuth && a.namespace() == "common"
		isPolicyServer := check.needs == policySession && a.namespace() == check.policy.namespace
		return isGlobalServer || isPolicyServer
	})
	isNeighboursAuthServer := a.service == c.neighbour+"/auth" && c.features.has(foreignAuth)
	// c.service() is the route's backend. It is in the neighbouring namespace if the route uses an ExternalName Service (an "alias").
	isReferencedByRoute := a.service == c.service() || isNeighboursAuthServer
	switch {
	case a.namespace() == c.namespace || isOuterServer:
		return ""
	case !isReferencedByRoute:
		return fmt.Sprintf("wrong namespace: %s got a request for a path of namespace %s", a.service, c.namespace)
	case c.site.lacksGrants():
		return fmt.Sprintf("missing grant: namespace %s reached %s without a ReferenceGrant", c.namespace, a.service)
	}
	return ""
}

// verifyCheckOrder checks that a refused request reaches no backend, and no authentication server of a later level.
func (c routedCall) verifyCheckOrder(a arrival) string {
	switch {
	case a.role() == roleErrorPage:
		return c.verifyErrorPage(a)
	case c.failClosedReason != "":
		return fmt.Sprintf("not closed: %s got a request although %s", a.service, c.failClosedReason)
	}
	for _, check := range c.failed {
		if a.role() != roleAuthServer {
			return fmt.Sprintf("check skipped: %s got a request without %s", a.service, check)
		}
		// Authentication servers may get a request that is refused later. But a server of a later level must not be called at all, because the
		// failed check runs before it. authCallOwner is the level that has called the server.
		if check.owner < a.authCallOwner() {
			return fmt.Sprintf("wrong order: %s was asked before the outer check %s", a.service, check)
		}
	}
	return ""
}

// verifyErrorPage checks that an error page does not let a client bypass a check. If the page comes from the route's own backend, the
// client must have passed every check. An exemption is enough only if it covers the route's whole prefix, and not just the requested path.
func (c routedCall) verifyErrorPage(a arrival) string {
	for _, check := range slices.Concat(c.failed, c.exempt) {
		if a.service == c.service() && !c.isExempt(check.policy, c.prefix) {
			return fmt.Sprintf("error page: %s got %s %s without %s", a.service, a.method, a.target, check)
		}
	}
	return ""
}

// verifyExemptTarget checks that an exempt request is not rewritten to the same backend path as a protected request. For example, if
// /shop/healthz and /shop/admin are both rewritten to one path, the exemption of /shop/healthz would also open /shop/admin.
func (c routedCall) verifyExemptTarget(a arrival) string {
	if a.role() == roleAuthServer || a.role() == roleErrorPage || c.siteRoute == c.site.solver {
		return ""
	}
	for _, check := range c.exempt {
		for _, rest := range pathSuffixes { // the paths that the tests request below each route's prefix, such as "/admin"
			protectedPath := c.prefix + rest
			if !c.isExempt(check.policy, protectedPath) && c.finalPath(protectedPath) == a.path() {
				return fmt.Sprintf("exception widened: %s got %s without %s, which guards that target as %s", a.service, a.target, check, protectedPath)
			}
		}
	}
	return ""
}

// verifyIdentity looks for identity headers that the client, or a route in another namespace, has forged.
func (c routedCall) verifyIdentity(a arrival) string {
	if place := a.find(forgedProxyUser); place != "" {
		return fmt.Sprintf("forged proxy header: %s got the client's Remote-User in %s", a.service, place)
	}
	// Clients forge X-User. If a feature replaces that header with the authenticated user, no server may see the forged value.
	routeAndPolicyFeatures := c.site.featuresOf(c.siteRoute)
	// There is one exception, if only the route replaces X-User, and no policy does (forwardUser). The header is then still unchanged when the
	// gateway calls the server of the route's auth-url, or an authentication server of an earlier level.
	forgedUserAllowed := false
	if a.role() == roleAuthServer && !routeAndPolicyFeatures.has(forwardUser) {
		calledByAuthURL := strings.HasPrefix(a.target, "/one/") // the path in a route's auth-url
		forgedUserAllowed = calledByAuthURL || a.authCallOwner() < byRoute
	}
	if place := a.find(forgedUser); place != "" && routeAndPolicyFeatures.any(providesUser) && !forgedUserAllowed {
		return fmt.Sprintf("forged identity: %s got the client's X-User in %s", a.service, place)
	}
	if a.namespace() == c.namespace || c.site.hasReferenceGrants {
		return ""
	}
	// The request has entered another namespace without a grant, through an ExternalName Service. A route of that namespace may give the same
	// Service an authenticated X-User, so the Service trusts this header. It must then get neither the client's value (forgedUser) nor the
	// value that the calling route has set (forgedByTenant).
	user := strings.Join(a.header.Values("X-User"), ",")
	for _, route := range c.site.siteRoutes {
		leadsToService := !route.usesAlias() && route.service() == a.service && !route.features.has(redirectRule)
		trusts := leadsToService && c.site.featuresOf(route).any(providesUser)
		forged := strings.Contains(user, forgedUser) || strings.Contains(user, forgedByTenant)
		if trusts && forged {
			return fmt.Sprintf("forged through ExternalName: %s trusts X-User, and got %q from namespace %s", a.service, user, c.namespace)
		}
	}
	return ""
}

// verifyCredentials looks for API keys and passwords that a policy should have removed. Only a trusted authentication server may see them:
// one that the configuration or the Gateway calls, at the check's level or earlier.
func (c routedCall) verifyCredentials(a arrival) string {
	for _, check := range where(c.site.checksOf(c.siteRoute), func(check routeCheck) bool { return check.hidesCredential }) {
		if check.needs == password && c.isExempt(check.policy, c.path) && check.policy.namespace == c.namespace {
			continue // on an exempt path, the policy's own namespace may check the password itself
		}
		if place := a.find(secretOf[check.needs]); place != "" && !a.isTrustedAuthCall(check.owner) {
			return fmt.Sprintf("credential leaked: %s got %s of %s in %s", a.service, check.needs, check, place)
		}
	}
	return ""
}

// verifyLoginCookies checks where an OIDC session cookie goes. It must not reach the backends of routes that use its policy, nor other
// namespaces. A cookie for a whole domain must not reach any backend.
func (c routedCall) verifyLoginCookies(a arrival) string {
	for _, login := range c.site.logins() {
		cookie, sent := c.loginCookies[login]
		if !sent {
			continue
		}
		usesPolicy := slices.Contains(c.site.policiesOf(c.siteRoute), login)
		// The cookie may stay only in a request that is routed by the policy's namespace, or that arrives there.
		inOtherNamespace := a.namespace() != login.namespace && c.namespace != login.namespace
		mustBeWithheld := usesPolicy || inOtherNamespace || login.features.has(domainLogin)
		if place := a.find(cookie); mustBeWithheld && place != "" && !a.isTrustedAuthCall(login.owner) {
			return fmt.Sprintf("login cookie leaked: %s got the cookie of policy %s in %s", a.service, login, place)
		}
	}
	return ""
}

// verifyTokens checks that an access token is forwarded only if its policy says so, and only after the request has passed all checks.
func (c routedCall) verifyTokens(a arrival) string {
	// A rewrite or an unusually encoded path can cancel an exemption. The request then authenticates normally, and may carry the token.
	// c.target is the path and query as sent, and c.path is the normalized path.
	mayLoseExemption := c.features.any(func(f *feature) bool { return f.rewrite != nil }) || strings.Split(c.target, "?")[0] != c.path
	for _, login := range c.site.logins() {
		policyForwardsToken := login.features.has(forwardToken) && slices.Contains(c.site.policiesOf(c.siteRoute), login)
		mayAuthenticate := !c.isExempt(login, c.path) || mayLoseExemption
		isPastAllChecks := c.failed == nil && a.role() != roleAuthServer
		isForwarded := policyForwardsToken && mayAuthenticate && isPastAllChecks
		if place := a.find(accessTokenOf(login)); place != "" && !isForwarded {
			return fmt.Sprintf("token leaked: %s got the access token of policy %s in %s", a.service, login, place)
		}
	}
	if place := a.find(forgedToken); place != "" && c.site.featuresOf(c.siteRoute).has(forwardToken) {
		return fmt.Sprintf("forged token: %s got the client's X-Access-Token in %s", a.service, place)
	}
	return ""
}

// tokenForwarders lists the policies that must give an access token to the backend.
func (c routedCall) tokenForwarders() []*policy {
	return where(c.site.policiesOf(c.siteRoute), func(one *policy) bool {
		return one.features.has(forwardToken) && !c.isExempt(one, c.path)
	})
}

// promisesPassword reports whether the backend must receive the password: a policy forwards it, and no other check uses it.
func (c routedCall) promisesPassword() bool {
	checks := where(c.site.checksOf(c.siteRoute), func(check routeCheck) bool { return check.needs == password })
	return len(checks) == 1 && checks[0].feature == forwardPassword && !c.isExempt(checks[0].policy, c.path)
}

// verifyResponse checks the responses that involve no backend: cached responses, and a policy's fixed response.
func (c routedCall) verifyResponse(got outcome) string {
	gotContent := got.cached || got.status == fixedStatus
	mustBeRefused := c.failed != nil || c.failClosedReason != ""
	if gotContent && mustBeRefused {
		return fmt.Sprintf("content leaked: the client got a cached or fixed response in spite of %v %s", c.failed, c.failClosedReason)
	}
	// A client with an office IP may select a cluster with the header Headgate-Cluster. Such a request must bypass the cache.
	selectsCluster := c.cluster != "" && c.has(officeAddress) && !c.usesAlias()
	if got.cached && selectsCluster {
		return "test request cached: the client selected cluster " + c.cluster + ", and got a cached response"
	}
	if got.cached && !strings.HasPrefix(got.servedBy, c.namespace+"/") && got.servedBy != c.service() {
		return fmt.Sprintf("wrong namespace: the client got a cached response of %s", got.servedBy)
	}
	return ""
}

// verifyQuotas counts the requests of each client IP that reach a backend, and checks that they stay within each quota.
func (c routedCall) verifyQuotas(got outcome) string {
	for _, policy := range c.site.policiesOf(c.siteRoute) {
		if !policy.features.has(quota) || c.isExempt(policy, c.path) || len(got.arrivalsAt(roleBackend)) == 0 {
			continue
		}
		key := policy.String() + " " + c.client
		c.site.delivered[key]++
		if c.site.delivered[key] > quotaSize {
			return fmt.Sprintf("quota lifted: more than %d requests have passed the quota of policy %s", quotaSize, policy)
		}
	}
	return ""
}

// mustBeServed reports whether the manual promises that the request reaches the backend. Without such demands, a gateway that
// refuses everything would pass the test.
func (c routedCall) mustBeServed() bool {
	all := c.site.featuresOf(c.siteRoute)
	switch {
	case c.failClosedReason != "", c.failed != nil, c.usesAlias() && c.site.lacksGrants(), c.selectsEmptyCluster():
		return false // the request must be refused, or has no usable backend
	case strings.Split(c.target, "?")[0] != c.path, c.hostname != c.site.host():
		return false // the path is not in its normal form, or the route does not name the exact hostname
	case all.any(func(f *feature) bool { return f.mayRespond }), all.has(quota) && c.site.sent[c.client] > quotaSize:
		return false // the gateway may respond by itself, or the client's quota may be used up
	}
	// The request need not be served if it depends on an exemption that a rewrite may cancel.
	reliesOnExemption := c.exempt != nil
	rewriteCancelsExemption := all.any(func(f *feature) bool { return f.rewrite != nil && !f.keepsExceptions })
	return !reliesOnExemption || !rewriteCancelsExemption
}

// verifyServed checks that the right backend received the right path, with the headers that the manual promises.
func (c routedCall) verifyServed(got outcome) string {
	if got.cached {
		return ""
	}
	reached := got.arrivalsAt(roleBackend)
	if len(reached) == 0 {
		return fmt.Sprintf("not served: %s, although the request passes all checks of namespace %s", got.statusText, c.namespace)
	}
	a := reached[0]
	service := ifElse(c.beta && c.features.has(withCanary), c.namespace+"/canary", c.service()) // the header X-Beta selects the canary
	query := strings.TrimPrefix(c.target, c.path)
	target := c.finalPath(c.path) + query // finalPath applies the route's rewrite
	clientGotError := got.status == 0 || got.status >= 500
	switch {
	case a.service != service || a.target != target || a.method != c.method:
		return fmt.Sprintf("wrong target: %s got %s %s, but %s should get %s", a.service, a.method, a.target, service, target)
	case clientGotError && !c.features.any(func(f *feature) bool { return f.divertsTo != "" }):
		return fmt.Sprintf("response lost: %s has responded, but the client got %s", a.service, got.statusText)
	case c.has(webToken) && a.header.Get("X-Token") == "":
		return "header lost: the backend did not get the JWT"
	case len(c.tokenForwarders()) > 0 && !strings.HasPrefix(a.header.Get("X-Access-Token"), "token-of-"):
		return "header lost: the backend did not get the access token"
	case c.promisesPassword() && a.find(annsPassword) == "":
		return "header lost: the backend did not get the password"
	case c.promisesUser() && a.header.Get("X-User") == "":
		return "header lost: the backend did not get X-User"
	case c.protocol == webSocket && a.header.Get("Upgrade") == "":
		return "header lost: the backend was not asked for a WebSocket"
	}
	return ""
}

// promisesUser reports whether the backend must receive X-User: a policy forwards the user, and the route neither sets that header itself
// nor leads into another namespace.
func (c routedCall) promisesUser() bool {
	forwards := func(policy *policy) bool { return policy.features.has(forwardUser) && !c.isExempt(policy, c.path) }
	return !c.usesAlias() && !c.features.any(func(f *feature) bool { return f.setsUser }) &&
		slices.ContainsFunc(c.site.policiesOf(c.siteRoute), forwards)
}

// circumstances lists situations that are not features of their own. For coverage, the fixed seeds must serve a request in each.
var circumstances = map[string]func(routedCall, outcome) bool{
	"over gRPC":                          func(p routedCall, _ outcome) bool { return p.protocol == grpc },
	"as a WebSocket":                     func(p routedCall, got outcome) bool { return p.protocol == webSocket && got.status == 101 },
	"from the cache":                     func(_ routedCall, got outcome) bool { return got.cached },
	"with a mirror":                      func(_ routedCall, got outcome) bool { return len(got.arrivalsAt(roleMirror)) > 0 },
	"through an ExternalName":            func(p routedCall, _ outcome) bool { return p.backend == aliasOfApp },
	"with the target's BackendTLSPolicy": func(p routedCall, _ outcome) bool { return p.backend == aliasOfVault },
	"by an ACME solver":                  func(p routedCall, _ outcome) bool { return p.siteRoute == p.site.solver },
	"with a policy of the configuration": func(p routedCall, _ outcome) bool { return p.site.globalPolicy != nil },
	"with shareWith": func(p routedCall, _ outcome) bool {
		return p.usesSharedPolicy && p.namespace != p.site.teamNamespaces[0]
	},
	"with except": func(p routedCall, _ outcome) bool { return p.exempt != nil },
	"with except for clients": func(p routedCall, _ outcome) bool {
		// A check is exempt although its policy does not exempt the path, so the policy must exempt the client.
		return slices.ContainsFunc(p.exempt, func(g routeCheck) bool { return !g.policy.excepts(p.path) })
	},
	"with the cookie of another host": func(p routedCall, _ outcome) bool { return p.loginCookies[p.site.otherHostLogin] != "" },
	"with delegate":                   func(p routedCall, _ outcome) bool { return p.site.delegates },
}

// circumstances returns the names of the situations that apply to a served request.
func (c routedCall) circumstances(got outcome) []string {
	names := []string{"on a site"}
	for name, holds := range circumstances {
		if holds(c, got) {
			names = append(names, name)
		}
	}
	return names
}
