package traefik

import (
	"maps"
	"reflect"
	"slices"

	"headgate/migrate/framework"
	"headgate/migrate/traefik/rule"
)

func (t *translation) readTrustedProxies(e *entryPoint) {
	if trustAll := e.option("forwardedheaders.insecure"); trustAll.isTrue() {
		t.DifferAll(trustAll.from, "headgate trusts only the proxies that you list; set trustedProxies and useForwardedHeaders")
	}
	if trusted := e.option("forwardedheaders.trustedips"); trusted.value != "" {
		t.trustedProxyOptions = append(t.trustedProxyOptions, trusted)
		const loop = "if a proxy terminates TLS and forwards to this HTTP port, a redirect to HTTPS causes a loop; " +
			"make that proxy connect to port 443"
		if e.redirectsToHTTPS {
			trusted.from.Differs(loop)
		} else if !e.terminatesTLS() {
			trusted.from.Note(loop)
		}
	}
	const risk = "until then, IP allowlists check the load balancer's address"
	if trustAll := e.option("proxyprotocol.insecure"); trustAll.isTrue() {
		trustAll.from.Differs("headgate trusts only the proxies that you list; set trustedProxies and listeners.proxyProtocol; %s", risk)
	}
	if trusted := e.option("proxyprotocol.trustedips"); trusted.value != "" {
		t.addSettingValues(trusted.from, "trustedProxies", toCIDRs(trusted.list())...)
		trusted.from.Differs(
			"if all connections begin with a PROXY header, set listeners.proxyProtocol, which makes that header mandatory; %s", risk)
	}
}

// In Traefik, each ipAllowList makes that choice for itself. With an ipStrategy it checks the header, and without one it checks the address
// of the connection. headgate uses one client IP for all checks. So if both kinds of lists exist, the header is trusted, and the routes of
// the lists that check the connection fail closed.
func (t *translation) chooseClientIPSource() {
	if len(t.trustedProxyOptions) == 0 {
		return
	}
	if len(t.connectionIPChecks) > 0 && !t.checksForwardedIP {
		for _, trusted := range t.trustedProxyOptions {
			trusted.from.Differs("this setting is left out, so pods see the proxy as the client. "+
				"The reason is that %s checks the connection's source address, and headgate would then check X-Forwarded-For instead. "+
				"To check the forwarded address, set ipStrategy.depth: 1 in each ipAllowList, and convert again", t.connectionIPChecks[0].Object())
		}
		return
	}
	for _, trusted := range t.trustedProxyOptions {
		t.addSettingValues(trusted.from, "trustedProxies", toCIDRs(trusted.list())...)
		t.addSettingValues(trusted.from, "useForwardedHeaders", "true")
	}
	for _, check := range t.connectionIPChecks {
		check.FailClosed("this list checks the connection's source address and another list checks X-Forwarded-For, " +
			"but headgate uses the same client IP for both; use an ipAllowList with ipStrategy.depth: 1 here too, and convert again")
	}
}

// convertClientIPExemptions converts a common Traefik pattern that lets an office network skip a login. It uses two routers:
//
//	the exempt router:    Host(`a.test`) && ClientIP(`10.0.0.0/8`), without middlewares
//	the fallback router:  Host(`a.test`), with an auth middleware
//
// Gateway API cannot route by client IP. So the two become one router for all clients, whose login has an exception for 10.0.0.0/8.
// routers must be sorted by descending priority.
func (t *translation) convertClientIPExemptions(routers []*router) {
	for i, exempt := range routers {
		exemptNetworks, fallback := exempt.findFallback(routers[i+1:])
		if fallback == nil {
			continue
		}
		steps, possible := t.mergeExemptSteps(exempt, fallback, exemptNetworks)
		if !possible {
			continue
		}
		merged := *exempt
		// This extra step does nothing, but links the merged router to the fallback's input, so that the merged router fails closed
		// whenever the fallback does.
		merged.steps = append(steps, &step{from: fallback.from})
		merged.matches = slices.Clone(exempt.matches)
		for j := range merged.matches {
			merged.matches[j].ClientIP = ""
		}
		routers[i] = &merged
		t.mergedIntoClientIPRouter[fallback.source] = true // The merged router hides the fallback, but the report must not call it unused.
		t.connectionIPChecks = append(t.connectionIPChecks, exempt.from.Get("match"))
	}
}

