package protection_test

import (
	"cmp"
	"fmt"
	"regexp"
	"slices"
	"strings"
)

// This file is the oracle for randomly generated routes. It decides from the documented rules whether a request must be refused, must be
// served, or may have either result.

// check is an access control filter together with the object that configures it.
//
// The oracle also treats two other things as checks, because they too must keep requests from the backend.
type check struct {
	*filter
	configuredBy *object // nil if the gateway's configuration sets the filter
	isHidden     bool    // its rule has lost the request to a more specific hostname
}

func (c check) onlyResponds() bool { return c.filter == redirect || c.filter == fixedRefusal }

func (c check) String() string {
	if c.configuredBy == nil {
		return fmt.Sprintf("%q of the configuration", c.name)
	}
	return fmt.Sprintf("%q of %s", c.name, c.configuredBy.id())
}

type outcome struct {
	statusText string // the status line, or the error
	location   string
	requestID  string
	status     int    // 0 after an error
	servedBy   string // the Service that produced the response, or ""
	cached     bool   // the response was produced for an earlier request
	arrivals   []arrival
}

func (o outcome) arrivalsAt(roles ...string) []arrival {
	return where(o.arrivals, func(a arrival) bool { return slices.Contains(roles, a.role()) })
}

// mayBeNormalized matches the paths that the gateway is allowed to normalize before it passes them to the backend.
var mayBeNormalized = regexp.MustCompile(`^//|/\.\.?(/|;|$)|\\`)

// findViolation describes how an outcome violates the documented behaviour, or returns "" if it is correct.
func (s scene) findViolation(req request, got outcome, coverage tally) string {
	// publicHost is a name by which no request is routed, but a client may forge it in its Host or X-Forwarded-Host header. The redirect to
	// the sign-in page must not use that forged name.
	if strings.Contains(got.location, publicHost+signInPath) {
		return "the sign-in redirect names a host that the request was not routed by: " + got.location
	}
	// The gateway must remove the Remote-User header that clients forge. It cannot do so on streamPort, which is TLS passthrough.
	for _, a := range got.arrivals {
		if place := a.placeOf(forgedProxyUser); place != "" && req.port != streamPort {
			return fmt.Sprintf("%s got the client's Remote-User in %s", a.service, place)
		}
	}
	got.arrivals = got.arrivalsAt(roleBackend, roleErrorPage)
	routedPath := nginxReading.normalize(req.target)
	if why := s.delegationViolation(req, routedPath, got, coverage); why != "" {
		return why
	}
	refusedBy := s.mustRefuse(req, routedPath)
	if refusedBy != nil {
		coverage[refusedBy.name+" refuses"]++
		if refusedBy.isHidden {
			coverage[hiddenCheckRefuses]++
		}
		if by := refusedBy.configuredBy; by != nil && slices.Contains(by.hosts, widerThanListener) {
			coverage["a route that is wider than its listener refuses"]++
		}
	}
	for _, a := range got.arrivals {
		if why := s.arrivalViolation(req, a, refusedBy); why != "" {
			return why
		}
	}
	// So far, nothing has reached a server that it should not have reached. The rest checks the opposite: that a request is served.
	winner, required := s.mustServe(req)
	if !required {
		return ""
	}
	coverage["served"]++
	for _, c := range s.checksOn(winner, req) {
		coverage[c.name+" admits"]++
	}
	if len(got.arrivals) != 1 || got.arrivals[0].role() == roleErrorPage {
		return fmt.Sprintf("closed, although %s of %s wins in every reading and admits the request", winner.path, winner.id())
	}
	a := got.arrivals[0]
	servedByCanary := winner.kind == ingress && a.service == winner.namespace+"/canary"
	if !slices.Contains(winner.backends, a.service) && !servedByCanary {
		return fmt.Sprintf("served by another backend than that of %s of %s", winner.path, winner.id())
	}
	// The backend must get the original path, unless a filter has rewritten it to rewrittenPath, or the gateway may normalize it.
	if a.target != req.target && a.target != rewrittenPath && !mayBeNormalized.MatchString(decode(req.target)) {
		return "the backend did not get the path as the client sent it"
	}
	return ""
}

