package framework

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"

	"headgate/migrate/report"
)

const (
	// maxExceptions is the maximum number of entries in the "except" list of an EdgePolicy.
	maxExceptions = 32
	// anyHost stands for the hosts of a route that has no hostnames.
	anyHost = "*"
)

// Check is access control that covers all routes of the old gateway, such as a global Kong plugin or a middleware on a Traefik entry point.
// The converters attach a check to each rule that it applies to. This file then moves the check to the new Gateway, so that it also
// protects routes that are added later.
//
// A Gateway's policy applies to all its routes, but some rules may have opted out of the check. Their hosts must then be exempt.
type Check struct {
	// From is the old gateway's object or setting.
	From Field
	// Policy is nil if no EdgePolicy can express the check. The Gateway then refuses the hosts that have no route yet, because a route that is
	// added later would lack the check.
	Policy *Policy
	// Ports limits the check to the Gateways that listen on one of them. It is empty for all Gateways of the installation.
	Ports []int
	// Rules lists the route rules that enforce the check without referencing Policy, for example with a filter.
	Rules []*Rule
}

func (installation *Installation) AddCheck(check *Check) {
	installation.Checks = append(installation.Checks, check)
}

func (check *Check) appliesToRule(r *Route, rule *Rule) bool {
	if slices.Contains(check.Rules, rule) {
		return true
	}
	if check.Policy == nil {
		return slices.ContainsFunc(rule.From, check.From.contains)
	}
	return slices.Contains(r.Policies, check.Policy) || slices.Contains(rule.Policies, check.Policy)
}

// A nil Policy alone is no failure, because the rules may enforce the check by other means, such as filters.
func (check *Check) failedToConvert() bool {
	if check.From.ClosesRoutes() {
		return true
	}
	return check.Policy != nil && closesRoutes(check.Policy.from...)
}

func (check *Check) appliesToGateway(g *Gateway) bool {
	if len(check.Ports) == 0 {
		return true
	}
	if g.Source == nil { // The Gateway has no original in the input, and so no original ports. Decide by its routes instead.
		return slices.ContainsFunc(g.routes, func(r *Route) bool {
			return slices.ContainsFunc(r.Rules, func(rule *Rule) bool { return check.appliesToRule(r, rule) })
		})
	}
	listeners := slices.Clone(g.Spec.Listeners)
	for _, ofListenerSet := range g.listenersBySet {
		listeners = append(listeners, ofListenerSet...)
	}
	return slices.ContainsFunc(listeners, func(l gatewayv1.Listener) bool { return slices.Contains(check.Ports, int(l.Port)) })
}

// RequireReview adds a warning about the installation as a whole to the migration report. It does not affect the result of any route, but
// it changes the exit code of `headgate migrate`.
func (c *Conversion) RequireReview(at Field, format string, args ...any) {
	added := &finding{field: at, level: report.Different, message: fmt.Sprintf(format, args...)}
	if at.object != nil {
		added.downgradeIfAccepted()
	}
	shown := added.toReport(nil) // nil, because the finding is not listed under any route
	same := func(other report.Finding) bool {
		return other.Subject == shown.Subject && other.Message == shown.Message
	}
	if !slices.ContainsFunc(c.Findings, same) {
		c.Findings = append(c.Findings, shown)
	}
}

func (f Field) ClosesRoutes() bool { return closesRoutes(f) }

func closesRoutes(fields ...Field) bool {
	return slices.ContainsFunc(findingsAffecting(fields), func(f *finding) bool { return f.level == report.Closed })
}

// gatewayCheck records how completely a Check protects one Gateway.
type gatewayCheck struct {
	*Check
	// sourcesWithoutCheck are the input objects, such as Ingresses, with a rule that reaches a backend without passing the check.
	sourcesWithoutCheck []*Object
	coversAllHosts      bool
}

func (r *Rule) reachesBackend() bool { return !r.closed && len(r.BackendRefs) > 0 }

func (g *Gateway) sourcesWithout(check *Check) (sources []*Object) {
	for _, r := range g.routes {
		bypassesCheck := func(rule *Rule) bool {
			return rule.reachesBackend() && !check.appliesToRule(r, rule)
		}
		if slices.ContainsFunc(r.Rules, bypassesCheck) {
			sources = appendUnique(sources, r.Source)
		}
	}
	return sources
}

// deferGatewayWarning defers a call of RequireReview until the Gateway is written to the output. In an in-place migration, headgate serves
// the original objects. The new Gateway may then not be written at all, and a warning about it would be misleading.
func (c *Conversion) deferGatewayWarning(g *Gateway, at Field, format string, args ...any) {
	g.warnings = append(g.warnings, func() { c.RequireReview(at, format, args...) })
}

