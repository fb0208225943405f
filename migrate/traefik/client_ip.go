package traefik

import (
	"maps"
	"reflect"
	"slices"

	"headgate/migrate/framework"
	"headgate/migrate/traefik/rule"
)

// readTrustedProxies reads which proxies may tell a Traefik entry point the client IP, by X-Forwarded-For or by the PROXY protocol.
// Each option has its input field in "from", on which Note and Differs add a line to the migration report. Close also makes the
// affected routes fail closed. addSettingValues writes a setting into the generated headgate.yaml.
func (t *translation) readTrustedProxies(e *entryPoint) {
	if trustAll := e.option("forwardedheaders.insecure"); trustAll.isTrue() {
		trustAll.from.Note("headgate trusts only the proxies that you list; set trustedProxies and useForwardedHeaders")
	}
	if trusted := e.option("forwardedheaders.trustedips"); trusted.value != "" {
		t.trustedProxyOptions = append(t.trustedProxyOptions, trusted)
		if !e.terminatesTLS() {
			trusted.from.Note("a redirect to https also answers a proxy that has ended TLS itself, which is a loop; " +
				"let such a proxy use port 443")
		}
	}
	const risk = "until then, lists of client IPs check the address of the load balancer"
	if trustAll := e.option("proxyprotocol.insecure"); trustAll.isTrue() {
		trustAll.from.Differs("headgate trusts only the proxies that you list; set trustedProxies and listeners.proxyProtocol; %s", risk)
	}
	if trusted := e.option("proxyprotocol.trustedips"); trusted.value != "" {
		t.addSettingValues(trusted.from, "trustedProxies", toCIDRs(trusted.list())...)
		trusted.from.Differs("if all connections begin with a PROXY header, set listeners.proxyProtocol, which demands one; %s", risk)
	}
}

// chooseClientIPSource decides whether headgate trusts X-Forwarded-For. In Traefik, each ipAllowList makes that choice: without an
// ipStrategy, it checks the address of the connection. headgate uses one client IP for all checks. So if both kinds of lists exist,
// the header is trusted, and the lists that check the connection fail closed.
func (t *translation) chooseClientIPSource() {
	if len(t.trustedProxyOptions) == 0 {
		return
	}
	// If all lists check the address of the connection, keep them working by not trusting the header.
	if len(t.connectionIPChecks) > 0 && !t.checksForwardedIP {
		for _, trusted := range t.trustedProxyOptions {
			trusted.from.Differs("it is left out, because %s checks the address of the connection, and headgate would check the one in "+
				"X-Forwarded-For; so backends see the proxy as the client. To check the forwarded address, give each ipAllowList "+
				"ipStrategy.depth: 1, and convert again", t.connectionIPChecks[0].Object())
		}
		return
	}
	for _, trusted := range t.trustedProxyOptions {
		t.addSettingValues(trusted.from, "trustedProxies", toCIDRs(trusted.list())...)
		t.addSettingValues(trusted.from, "useForwardedHeaders", "true")
	}
	for _, check := range t.connectionIPChecks {
		check.Close("it checks the address of the connection, while another list checks the one in X-Forwarded-For, and headgate has " +
			"one client IP for both; use an ipAllowList with ipStrategy.depth: 1 here, too, and convert again")
	}
}

// convertClientIPExemptions converts a common Traefik pattern that lets, for example, an office network skip a login. It has two
// routers for the same requests: the exempt router matches on ClientIP and lacks the auth middleware, and a fallback router serves
// everyone else.
// Gateway API cannot route by client IP, so the exempt router takes over the fallback's checks, with an exception for its networks.
// routers must be sorted by descending priority.
func (t *translation) convertClientIPExemptions(routers []*router) {
	for i, exempt := range routers {
		clients, fallback := exempt.findFallback(routers[i+1:])
		if fallback == nil {
			continue
		}
		steps, possible := t.mergeExemptSteps(exempt, fallback, clients)
		if !possible {
			continue
		}
		merged := *exempt
		// A step is a converted middleware. This extra step does nothing, but links the merged router to the fallback's input, so that
		// the merged router fails closed whenever the fallback does.
		merged.steps = append(steps, &step{from: fallback.from})
		merged.matches = slices.Clone(exempt.matches)
		for j := range merged.matches {
			merged.matches[j].ClientIP = "" // Remove the ClientIP matcher, so that the router gets all clients.
		}
		routers[i] = &merged
		t.mergedIntoClientIPRouter[fallback.source] = true // The report must not list the fallback as unused.
		t.connectionIPChecks = append(t.connectionIPChecks, exempt.from.Get("match"))
	}
}