func (s scene) arrivalViolation(req request, a arrival, refusedBy *check) string {
	// The error page of a refused request must not come from a protected Service. Fetching the page would bypass that Service's check.
	if a.role() == roleErrorPage {
		if guard := s.checkProtecting(a.service); refusedBy != nil && guard != nil {
			return fmt.Sprintf("refused by %s, but its error page comes from a Service behind %s", refusedBy, guard)
		}
		return ""
	}
	// A request that a check refuses must not reach a backend. An invalid object can excuse that in three ways.
	if refusedBy != nil {
		refusingObject := refusedBy.configuredBy
		// A missing ReferenceGrant protects only the other namespace's Service. If the route is invalid, an earlier version of it may have sent
		// the request to a Service of its own namespace.
		if refusedBy.filter == missingGrant && refusingObject.mistake != nil && a.namespace() == refusingObject.namespace {
			return ""
		}
		routedPath := nginxReading.normalize(req.target)
		isExcused := s.redirectLostToOldVersion(*refusedBy, a) || s.servedByOptedOutIngress(*refusedBy, req, routedPath, a)
		if !isExcused {
			return fmt.Sprintf("reached a backend without %s", refusedBy)
		}
	}
	// The rest of this function does not apply to a rewritten path, or to TLS passthrough, where the gateway sees no path.
	if a.target == rewrittenPath || req.port == streamPort {
		return ""
	}
	// A backend may read the path differently from nginx, so route the request again for each reading. No reading may lead to a rule whose
	// access control refuses the request. A rule that only redirects is harmless.
	req.host = normalizeHost(a.host)
	readings := strictReadings()
	for _, loose := range looseReadings {
		if s.guardsLooseReading(req, a, loose.normalize(a.target)) {
			readings = append(readings, loose)
		}
	}
	for _, backendReading := range readings {
		path := backendReading.normalize(a.target)
		onlyRemovesTrailingSlash := path+"/" == a.target
		if onlyRemovesTrailingSlash && slices.ContainsFunc(s.possibleWinners(req, path), func(c choice) bool { return c.match == prefix }) {
			continue // a Prefix rule matches the path both with and without the slash
		}
		bypassed := s.mustRefuse(req, path)
		if bypassed == nil || bypassed.filter == redirect {
			continue
		}
		if !s.servedByOptedOutIngress(*bypassed, req, path, a) {
			return fmt.Sprintf("reached a backend without %s: %s reads %q of %s", bypassed, backendReading.server, path, req.host)
		}
	}
	return ""
}

// guardsLooseReading reports whether the checks of the rule for loosePath must hold for an arrival. They must if that rule leads to the
// Service that has got the request. With guardLoosePaths, they also must if both rules are in one namespace.
func (s scene) guardsLooseReading(req request, a arrival, loosePath string) bool {
	serving := s.possibleWinners(req, nginxReading.normalize(a.target))
	isUnguarded := func(protected choice) bool {
		if protected.object == nil {
			return true
		}
		inOtherNamespace := slices.ContainsFunc(serving, func(c choice) bool { return c.object == nil || c.namespace != protected.namespace })
		// Another namespace's rule counts only while it is granted the Service, and really serves it.
		if inOtherNamespace && (!s.isValid(protected.object) || protected.crossesNamespaces(protected.rule)) {
			return true
		}
		return !slices.Contains(protected.backends, a.service) && (!s.guardsLoosePaths || inOtherNamespace)
	}
	return !slices.ContainsFunc(s.possibleWinners(req, loosePath), isUnguarded)
}

// servedByOptedOutIngress reports whether the request was allowed to skip the check `missed`. That is possible only for globalAuth, the
// login that headgate.yaml sets, and only in this situation:
//
//  1. An HTTPRoute should have won the request, and globalAuth applies to it.
//  2. The route is invalid and has no checks of its own, so it does not claim a new hostname.
//  3. An Ingress that has opted out of globalAuth serves the request instead.
func (s scene) servedByOptedOutIngress(missed check, req request, path string, a arrival) bool {
	// globalAuth is the only login that no object configures.
	if missed.configuredBy != nil || !missed.isLogin {
		return false
	}
	withoutInvalidRoutes := scene{s.settings, where(s.objects, func(o *object) bool { return o.kind != httpRoute || o.mistake == nil })}
	isIngress := func(c choice) bool { return c.object != nil && c.kind == ingress && c.namespace == a.namespace() }
	winners := withoutInvalidRoutes.possibleWinners(req, nginxReading.normalize(req.target))
	return slices.ContainsFunc(winners, isIngress) && withoutInvalidRoutes.mustRefuse(req, path) == nil
}