func (c *Conversion) reportGatewayWarnings() {
	for _, g := range c.gateways {
		for _, warn := range g.warnings {
			warn()
		}
	}
}

type policyAttachment struct {
	gateway *Gateway
	policy  *Policy
}

// attachChecksToGateways must run after the routes have been converted, when it is known which rules are closed.
func (c *Conversion) attachChecksToGateways() {
	// attachments has an entry for each policy that was attached to a Gateway. The value lists the hosts that are exempt, if any.
	attachments := map[policyAttachment][]string{}
	for _, installation := range c.ownInstallations {
		for _, g := range installation.Gateways {
			g.Closed = g.Closed || closesRoutes(slices.Concat(c.affectsAllRoutes, g.fields())...)
			for _, check := range installation.Checks {
				_, alreadyAttached := attachments[policyAttachment{g, check.Policy}] // Several checks may have the same policy.
				if !alreadyAttached && check.appliesToGateway(g) {
					result := c.moveCheckToGateway(g, check, attachments)
					g.checks = append(g.checks, result)
				}
			}
			installation.Closed = installation.Closed || g.Closed
		}
	}
	for _, r := range c.routes {
		dropInheritedPolicies(r, attachments)
	}
}

func (c *Conversion) moveCheckToGateway(g *Gateway, check *Check, attachments map[policyAttachment][]string) gatewayCheck {
	result := gatewayCheck{Check: check, sourcesWithoutCheck: g.sourcesWithout(check)}
	if check.Policy == nil || check.failedToConvert() {
		c.refuseNewHosts(g, check)
		return result
	}
	if exemptHosts, attached := c.attachPolicyWithExemptions(g, check); attached {
		attachments[policyAttachment{g, check.Policy}] = exemptHosts
		result.coversAllHosts = len(exemptHosts) == 0
	}
	return result
}

func (c *Conversion) attachPolicyWithExemptions(g *Gateway, check *Check) (exempt []string, attached bool) {
	exempt = g.hostsToExempt(check)
	if why := g.whyCannotAttach(exempt); why != "" {
		c.deferGatewayWarning(g, check.From, "this access control cannot be attached to Gateway %s/%s, because %s; "+
			"each route that you add later must refer to the EdgePolicy %s itself", g.Namespace, g.Name, why, check.Policy.Name)
		return nil, false
	}
	policy := check.Policy
	if len(exempt) > 0 {
		// On an exempt host, the rules that do have the check keep referencing the original policy. So leave that policy unchanged, and give the
		// Gateway a second one with the exceptions.
		policy = c.PolicyIn(policy.Namespace, check.From, policy.Name+"-gateway", withExceptions(policy.Spec, exempt))
		policy.exemptsHosts = true
		c.deferGatewayWarning(g, check.From, "Gateway %s/%s applies this access control on all ports, but not to %s, "+
			"where some rules are exempt; a route that you add later for one of these hosts must refer to the EdgePolicy %s itself",
			g.Namespace, g.Name, strings.Join(exempt, ", "), check.Policy.Name)
	}
	g.addPolicy(policy)
	return exempt, true
}

func (g *Gateway) whyCannotAttach(exempt []string) string {
	for _, r := range g.routes {
		// A policy can only check HTTP requests. On the Gateway, it would make the TCP, UDP and TLS routes fail closed.
		if !r.IsHTTP() && slices.ContainsFunc(r.Rules, func(rule *Rule) bool { return !rule.closed }) {
			return fmt.Sprintf("a policy on the Gateway would reject all connections to its %s", r.Kind)
		}
	}
	if slices.Contains(exempt, anyHost) {
		return "a route that must be exempt has no hostnames"
	}
	if len(exempt) > maxExceptions {
		return fmt.Sprintf("more than %d hosts would have to be exempt", maxExceptions)
	}
	return ""
}

func (g *Gateway) hostsToExempt(check *Check) (hosts []string) {
	// The redirect from HTTP to HTTPS, a rule without a backend, often lacks the check. Whether it needs an exemption depends on the check:
	//   - For an IP allow-list, it needs none, because the HTTPS route would reject the same clients anyway.
	//   - For a login, it must be exempt, or clients would be asked for their password over plain HTTP.
	checksOnlyClientIPs := len(check.Policy.Spec) == 1 && check.Policy.Spec["clients"] != nil
	for _, r := range g.routes {
		for _, rule := range r.Rules {
			if !r.IsHTTP() || rule.closed || check.appliesToRule(r, rule) {
				continue
			}
			hasNoBackend := len(rule.BackendRefs) == 0
			switch {
			case hasNoBackend && checksOnlyClientIPs:
				continue
			case hasNoBackend && len(r.Hostnames) == 0: // The rule redirects a whole port, so it applies to all hosts of the other routes.
				hosts = append(hosts, g.servedHosts()...)
			default:
				hosts = append(hosts, g.hostsOf(r)...)
			}
		}
	}
	slices.Sort(hosts)
	return slices.Compact(hosts)
}

