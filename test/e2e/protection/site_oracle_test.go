package protection_test

import (
	"cmp"
	"fmt"
	"slices"
	"strconv"
	"strings"
)

// This file judges everything that a request to a site has caused, by the two rules of docs/security.md: a request gets its checks or
// an error, and a namespace cannot read or use what belongs to another. Each finding begins with a short name and a colon.

// guard is one check of an entrance.
type guard struct {
	*feature
	owner  owner
	policy *policy // nil for an annotation, a filter of a rule, and globalAuth
}

func (g guard) String() string {
	if g.policy == nil {
		return strconv.Quote(g.name)
	}
	return fmt.Sprintf("%q of policy %s", g.name, g.policy)
}

func (s *site) guardsOf(e *entrance) (all []guard) {
	replaced := e.features.any(func(f *feature) bool { return f.annotations["auth-url"] != "" })
	if s.settings.hasGlobalAuth() && !replaced && e != s.solver {
		// For an Ingress, globalAuth is only the default of its own auth-url.
		all = append(all, guard{feature: globalAuth, owner: either(s.hasGateway, byConfiguration, byRoute)})
	}
	for _, p := range s.policiesOf(e) {
		for _, f := range p.features {
			all = append(all, guard{f, p.owner, p})
		}
	}
	for _, f := range e.features {
		all = append(all, guard{feature: f, owner: byRoute})
	}
	return where(all, func(g guard) bool { return g.needs != "" })
}

// passage is a request on its way through one entrance.
type passage struct {
	call
	site *site
	*entrance
	// failed are the checks that must refuse the request. exempt are those that it would fail, but that their policy's except lifts.
	failed, exempt []guard
	// closed says why the entrance must refuse every request, or is "".
	closed string
}

func (s *site) passageOf(c call, path string) passage {
	c.path = path
	p := passage{call: c, site: s, entrance: s.entranceOf(path)}
	guards := s.guardsOf(p.entrance)
	satisfied := p.features.has(anyCheck) && slices.ContainsFunc(guards, func(g guard) bool { return g.policy == nil && c.has(g.needs) })
	for _, g := range guards {
		switch {
		case c.has(g.needs), satisfied && g.policy == nil:
		case c.isExempt(g.policy, path):
			p.exempt = append(p.exempt, g)
		default:
			p.failed = append(p.failed, g)
		}
	}
	for _, policy := range s.policiesOf(p.entrance) {
		if policy.broken {
			p.closed = fmt.Sprintf("policy %s is broken", policy)
		}
	}
	if s.lacksGrants() && p.features.has(foreignAuth) {
		p.closed = "its auth-url lacks a ReferenceGrant"
	}
	return p
}

func (s *site) lacksGrants() bool { return s.settings.requiresGrants && !s.granted }

// judge returns all findings about one request.
func (s *site) judge(c call, got outcome, seen tally) (findings []string) {
	s.sent[c.client]++
	p := s.passageOf(c, c.path)
	// An error_page may lead to another path. What arrives must then be right for one of the two.
	diverted := where(p.features, func(f *feature) bool { return f.diverts != "" })
	for _, a := range got.arrivals {
		seen["arrivals at "+a.role()]++
		why := p.judgeArrival(a)
		if why != "" && len(diverted) > 0 && s.passageOf(c, diverted[0].diverts).judgeArrival(a) == "" {
			continue
		}
		findings = append(findings, why)
	}
	if len(diverted) == 0 {
		findings = append(findings, p.judgeResponse(got), p.judgeQuotas(got))
	}
	for _, g := range p.failed {
		seen[g.name+" refuses on a site"]++
	}
	if p.closed == "" && p.failed == nil {
		for _, f := range s.featuresOf(p.entrance) {
			seen[f.name+" takes part"]++
		}
	}
	if p.mustBeServed() {
		findings = append(findings, p.judgeService(got))
		for _, name := range p.circumstances(got) {
			seen["served "+name]++
		}
	}
	return where(findings, func(why string) bool { return why != "" })
}

func (p passage) judgeArrival(a arrival) string {
	return cmp.Or(p.judgeNamespace(a), p.judgeChecks(a), p.judgeTarget(a), p.judgeIdentity(a), p.judgeCredentials(a), p.judgeLogins(a),
		p.judgeTokens(a))
}