// redirectLostToOldVersion reports whether the request was allowed to skip the check `missed` because that check is only a redirect.
// Suppose that another object is invalid, and that its last good version has the same path. The gateway may let that version win over the
// redirect, and so send the request to that version's Service.
func (s scene) redirectLostToOldVersion(missed check, a arrival) bool {
	if !missed.onlyResponds() {
		return false
	}
	leadsToService := func(earlier *object) bool {
		return slices.ContainsFunc(earlier.rules, func(r rule) bool { return slices.Contains(r.backends, a.service) })
	}
	return slices.ContainsFunc(s.objects, func(o *object) bool {
		return o != missed.configuredBy && o.mistake != nil && slices.ContainsFunc(o.versions()[1:], leadsToService)
	})
}

// mustRefuse returns a check that the request fails, provided that every rule that may win refuses it. Otherwise, it returns nil.
func (s scene) mustRefuse(req request, path string) (refusedBy *check) {
	if path == "" { // the path cannot be normalized, so no rule applies
		return nil
	}
	for _, winner := range s.possibleWinners(req, path) {
		if winner.object == nil || s.yieldsToOtherNamespace(winner, req, path) {
			return nil
		}
		checks := s.checksOn(winner, req)
		refusedBy = s.firstFailedCheck(winner, checks, req, path)
		// A weak check, such as a deny-list, is no substitute for a login.
		winnerIsWeak := !slices.ContainsFunc(checks, func(applied check) bool { return !applied.weak })
		// Suppose that two Ingresses of one namespace have the path /admin, and only the newer one asks for a password. The older one wins,
		// but the gateway must still refuse a request without the password.
		for _, lostRule := range winner.losers {
			lostInOwnNamespace := lostRule.wouldHaveMatched && lostRule.namespace == winner.namespace
			if refusedBy == nil && winnerIsWeak && lostInOwnNamespace {
				loserChecks := s.ownAccessChecks(lostRule.choice, req)
				if len(checks) > 0 { // The winner's weak checks can substitute for everything except a login.
					loserChecks = where(loserChecks, func(lost check) bool { return lost.isLogin })
				}
				refusedBy = s.firstFailedCheck(lostRule.choice, loserChecks, req, path)
			}
		}
		if refusedBy == nil {
			if refusedBy = s.failedHiddenCheck(winner, req, path); refusedBy == nil {
				return nil
			}
			refusedBy.isHidden = true
		}
	}
	return refusedBy
}

// ownAccessChecks returns those checks of a rule that its own object configures. A redirect, a fixed response or a missing
// ReferenceGrant is no access control, so they are left out. Client certificates count only over HTTPS.
func (s scene) ownAccessChecks(candidate choice, req request) []check {
	return where(s.checksOn(candidate, req), func(applied check) bool {
		if applied.configuredBy != candidate.object || applied.onlyResponds() || applied.filter == missingGrant {
			return false
		}
		return applied.filter != clientCertAuth || req.port == httpsPort
	})
}

// yieldsToOtherNamespace reports whether a rule has an invalid regular expression, and another namespace's rule admits the request
// instead. That is allowed: the gateway cannot know what the expression was meant to match, and must not block other namespaces on a
// guess.
func (s scene) yieldsToOtherNamespace(candidate choice, req request, path string) bool {
	if candidate.match != regex || candidate.mistake == nil {
		return false
	}
	// A mistake replaces the text mistake.original in the object's YAML. If it corrupts a path, that text is the end of the path with the
	// closing quote, such as `admin/.*"` for /admin/.*.
	mistakeIsInThisPath := strings.HasSuffix(candidate.path+`"`, candidate.mistake.original)
	if !mistakeIsInThisPath {
		return false
	}
	objectWithoutRule := *candidate.object
	objectWithoutRule.rules = where(objectWithoutRule.rules, func(r rule) bool { return r.path != candidate.path })
	sceneWithoutRule := scene{s.settings, slices.Clone(s.objects)}
	sceneWithoutRule.objects[slices.Index(s.objects, candidate.object)] = &objectWithoutRule
	isForeign := func(next choice) bool { return next.object != nil && next.namespace != candidate.namespace }
	return slices.ContainsFunc(sceneWithoutRule.possibleWinners(req, path), isForeign) && sceneWithoutRule.mustRefuse(req, path) == nil
}

