package traefik

import (
	"maps"
	"reflect"
	"slices"

	"headgate/migrate/framework"
	"headgate/migrate/traefik/rule"
)

// readTrust reads which proxies in front of an entry point may name the client IP.
func (t *translation) readTrust(e *entryPoint) {
	if all := e.option("forwardedheaders.insecure"); all.on() {
		all.from.Note("headgate trusts only the proxies that you list; set trustedProxies and useForwardedHeaders")
	}
	if trusted := e.option("forwardedheaders.trustedips"); trusted.value != "" {
		t.trusting = append(t.trusting, trusted)
		if !e.terminates() {
			trusted.from.Note("a redirect to https also answers a proxy that has ended TLS itself, which is a loop; " +
				"let such a proxy use port 443")
		}
	}
	const risk = "until then, lists of client IPs check the address of the load balancer"
	if all := e.option("proxyprotocol.insecure"); all.on() {
		all.from.Differs("headgate trusts only the proxies that you list; set trustedProxies and listeners.proxyProtocol; %s", risk)
	}
	if trusted := e.option("proxyprotocol.trustedips"); trusted.value != "" {
		t.collect(trusted.from, "trustedProxies", networks(trusted.list())...)
		trusted.from.Differs("if all connections begin with a PROXY header, set listeners.proxyProtocol, which demands one; %s", risk)
	}
}

// settleClientIP decides whether headgate believes X-Forwarded-For. In Traefik, each list of addresses decides that for itself: without
// ipStrategy, it checks the address of the connection. headgate has one client IP for all checks.
func (t *translation) settleClientIP() {
	if len(t.trusting) == 0 {
		return
	}
	if len(t.checksOfPeer) > 0 && !t.checksForwardedIP {
		for _, trusted := range t.trusting {
			trusted.from.Differs("it is left out, because %s checks the address of the connection, and headgate would check the one in "+
				"X-Forwarded-For; so backends see the proxy as the client. To check the forwarded address, give each ipAllowList "+
				"ipStrategy.depth: 1, and convert again", t.checksOfPeer[0].Object())
		}
		return
	}
	for _, trusted := range t.trusting {
		t.collect(trusted.from, "trustedProxies", networks(trusted.list())...)
		t.collect(trusted.from, "useForwardedHeaders", "true")
	}
	for _, check := range t.checksOfPeer {
		check.Close("it checks the address of the connection, while another list checks the one in X-Forwarded-For, and headgate has " +
			"one client IP for both; use an ipAllowList with ipStrategy.depth: 1 here, too, and convert again")
	}
}

// exemptClients converts the usual way to spare an office the login: a router with ClientIP and without the middleware, before a router
// for everybody else. Gateway API cannot route by client IP, so the first router gets the checks of the second, with an exception for
// its networks. routers has the highest priority first.
func (t *translation) exemptClients(routers []*router) {
	for i, office := range routers {
		clients, others := office.fallsTo(routers[i+1:])
		if others == nil {
			continue
		}
		steps, possible := t.exemptSteps(office, others, clients)
		if !possible {
			continue
		}
		merged := *office
		merged.steps = append(steps, &step{from: others.from}) // whatever closes the second router closes this one, too
		merged.matches = slices.Clone(office.matches)
		for j := range merged.matches {
			merged.matches[j].Clients = ""
		}
		routers[i] = &merged
		t.merged[others.source] = true
		t.checksOfPeer = append(t.checksOfPeer, office.from.Get("match"))
	}
}

// fallsTo returns the networks of the router's ClientIP, and the router that gets the same requests from all other clients. That is nil
// unless there is exactly one, and it has the same backends.
func (r *router) fallsTo(lower []*router) (clients string, next *router) {
	for _, m := range r.matches {
		own := r.clientsOf(m)
		at := slices.IndexFunc(lower, func(other *router) bool {
			return slices.ContainsFunc(other.matches, func(o rule.Match) bool { _, overlaps := o.Meet(m); return overlaps })
		})
		if own == "" || len(m.Refused) > 0 || at < 0 || next != nil && (lower[at] != next || own != clients) {
			return "", nil
		}
		clients, next = own, lower[at]
		takesAll := func(o rule.Match) bool { return o.Covers(m) && o.Clients == "" && len(o.Refused) == 0 && o.Vague == "" }
		if !slices.ContainsFunc(next.matches, takesAll) || !sameBackends(r.service, next.service) {
			return "", nil
		}
	}
	return clients, next
}

func sameBackends(a, b *service) bool {
	return reflect.DeepEqual(a.backends, b.backends) && reflect.DeepEqual(a.mirrors, b.mirrors) && reflect.DeepEqual(a.session, b.session)
}

// exemptSteps returns the steps of the router for all clients. The checks that the office's router lacks get an exception for its
// networks. It is not possible if the two routers differ in anything but such checks.
func (t *translation) exemptSteps(office, others *router, clients string) (steps []*step, possible bool) {
	acts := func(st *step) bool { return !reflect.DeepEqual(st, &step{from: st.from}) }
	shared := slices.DeleteFunc(slices.Clone(office.steps), func(st *step) bool { return !acts(st) })
	for _, st := range office.steps {
		if !acts(st) { // it only stands for an object that the router was read from
			steps = append(steps, st)
		}
	}
	for _, st := range others.steps {
		switch {
		case !acts(st):
			steps = append(steps, st)
		case len(shared) > 0 && shared[0] == st:
			steps, shared = append(steps, st), shared[1:]
		case st.guards && st.policy != nil:
			spec := maps.Clone(st.policy.Spec)
			spec["except"] = []framework.Map{{"clients": networks(commaList(clients))}}
			exempting := *st
			exempting.policy = t.PolicyIn(st.policy.Namespace, st.from, st.policy.Name+"-"+office.source.Name, spec)
			steps = append(steps, &exempting)
		default:
			return nil, false
		}
	}
	return steps, len(shared) == 0
}