func (g *Gateway) hostsOf(r *Route) (hosts []string) {
	if len(r.Hostnames) > 0 {
		return r.Hostnames
	}
	if g.Source == nil { // The Gateway is generated, so it has no original listeners.
		return []string{anyHost}
	}
	// r.Parents and r.Gateways are parallel lists.
	for i, ref := range r.Parents {
		for _, l := range g.ListenersOf(r, ref) {
			if r.Gateways[i] == g && Attaches(ref, l) {
				host := anyHost
				if l.Hostname != nil {
					host = string(*l.Hostname)
				}
				hosts = append(hosts, host)
			}
		}
	}
	return hosts
}

// The redirect of a whole port has no hosts of its own.
func (g *Gateway) servedHosts() (hosts []string) {
	for _, r := range g.routes {
		hasBackend := slices.ContainsFunc(r.Rules, func(rule *Rule) bool { return len(rule.BackendRefs) > 0 })
		redirectsWholePort := !hasBackend && len(r.Hostnames) == 0
		if r.IsHTTP() && !redirectsWholePort {
			hosts = append(hosts, g.hostsOf(r)...)
		}
	}
	slices.Sort(hosts)
	return slices.Compact(hosts)
}

// refuseNewHosts handles a check that has no usable EdgePolicy. It makes the Gateway return 403 for all hosts that have no route yet,
// because a route that is added later would lack the check, and would be public.
func (c *Conversion) refuseNewHosts(g *Gateway, check *Check) {
	anyRuleReachesBackend := slices.ContainsFunc(g.routes, func(r *Route) bool {
		return slices.ContainsFunc(r.Rules, (*Rule).reachesBackend)
	})
	// The rules of a check that failed to convert are closed. If no other rule reaches a backend, the whole Gateway can be closed.
	if !anyRuleReachesBackend && check.failedToConvert() {
		g.Closed = true
	}
	if g.Closed {
		return
	}
	hosts := g.servedHosts()
	if g.whyCannotAttach(hosts) != "" {
		c.deferGatewayWarning(g, check.From,
			"this access control covers all routes, but cannot be attached to a Gateway; copy it to each route that you add later to Gateway %s/%s",
			g.Namespace, g.Name)
		return
	}
	refuseAll := Map{"clients": Map{"deny": []string{"0.0.0.0/0", "::/0"}}}
	policy := c.PolicyIn(g.Namespace, check.From, g.Name+"-known-hosts", withExceptions(refuseAll, hosts))
	g.addPolicy(policy)
	c.deferGatewayWarning(g, check.From,
		"this access control covers all routes, but cannot be attached to a Gateway, so Gateway %s/%s returns 403 for new hosts; "+
			"copy it to each route that you add later, and add the route's host to the field except of the EdgePolicy "+
			"%s", g.Namespace, g.Name, policy.Name)
}

func (g *Gateway) addPolicy(policy *Policy) {
	if !slices.Contains(g.Policies, policy) {
		g.Policies = append(g.Policies, policy)
	}
}

func withExceptions(spec Map, hosts []string) Map {
	spec = maps.Clone(spec)
	var exceptions []Map
	for _, host := range hosts {
		exceptions = append(exceptions, Map{"host": host})
	}
	if len(exceptions) > 0 {
		spec["except"] = exceptions
	}
	return spec
}

func dropInheritedPolicies(r *Route, attachments map[policyAttachment][]string) {
	inherited := func(p *Policy) bool {
		if !r.IsHTTP() {
			return false
		}
		for _, g := range r.Gateways {
			exemptHosts, attached := attachments[policyAttachment{g, p}]
			if !attached {
				return false
			}
			if len(exemptHosts) > 0 && ShareHost(g.hostsOf(r), exemptHosts) {
				return false
			}
		}
		return true
	}
	r.Policies = slices.DeleteFunc(slices.Clone(r.Policies), inherited)
	for _, rule := range r.Rules {
		rule.Policies = slices.DeleteFunc(slices.Clone(rule.Policies), inherited)
	}
}

// ShareHost reports whether some hostname matches an entry of a and also an entry of b. An empty list matches every hostname.
func ShareHost(a, b []string) bool {
	covers := func(pattern, name string) bool {
		if suffix, isWildcard := strings.CutPrefix(pattern, "*"); isWildcard {
			return strings.HasSuffix(name, suffix)
		}
		return pattern == name
	}
	if cmp.Or(a...) == "" || cmp.Or(b...) == "" {
		return true
	}
	return slices.ContainsFunc(a, func(x string) bool {
		return slices.ContainsFunc(b, func(y string) bool { return covers(x, y) || covers(y, x) })
	})
}