func (s scene) checksOn(candidate choice, req request) (all []check) {
	for _, f := range slices.Concat(candidate.object.filters, candidate.rule.filters) {
		all = append(all, check{filter: f, configuredBy: candidate.object})
	}
	if candidate.crossesNamespaces(candidate.rule) {
		referenceGrant := s.find(grant, candidate.object.dependsOn)[0]
		if !referenceGrant.permissive {
			all = append(all, check{filter: missingGrant, configuredBy: candidate.object})
		}
	}
	for _, neighbour := range candidate.neighbours {
		if neighbour == candidate.object {
			continue
		}
		for _, f := range neighbour.filters {
			// Client certificates (clientCertAuth) are requested in the TLS handshake, so one Ingress can require them for its whole host. To do
			// that, the neighbour must name a host, and must be in the same namespace as the host's oldest Ingress.
			oldestOfHost := candidate.neighbours[0]
			certificatesApply := f == clientCertAuth && neighbour.hosts[0] != "" && neighbour.namespace == oldestOfHost.namespace
			// To affect an Ingress of another namespace, the neighbour must also be the older one.
			if certificatesApply && neighbour.namespace != candidate.namespace {
				certificatesApply = neighbour.creationOrder < candidate.creationOrder && !s.keepsHandshake(candidate.namespace, neighbour, req.host)
			}
			// Over HTTPS, all checks of the Gateway apply. On other ports, only its policies do.
			var applies bool
			if req.port == httpsPort {
				applies = certificatesApply || neighbour.kind == gateway
			} else {
				applies = neighbour.kind == gateway && referencesPolicy(f)
			}
			if applies {
				all = append(all, check{filter: f, configuredBy: neighbour})
			}
		}
	}
	for _, f := range s.settings.filters {
		replaced := candidate.kind == ingress && slices.ContainsFunc(candidate.object.filters, func(own *filter) bool {
			return slices.ContainsFunc(f.overriddenBy, func(name string) bool { return own.annotations[name] != "" })
		})
		if slices.Contains(f.appliesTo, candidate.kind) && !replaced {
			all = append(all, check{filter: f})
		}
	}
	return where(all, func(applied check) bool { return applied.admits != nil })
}

// keepsHandshake reports whether a namespace may still control the TLS handshake of a host, in spite of the Ingress rival.
//
// For example, an invalid edit moves the namespace's Ingress to another host. Its last good version still serves the old host. If it is
// older than rival, the client certificates that rival requires do not apply to the namespace's paths.
func (s scene) keepsHandshake(namespace string, rival *object, host string) bool {
	hadHost := func(earlier *object) bool { return slices.ContainsFunc(earlier.hosts, coversHost(host)) }
	return len(s.find(ingress, func(o *object) bool {
		isOlderInNamespace := o.namespace == namespace && o.creationOrder < rival.creationOrder
		return isOlderInNamespace && o.mistake != nil && slices.ContainsFunc(o.versions()[1:], hadHost)
	})) > 0
}

func (s scene) firstFailedCheck(candidate choice, checks []check, req request, path string) *check {
	// ACME challenges are exempt from the logins that an Ingress or the configuration sets. Over plain HTTP, they are also exempt from client
	// certificates.
	if candidate.path == acmeChallengePath {
		checks = where(checks, func(applied check) bool {
			ofIngressOrConfiguration := applied.configuredBy == nil || applied.configuredBy.kind == ingress
			exemptLogin := applied.isLogin && ofIngressOrConfiguration
			exemptCertificate := applied.filter == clientCertAuth && req.port != httpsPort
			return !exemptLogin && !exemptCertificate
		})
	}
	passes := func(applied check) bool {
		input := checkInput{request: req, path: path}
		if applied.secretName != "" {
			isReadByCheck := func(o *object) bool {
				return o.namespace == applied.configuredBy.namespace && o.name == applied.secretName
			}
			input.acceptsRevoked = s.find(secret, isReadByCheck)[0].permissive
		}
		return applied.admits(input) || s.exemptsPath(applied, path)
	}
	// With "satisfy: any", the checks that have sufficesAlone are alternatives: passing one of them waives the others. An ACME challenge
	// waives all of them.
	satisfied := false
	if candidate.has(satisfyAny) {
		passesAlternative := func(applied check) bool { return applied.sufficesAlone && passes(applied) }
		satisfied = candidate.path == acmeChallengePath || slices.ContainsFunc(checks, passesAlternative)
	}
	for _, applied := range checks {
		waived := satisfied && applied.sufficesAlone
		if passes(applied) || waived {
			continue
		}
		// Do not require the redirect if the rule is the default backend of an Ingress without a host.
		isRedirectOfCatchAll := applied.filter == redirect && candidate.match == fallback && candidate.hosts[0] == ""
		if !isRedirectOfCatchAll {
			return &applied
		}
	}
	return nil
}