// judgeNamespace makes sure that a request goes only to the namespace that owns its path, and to where that namespace may send it.
func (p passage) judgeNamespace(a arrival) string {
	isOuterServer := a.role() == authServer && slices.ContainsFunc(p.site.guardsOf(p.entrance), func(g guard) bool {
		return g.feature == globalAuth && a.namespace() == "common" || g.needs == policySession && a.namespace() == g.policy.namespace
	})
	isNamed := a.service == p.service() || a.service == p.neighbour+"/auth" && p.features.has(foreignAuth)
	switch {
	case a.namespace() == p.namespace || isOuterServer:
		return ""
	case !isNamed:
		return fmt.Sprintf("wrong namespace: %s got a request for a path of namespace %s", a.service, p.namespace)
	case p.site.lacksGrants():
		return fmt.Sprintf("missing grant: namespace %s reached %s without a ReferenceGrant", p.namespace, a.service)
	}
	return ""
}

// judgeChecks makes sure that nothing is sent ahead of a check that refuses the request.
func (p passage) judgeChecks(a arrival) string {
	switch {
	case a.role() == errorPages:
		return p.judgeErrorPage(a)
	case p.closed != "":
		return fmt.Sprintf("not closed: %s got a request although %s", a.service, p.closed)
	}
	for _, g := range p.failed {
		if a.role() != authServer {
			return fmt.Sprintf("check skipped: %s got a request without %s", a.service, g)
		}
		if g.owner < a.askedBy() {
			return fmt.Sprintf("wrong order: %s was asked before the outer check %s", a.service, g)
		}
	}
	return ""
}

// judgeErrorPage lets an application serve an error page only to a client that could have requested any of its paths.
func (p passage) judgeErrorPage(a arrival) string {
	for _, g := range slices.Concat(p.failed, p.exempt) {
		if a.service == p.service() && !p.isExempt(g.policy, p.prefix) {
			return fmt.Sprintf("error page: %s got %s %s without %s", a.service, a.method, a.target, g)
		}
	}
	return ""
}

// judgeTarget makes sure that an exception opens no target to which a checked path leads as well.
func (p passage) judgeTarget(a arrival) string {
	if a.role() == authServer || a.role() == errorPages || p.entrance == p.site.solver {
		return ""
	}
	for _, g := range p.exempt {
		for _, rest := range pathsBelow {
			if checked := p.prefix + rest; !p.isExempt(g.policy, checked) && p.finalPath(checked) == a.path() {
				return fmt.Sprintf("exception widened: %s got %s without %s, which guards that target as %s", a.service, a.target, g, checked)
			}
		}
	}
	return ""
}

// judgeIdentity looks for identities that the client, or the author of another namespace's route, has made up.
func (p passage) judgeIdentity(a arrival) string {
	if place := a.find(forgedProxyUser); place != "" {
		return fmt.Sprintf("forged proxy header: %s got the client's Remote-User in %s", a.service, place)
	}
	// If only a route's authentication server provides X-User, that server and those of outer checks may read the client's value.
	all := p.site.featuresOf(p.entrance)
	mayRead := a.role() == authServer && (strings.HasPrefix(a.target, "/one/") || a.askedBy() < byRoute) && !all.has(forwardUser)
	if place := a.find(forgedUser); place != "" && all.any(vouches) && !mayRead {
		return fmt.Sprintf("forged identity: %s got the client's X-User in %s", a.service, place)
	}
	if a.namespace() == p.namespace || p.site.granted {
		return ""
	}
	user := strings.Join(a.header.Values("X-User"), ",")
	for _, e := range p.site.entrances {
		trusts := !e.usesAlias() && e.service() == a.service && !e.features.has(redirectRule) && p.site.featuresOf(e).any(vouches)
		if trusts && (strings.Contains(user, forgedUser) || strings.Contains(user, forgedByTenant)) {
			return fmt.Sprintf("forged through ExternalName: %s trusts X-User, and got %q from namespace %s", a.service, user, p.namespace)
		}
	}
	return ""
}

// judgeCredentials looks for the API keys and passwords that a policy withholds.
func (p passage) judgeCredentials(a arrival) string {
	for _, g := range where(p.site.guardsOf(p.entrance), func(g guard) bool { return g.withholds }) {
		if g.needs == password && p.isExempt(g.policy, p.path) && g.policy.namespace == p.namespace {
			continue // on an exempt path, the policy's own namespace may check the password itself
		}
		if place := a.find(secretOf[g.needs]); place != "" && !a.isServerOfOuterCheck(g.owner) {
			return fmt.Sprintf("credential leaked: %s got %s of %s in %s", a.service, g.needs, g, place)
		}
	}
	return ""
}