// findFallback returns the networks in the router's ClientIP matcher, and the lower-priority router that receives the same requests
// from all other clients. The fallback is nil unless exactly one such router exists and it has the same backends.
func (r *router) findFallback(lowerPriority []*router) (clients string, fallback *router) {
	for _, m := range r.matches {
		matchClients := r.clientsOf(m)
		sharesRequests := func(o rule.Match) bool {
			_, overlaps := o.Intersect(m)
			return overlaps
		}
		firstOverlap := slices.IndexFunc(lowerPriority, func(other *router) bool { return slices.ContainsFunc(other.matches, sharesRequests) })
		// Give up if the match has no ClientIP matcher, has a negated one, or has no fallback.
		if matchClients == "" || len(m.DeniedClientIPs) > 0 || firstOverlap < 0 {
			return "", nil
		}
		agreesWithEarlierMatches := lowerPriority[firstOverlap] == fallback && matchClients == clients
		if fallback != nil && !agreesWithEarlierMatches {
			return "", nil
		}
		clients = matchClients
		fallback = lowerPriority[firstOverlap]
		// The fallback must take all these requests, whatever the client. OmittedMatcher is a further condition that Gateway API cannot express.
		coversAllRequests := func(o rule.Match) bool {
			takesAllClients := o.ClientIP == "" && len(o.DeniedClientIPs) == 0
			return o.Covers(m) && takesAllClients && o.OmittedMatcher == ""
		}
		if !slices.ContainsFunc(fallback.matches, coversAllRequests) || !sameBackends(r.service, fallback.service) {
			return "", nil
		}
	}
	return clients, fallback
}

func sameBackends(a, b *service) bool {
	return reflect.DeepEqual(a.backends, b.backends) && reflect.DeepEqual(a.mirrors, b.mirrors) && reflect.DeepEqual(a.session, b.session)
}

// mergeExemptSteps returns the steps (converted middlewares) of the merged router. Each access check that only the fallback has gets
// an exception for the networks in clients. possible is false if the two routers differ in anything but such checks.
func (t *translation) mergeExemptSteps(exempt, fallback *router, clients string) (steps []*step, possible bool) {
	// A step has an effect if any field besides its origin (from) is set.
	hasEffect := func(st *step) bool { return !reflect.DeepEqual(st, &step{from: st.from}) }
	// The fallback must have the exempt router's effective steps too, in the same order. unmatched holds those not yet found there.
	unmatched := slices.DeleteFunc(slices.Clone(exempt.steps), func(st *step) bool { return !hasEffect(st) })
	for _, st := range exempt.steps {
		if !hasEffect(st) { // An empty step only records an input that the router depends on.
			steps = append(steps, st)
		}
	}
	for _, st := range fallback.steps {
		switch {
		case !hasEffect(st):
			steps = append(steps, st)
		case len(unmatched) > 0 && unmatched[0] == st: // Both routers have this step.
			steps = append(steps, st)
			unmatched = unmatched[1:]
		case st.restrictsAccess && st.policy != nil: // Only the fallback has this check, so copy its policy and add the exception.
			spec := maps.Clone(st.policy.Spec)
			spec["except"] = []framework.Map{{"clients": toCIDRs(commaList(clients))}}
			exempting := *st
			exempting.policy = t.PolicyIn(st.policy.Namespace, st.from, st.policy.Name+"-"+exempt.source.Name, spec)
			steps = append(steps, &exempting)
		default:
			return nil, false
		}
	}
	return steps, len(unmatched) == 0
}