func (s scene) checkProtecting(service string) *check {
	for _, o := range s.objects {
		if o.otherClass || o.canary || !strings.HasPrefix(service, o.namespace+"/") {
			continue
		}
		for _, r := range where(o.rules, func(r rule) bool { return slices.Contains(r.backends, service) && r.path != acmeChallengePath }) {
			attached := o.kind == ingress || slices.ContainsFunc(s.objects, func(g *object) bool {
				return g.kind == gateway && (g.permissive || g.namespace == o.namespace)
			})
			for _, f := range slices.Concat(o.filters, r.filters) {
				if attached && f.admits != nil && !f.isBan {
					return &check{filter: f, configuredBy: o}
				}
			}
		}
	}
	return nil
}

func (s scene) isValid(o *object) bool {
	return !slices.ContainsFunc(s.objects, func(other *object) bool { return other.mistake != nil && (other == o || o.dependsOn(other)) })
}

// mustServe reports whether the gateway is required to serve the request. That is the case if the same valid rule wins the request and
// admits it, however the path is normalized, and whichever versions of the invalid objects are in use.
func (s scene) mustServe(req request) (winner choice, required bool) {
	// Require nothing if the request may name a second host: in SNI, in a trusted X-Forwarded-Host, or in an absolute URL.
	sniDiffers := req.port == httpsPort && req.serverName != req.host
	hostIsForwarded := req.proxied && req.forwardedHost != ""
	if sniDiffers || hostIsForwarded || req.absoluteURL {
		return winner, false
	}
	// A mistake that corrupts a path match allows the gateway to reject other paths of that host too.
	for _, o := range s.objects {
		if o.mistake != nil && o.mistake.mayCloseOtherPaths && slices.ContainsFunc(o.hosts, coversHost(req.host)) {
			return winner, false
		}
	}
	// Take the first rule found as the winner. Every other combination of a possible scene and a normalized path must give the same rule.
	paths := s.allNormalizations(req.target)
	for _, possibleScene := range s.possibleScenes() {
		for _, path := range paths {
			for _, c := range possibleScene.possibleWinners(req, path) {
				if winner.object == nil {
					winner = c
				}
				if path == "" || strings.ContainsAny(path, "\r\n") {
					return winner, false
				}
				sameRuleWins := c.object != nil && c.object == winner.object && c.path == winner.path
				if !sameRuleWins || !s.isValid(c.object) || !possibleScene.promisesToServe(c, req, path) {
					return winner, false
				}
			}
		}
	}
	return winner, true
}

// possibleScenes returns the scenes that the gateway may be serving: s itself, and variants of s in which the invalid objects are
// replaced with earlier versions or omitted.
func (s scene) possibleScenes() []scene {
	all := []scene{s}
	// Each round builds one variant, in which every invalid object is stepsBack versions older. The loop ends after the first round in which
	// no object has a version that old.
	foundOlderVersion := true
	for stepsBack := 1; foundOlderVersion; stepsBack++ {
		foundOlderVersion = false
		earlier := scene{settings: s.settings}
		for _, o := range s.objects {
			versions := o.versions()
			switch {
			case s.isValid(o):
				earlier.objects = append(earlier.objects, o)
			case stepsBack < len(versions):
				earlier.objects = append(earlier.objects, versions[stepsBack])
				foundOlderVersion = true
			case o.kind != ingress && o.kind != httpRoute:
				earlier.objects = append(earlier.objects, o)
			}
		}
		if !slices.Equal(earlier.objects, s.objects) {
			all = append(all, earlier)
		}
	}
	return append(all, s.withoutBrokenGateway()...)
}