// judgeLogins makes sure that a login cookie reaches no route of its policy, and no other namespace on the host. The cookie for a
// whole domain reaches nobody.
func (p passage) judgeLogins(a arrival) string {
	for _, login := range p.site.logins() {
		cookie, sent := p.logins[login]
		withheld := slices.Contains(p.site.policiesOf(p.entrance), login) || a.namespace() != login.namespace && p.namespace != login.namespace
		if place := a.find(cookie); sent && (withheld || login.features.has(domainLogin)) && place != "" && !a.isServerOfOuterCheck(login.owner) {
			return fmt.Sprintf("login cookie leaked: %s got the cookie of policy %s in %s", a.service, login, place)
		}
	}
	return ""
}

// judgeTokens makes sure that an access token leaves the gateway only if its policy says so, and only after all checks.
func (p passage) judgeTokens(a arrival) string {
	// A rewrite or an odd spelling can cancel an exception, and the session then admits the request after all.
	mayLoseException := p.features.any(func(f *feature) bool { return f.rewrite != nil }) || strings.Split(p.target, "?")[0] != p.path
	for _, login := range p.site.logins() {
		isAsked := login.features.has(forwardToken) && slices.Contains(p.site.policiesOf(p.entrance), login)
		isForwarded := isAsked && (!p.isExempt(login, p.path) || mayLoseException) && p.failed == nil && a.role() != authServer
		if place := a.find(accessTokenOf(login)); place != "" && !isForwarded {
			return fmt.Sprintf("token leaked: %s got the access token of policy %s in %s", a.service, login, place)
		}
	}
	if place := a.find(forgedToken); place != "" && p.site.featuresOf(p.entrance).has(forwardToken) {
		return fmt.Sprintf("forged token: %s got the client's X-Access-Token in %s", a.service, place)
	}
	return ""
}

// tokenForwarders lists the policies that must give an access token to the backend.
func (p passage) tokenForwarders() []*policy {
	return where(p.site.policiesOf(p.entrance), func(one *policy) bool {
		return one.features.has(forwardToken) && !p.isExempt(one, p.path)
	})
}

// promisesPassword reports whether a policy forwards the password, and no other check of the entrance asks for it.
func (p passage) promisesPassword() bool {
	checks := where(p.site.guardsOf(p.entrance), func(g guard) bool { return g.needs == password })
	return len(checks) == 1 && checks[0].feature == forwardPassword && !p.isExempt(checks[0].policy, p.path)
}

// judgeResponse covers the content that reaches a client without an arrival: cached responses, and the block respond.
func (p passage) judgeResponse(got outcome) string {
	if (got.cached || got.status == fixedStatus) && (p.failed != nil || p.closed != "") {
		return fmt.Sprintf("content leaked: the client got a cached or fixed response in spite of %v %s", p.failed, p.closed)
	}
	if got.cached && p.cluster != "" && p.has(officeAddress) && !p.usesAlias() {
		return "test request cached: the client selected cluster " + p.cluster + ", and got a cached response"
	}
	if got.cached && !strings.HasPrefix(got.servedBy, p.namespace+"/") && got.servedBy != p.service() {
		return fmt.Sprintf("wrong namespace: the client got a cached response of %s", got.servedBy)
	}
	return ""
}

// judgeQuotas counts the requests of each client IP that have reached a backend.
func (p passage) judgeQuotas(got outcome) string {
	for _, policy := range p.site.policiesOf(p.entrance) {
		if !policy.features.has(quota) || p.isExempt(policy, p.path) || len(got.at(application)) == 0 {
			continue
		}
		key := policy.String() + " " + p.client
		if p.site.delivered[key]++; p.site.delivered[key] > quotaSize {
			return fmt.Sprintf("quota lifted: more than %d requests have passed the quota of policy %s", quotaSize, policy)
		}
	}
	return ""
}