// findFallback returns the lower-priority router that gets r's requests from the clients outside r's ClientIP matcher. It also returns that
// matcher's networks, separated by commas.
//
// A rule with "||" has several matches. The fallback is nil unless all of them have the same networks and the same fallback router.
func (r *router) findFallback(lowerPriority []*router) (networks string, fallback *router) {
	for i, m := range r.matches {
		matchNetworks := r.allowedNetworks(m)
		if matchNetworks == "" || len(m.DeniedClientIPs) > 0 {
			return "", nil
		}
		matchFallback := fallbackForMatch(m, lowerPriority)
		if matchFallback == nil || !sameBackends(r.service, matchFallback.service) {
			return "", nil
		}
		if i > 0 && (matchFallback != fallback || matchNetworks != networks) {
			return "", nil
		}
		networks, fallback = matchNetworks, matchFallback
	}
	return networks, fallback
}

func fallbackForMatch(m rule.Match, lowerPriority []*router) *router {
	sharesRequests := func(other rule.Match) bool {
		_, overlaps := other.Intersect(m)
		return overlaps
	}
	coversAllRequests := func(other rule.Match) bool {
		takesAllClients := other.ClientIP == "" && len(other.DeniedClientIPs) == 0
		hasUnconvertedCondition := other.OmittedMatcher != ""
		return other.Covers(m) && takesAllClients && !hasUnconvertedCondition
	}
	at := slices.IndexFunc(lowerPriority, func(r *router) bool { return slices.ContainsFunc(r.matches, sharesRequests) })
	if at < 0 || !slices.ContainsFunc(lowerPriority[at].matches, coversAllRequests) {
		return nil
	}
	return lowerPriority[at]
}

func sameBackends(a, b *service) bool {
	return reflect.DeepEqual(a.backends, b.backends) && reflect.DeepEqual(a.mirrors, b.mirrors) && sameCookie(a.session, b.session)
}

// The default name of a cookie does not count, because it differs for each router.
func sameCookie(a, b *framework.Session) bool {
	if a == nil || b == nil {
		return a == b
	}
	return a.Name == b.Name && a.Path == b.Path && a.Lifetime == b.Lifetime
}

// mergeExemptSteps returns the steps of the merged router. Each access check that only the fallback has gets an exception for
// exemptNetworks. possible is false if the two routers differ in anything but such checks.
func (t *translation) mergeExemptSteps(exempt, fallback *router, exemptNetworks string) (steps []*step, possible bool) {
	// A step that has no field set except from does nothing. It only records an input field that the router depends on. Such steps are taken
	// over from both routers, and are ignored in the comparison.
	hasEffect := func(st *step) bool { return !reflect.DeepEqual(st, &step{from: st.from}) }
	// The fallback must have all of the exempt router's steps that have an effect, in the same order.
	var unmatched []*step
	for _, st := range exempt.steps {
		if hasEffect(st) {
			unmatched = append(unmatched, st)
		} else {
			steps = append(steps, st)
		}
	}
	for _, st := range fallback.steps {
		switch {
		case !hasEffect(st):
			steps = append(steps, st)
		case len(unmatched) > 0 && unmatched[0] == st:
			// Both routers have this step. Comparing pointers is enough, because each middleware is converted only once, and then cached.
			steps = append(steps, st)
			unmatched = unmatched[1:]
		case st.restrictsAccess && st.policy != nil:
			spec := maps.Clone(st.policy.Spec)
			spec["except"] = []framework.Map{{"clients": toCIDRs(commaList(exemptNetworks))}}
			withException := *st
			withException.policy = t.PolicyIn(st.policy.Namespace, st.from, st.policy.Name+"-"+exempt.source.Name, spec)
			steps = append(steps, &withException)
		default:
			return nil, false
		}
	}
	return steps, len(unmatched) == 0
}