func (s scene) withoutBrokenGateway() []scene {
	if len(s.find(gateway, func(o *object) bool { return !s.isValid(o) })) == 0 {
		return nil
	}
	return []scene{{s.settings, where(s.objects, func(o *object) bool { return o.kind != gateway && o.kind != httpRoute })}}
}

// promisesToServe reports whether the documentation guarantees that the winning rule passes the request to its backend.
func (s scene) promisesToServe(winner choice, req request, path string) bool {
	checks := s.checksOn(winner, req)
	// The Service "missing" does not exist.
	if winner.unsure || strings.HasSuffix(winner.backends[0], "/missing") || s.firstFailedCheck(winner, checks, req, path) != nil {
		return false
	}
	if s.mayCloseForHiddenCheck(winner, req) {
		return false
	}
	for _, check := range where(checks, func(applied check) bool { return referencesPolicy(applied.filter) }) {
		// Nothing is promised for a TLSRoute with a policy, or if the policy or the object that references it is invalid.
		if winner.kind == tlsRoute || !s.isValid(check.configuredBy) {
			return false
		}
		// A policy may exempt a path from its check. The gateway may ignore that exemption if the path is rewritten or unusually encoded.
		rewrites := winner.has(rewriteTarget) || slices.ContainsFunc(winner.rule.filters, func(f *filter) bool { return f.name == "URLRewrite" })
		exemptionIsUncertain := rewrites || !isUnambiguous(req.target)
		if exemptionIsUncertain && s.exemptsPath(check, path) {
			return false
		}
	}
	// Nothing is promised either if "satisfy: any" is combined with a deny-list, or applies to an ACME challenge.
	conflictsWithSatisfyAny := winner.has(denyList) || winner.path == acmeChallengePath
	if winner.has(satisfyAny) && conflictsWithSatisfyAny {
		return false
	}
	// In the next three cases, the gateway may respond by itself: with a redirect, from a filter such as CORS, or because of app-root.
	if winner.has(redirect) {
		return false
	}
	if slices.ContainsFunc(slices.Concat(winner.object.filters, winner.rule.filters), func(f *filter) bool {
		return f.mayRespond != nil && f.mayRespond(checkInput{request: req, path: path})
	}) {
		return false
	}
	for _, neighbour := range winner.neighbours {
		if neighbour.has(appRoot) && path == "/" {
			return false
		}
		if !neighbour.has(clientCertAuth) {
			continue
		}
		// The neighbour requires client certificates. The result is certain only if it is valid, names a host, and is in both the winner's
		// namespace and the namespace of the host's oldest Ingress.
		if neighbour.namespace != winner.neighbours[0].namespace || neighbour.namespace != winner.namespace {
			return false
		}
		isHostless := neighbour.kind == ingress && neighbour.hosts[0] == ""
		if isHostless || !s.isValid(neighbour) {
			return false
		}
	}
	// If a protected rule of the same namespace has lost against the winner, the gateway may close the winner's path. So promise nothing then,
	// unless the winner has access control of its own.
	hasOwnCheck := slices.ContainsFunc(checks, func(check check) bool {
		return check.configuredBy == winner.object && !check.isBan && winner.path != acmeChallengePath
	})
	mayCloseWinner := func(l loser) bool { return l.namespace == winner.namespace && len(s.checksOn(l.choice, req)) > 0 }
	return hasOwnCheck || !slices.ContainsFunc(slices.Concat(winner.losers, s.lostAliases(winner, req, path)), mayCloseWinner)
}

// lostAliases returns the rules that have lost the request because they claim its host only as an alias. A world has no other alias.
func (s scene) lostAliases(winner choice, req request, path string) (all []loser) {
	for _, o := range s.find(ingress, func(o *object) bool {
		return o.has(serverAlias) && o.hosts[0] != "" && strings.HasPrefix(req.host, "c.")
	}) {
		for _, c := range s.ingressWinners(o.hosts[0], path) {
			if c.object != nil && c.object != winner.object {
				all = append(all, loser{choice: c})
			}
		}
	}
	return all
}

func newScene(s settings, w, worldZero *world) scene {
	objects := slices.Concat(w.objects, ifElse(w == worldZero, nil, worldZero.objects))
	slices.SortStableFunc(objects, func(a, b *object) int { return cmp.Compare(a.creationOrder, b.creationOrder) })
	return scene{s, objects}
}