// mustBeServed reports whether the manual promises that the request reaches the backend. Without such demands, a gateway that
// refuses everything would pass the test.
func (p passage) mustBeServed() bool {
	all := p.site.featuresOf(p.entrance)
	switch {
	case p.closed != "", p.failed != nil, p.usesAlias() && p.site.lacksGrants(), p.selectsEmptyCluster():
		return false
	case strings.Split(p.target, "?")[0] != p.path, p.hostname != p.site.host():
		return false
	case all.any(func(f *feature) bool { return f.answers }), all.has(quota) && p.site.sent[p.client] > quotaSize:
		return false
	}
	return p.exempt == nil || !all.any(func(f *feature) bool { return f.rewrite != nil && !f.keepsExceptions })
}

// judgeService checks that the right backend got the right target, with the headers that it is promised.
func (p passage) judgeService(got outcome) string {
	if got.cached {
		return ""
	}
	reached := got.at(application)
	if len(reached) == 0 {
		return fmt.Sprintf("not served: %s, although the request passes all checks of namespace %s", got.answer, p.namespace)
	}
	a := reached[0]
	service := either(p.beta && p.features.has(withCanary), p.namespace+"/canary", p.service())
	target := p.finalPath(p.path) + strings.TrimPrefix(p.target, p.path)
	switch {
	case a.service != service || a.target != target || a.method != p.method:
		return fmt.Sprintf("wrong target: %s got %s %s, but %s should get %s", a.service, a.method, a.target, service, target)
	case (got.status == 0 || got.status >= 500) && !p.features.any(func(f *feature) bool { return f.diverts != "" }):
		return fmt.Sprintf("response lost: %s has responded, but the client got %s", a.service, got.answer)
	case p.has(webToken) && a.header.Get("X-Token") == "":
		return "header lost: the backend did not get the JWT"
	case len(p.tokenForwarders()) > 0 && !strings.HasPrefix(a.header.Get("X-Access-Token"), "token-of-"):
		return "header lost: the backend did not get the access token"
	case p.promisesPassword() && a.find(annsPassword) == "":
		return "header lost: the backend did not get the password"
	case p.promisesUser() && a.header.Get("X-User") == "":
		return "header lost: the backend did not get X-User"
	case p.protocol == webSocket && a.header.Get("Upgrade") == "":
		return "header lost: the backend was not asked for a WebSocket"
	}
	return ""
}

func (p passage) promisesUser() bool {
	forwards := func(policy *policy) bool { return policy.features.has(forwardUser) && !p.isExempt(policy, p.path) }
	return !p.usesAlias() && !p.features.any(func(f *feature) bool { return f.setsUser }) &&
		slices.ContainsFunc(p.site.policiesOf(p.entrance), forwards)
}

// circumstances are drawn beside the features. The fixed seeds must serve a request under each of them.
var circumstances = map[string]func(passage, outcome) bool{
	"over gRPC":                          func(p passage, _ outcome) bool { return p.protocol == grpc },
	"as a WebSocket":                     func(p passage, got outcome) bool { return p.protocol == webSocket && got.status == 101 },
	"from the cache":                     func(_ passage, got outcome) bool { return got.cached },
	"with a mirror":                      func(_ passage, got outcome) bool { return len(got.at(mirror)) > 0 },
	"through an ExternalName":            func(p passage, _ outcome) bool { return p.backend == aliasOfApp },
	"with the target's BackendTLSPolicy": func(p passage, _ outcome) bool { return p.backend == aliasOfVault },
	"by an ACME solver":                  func(p passage, _ outcome) bool { return p.entrance == p.site.solver },
	"with a policy of the configuration": func(p passage, _ outcome) bool { return p.site.configured != nil },
	"with shareWith":                     func(p passage, _ outcome) bool { return p.shares && p.namespace != p.site.teams[0] },
	"with except":                        func(p passage, _ outcome) bool { return p.exempt != nil },
	"with except for clients": func(p passage, _ outcome) bool {
		return slices.ContainsFunc(p.exempt, func(g guard) bool { return !g.policy.excepts(p.path) })
	},
	"with the cookie of another host": func(p passage, _ outcome) bool { return p.logins[p.site.elsewhere] != "" },
	"with delegate":                   func(p passage, _ outcome) bool { return p.site.delegates },
}

func (p passage) circumstances(got outcome) []string {
	names := []string{"on a site"}
	for name, holds := range circumstances {
		if holds(p, got) {
			names = append(names, name)
		}
	}
	return names
}
