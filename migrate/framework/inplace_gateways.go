package framework

import (
	"fmt"
	"slices"

	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"

	"headgate/config"
	"headgate/gateway/claim"
	"headgate/gateway/foreign"
	"headgate/migrate/report"
)

// In an in-place migration, headgate serves the old gateway's Gateways and routes unchanged ("adopts" them) if policies alone can
// reproduce their behaviour. Otherwise they are copied.
//
// A "foreign" setting is an annotation, policy or filter of the old gateway, such as a Traefik Middleware. The daemon cannot enforce it,
// and records it as a foreign.Finding. If the setting may restrict access, its object fails closed, unless headgate.yaml declares that an
// EdgePolicy replaces the setting.

// serializeGatewaysAndRoutes returns the JSON of each *Gateway and each *Route, without its policies. It is called before and after the
// product's converter runs. If an object's text is the same both times, the converter has added nothing but policies, so the original can
// be served in place.
func (c *Conversion) serializeGatewaysAndRoutes() map[any]string {
	texts := map[any]string{}
	for _, g := range c.gateways {
		parts := []any{g.Spec.Listeners, g.Spec.TLS, g.Annotations}
		for _, set := range g.listenerSets {
			parts = append(parts, g.listenersBySet[set])
		}
		texts[g] = report.CompactJSON(parts)
	}
	for _, r := range c.routes {
		parts := []any{r.Hostnames, r.Annotations, r.On}
		for _, ref := range r.Parents {
			ref.Name = "" // The name changes later to that of the Gateway's copy. That change must not count as a difference.
			parts = append(parts, ref)
		}
		for _, rule := range r.Rules {
			parts = append(parts, rule.HTTPRouteRule)
		}
		texts[r] = report.CompactJSON(parts)
	}
	return texts
}

// A Gateway is served in place only if all its routes can stay too. If one route were copied onto the same Gateway, the copy would get no
// requests, because Gateway API prefers the older of two routes with the same match.
func (c *Conversion) adoptGateways(textsBefore map[any]string) {
	textsAfter := c.serializeGatewaysAndRoutes()
	changed := func(gatewayOrRoute any) bool { return textsBefore[gatewayOrRoute] != textsAfter[gatewayOrRoute] }
	candidates := slices.DeleteFunc(c.Gateways(), (*Gateway).isGenerated)
	copyReasons := map[*Gateway]string{}
	for _, g := range candidates {
		if why := c.whyGatewayIsCopied(g, changed); why != "" {
			copyReasons[g] = why
		}
	}
	c.spreadCopiesThroughRoutes(copyReasons)
	for _, g := range candidates {
		// The user chooses the addresses with --gateway-address NAMESPACE/NAME=ADDRESS. They apply whether the Gateway is adopted or copied.
		g.addresses = c.options.InPlace.GatewayAddresses[keyOf(g.Source).Key.String()]
		if why := copyReasons[g]; why == "" {
			c.adoptGateway(g)
		} else if len(g.routes) == 0 {
			reportCopied(g.Source, why)
		} else {
			c.RequireReview(g.Source.Field, "it is copied with all its routes, and not served in place, because %s", why)
		}
	}
}

// spreadCopiesThroughRoutes adds the Gateways that share a route with a copied Gateway.
func (c *Conversion) spreadCopiesThroughRoutes(copyReasons map[*Gateway]string) {
	isCopied := func(g *Gateway) bool { return copyReasons[g] != "" }
	for {
		countBefore := len(copyReasons)
		for _, r := range c.routes {
			if !slices.ContainsFunc(r.Gateways, isCopied) {
				continue
			}
			for _, g := range r.Gateways {
				if !isCopied(g) {
					copyReasons[g] = fmt.Sprintf("%s also belongs to a Gateway that is copied", r.Source)
				}
			}
		}
		if len(copyReasons) == countBefore {
			return
		}
	}
}

func (c *Conversion) whyGatewayIsCopied(g *Gateway, changed func(any) bool) string {
	for _, installation := range c.ownInstallations {
		if why := installation.whyNotAdopted(); why != "" && slices.Contains(installation.Gateways, g) {
			return why
		}
	}
	if changed(g) {
		return "headgate needs different listeners or TLS settings than the Gateway has"
	}
	// Gateway-wide checks do not matter if the Gateway rejects all requests.
	exemptsSomeHosts := func(check gatewayCheck) bool { return !check.coversAllHosts }
	if !g.Closed && slices.ContainsFunc(g.checks, exemptsSomeHosts) {
		return "some hosts must be exempt from gateway-wide access control, and they would stay exempt even if their routes or policies change " +
			"later"
	}
	// Each foreign policy that would make the Gateway fail closed needs a replacement among the Gateway's EdgePolicies. foreignSources lists
	// the objects that those EdgePolicies replace.
	for _, f := range c.foreignPolicies(g.Source) {
		wouldCloseGateway := f.Effect == foreign.FailsClosed && !g.Closed
		if wouldCloseGateway && !slices.Contains(foreignSources(g.Policies), f.ForeignObject) {
			return fmt.Sprintf("no policy for the whole Gateway replaces %s", f.ForeignObject)
		}
	}
	for _, r := range g.routes {
		if changed(r) {
			return fmt.Sprintf("%s needs filters, timeouts or listeners that no policy can add", r.Source)
		}
		if why := c.whyRouteIsCopied(r); why != "" {
			return why
		}
	}
	if name := g.Source.Namespace + "/" + g.Source.Name; len(c.options.InPlace.GatewayAddresses[name]) == 0 {
		return fmt.Sprintf("it has no address on the edge hosts; give --gateway-address %s=ADDRESS", name)
	}
	return ""
}

func (c *Conversion) whyRouteIsCopied(r *Route) string {
	for _, rule := range r.Rules {
		if !r.IsHTTP() && rule.closed {
			return fmt.Sprintf("%s must fail closed, but no policy can be attached to it", r.Source)
		}
		// headgate.yaml can attach a rule's policies in three ways:
		//   - to the rule by its name, if it has one;
		//   - to the whole route, if all rules have the same policies;
		//   - to the rule's ExtensionRef filters, if the policies are exactly the replacements of those filters.
		// The route must be copied if none of them works. Using the rule's index would not be safe, because a chart upgrade may insert a rule,
		// and so shift the protection to another rule.
		if rule.Name == nil && !r.hasUniformPolicies() && !c.policiesOnlyReplaceFilters(r, rule) {
			return fmt.Sprintf("the rules of %s need different policies, but have no names to attach them to", r.Source)
		}
		for _, b := range rule.BackendRefs {
			key := serviceOf(r, &b.BackendObjectReference)
			if service := c.Find("Service", key.Namespace, key.Name); service != nil && hasAccessControl(service) {
				return fmt.Sprintf("Service %s has access control that is specific to %s", key, c.product.Name)
			}
		}
	}
	return ""
}

func (r *Route) hasUniformPolicies() bool {
	for _, rule := range r.Rules {
		if r.policySignature(rule) != r.policySignature(r.Rules[0]) {
			return false
		}
	}
	return true
}

func (c *Conversion) policiesOnlyReplaceFilters(r *Route, rule *Rule) bool {
	return c.needsOnlyFilterEquivalents(attachment{policies: r.policiesOf(rule), closed: rule.closed, findings: filterFindings(r, rule)})
}

// filterFindings returns the findings that the daemon will record for the ExtensionRef filters of a rule.
func filterFindings(r *Route, rule *Rule) (findings []foreign.Finding) {
	for _, e := range rule.Extensions {
		object := claim.Key{Kind: e.Kind, Namespace: r.Source.Namespace, Name: e.Name}
		findings = append(findings, foreign.Finding{Target: keyOf(r.Source), ForeignObject: object})
	}
	return findings
}

// foreignPolicies returns the findings that the daemon will record for the old gateway's policies on a Gateway or a route.
func (c *Conversion) foreignPolicies(target *Object) []foreign.Finding {
	if c.foreignPoliciesByTarget == nil {
		c.foreignPoliciesByTarget = c.indexForeignPolicies()
	}
	return c.foreignPoliciesByTarget[target]
}

func (c *Conversion) indexForeignPolicies() map[*Object][]foreign.Finding {
	byTarget := map[*Object][]foreign.Finding{}
	for _, k := range c.product.Kinds {
		for _, o := range c.Objects(k.Kind) {
			for _, t := range c.Targets(o) {
				var target *Object
				if t.Gateway != nil {
					target = t.Gateway.Source
				} else {
					target = t.Route.Source
				}
				if target != nil { // A generated Gateway has no source.
					byTarget[target] = append(byTarget[target], foreign.OfPolicy(foreignPolicy(o), keyOf(target), t.Section))
				}
			}
		}
	}
	return byTarget
}

func (c *Conversion) adoptGateway(g *Gateway) {
	name := g.Source.Namespace + "/" + g.Source.Name
	entry := config.Gateway{Name: name, Addresses: g.addresses, Exclusive: true, Shadow: !c.options.TakeOver}
	c.Adoption.Gateways = append(c.Adoption.Gateways, entry)
	c.Adoption.include(g.Source)
	c.Adoption.include(g.listenerSets...)

	findings := append(c.foreignAnnotations(g.Source), c.foreignPolicies(g.Source)...)
	c.attachTo(g.Source, attachment{policies: g.Policies, closed: g.Closed, findings: findings})
	for _, r := range g.routes {
		if !c.Adoption.Includes(r.Source) {
			c.adoptRoute(r)
		}
	}
}

// assignAddresses gives the copy of a Gateway the addresses that the user chose for its original, and reserves them in headgate.yaml.
// They are also written into spec.addresses, so that a host with an older headgate.yaml does not serve the copy on all addresses.
func (c *Conversion) assignAddresses(m *Manifest, g *Gateway) {
	spec, _ := m.Body["spec"].(Map)
	if len(g.addresses) == 0 || spec == nil {
		return
	}
	var addresses []any
	for _, a := range g.addresses {
		addresses = append(addresses, Map{"type": "IPAddress", "value": a.String()})
	}
	spec["addresses"] = addresses
	m.requestsAddress = true
	entry := config.Gateway{Name: g.Namespace + "/" + g.Name, Addresses: g.addresses, Exclusive: true}
	c.Adoption.Gateways = append(c.Adoption.Gateways, entry)
}

func (c *Conversion) adoptRoute(r *Route) {
	c.Adoption.include(r.Source)
	if !r.IsHTTP() {
		return
	}
	findings := append(c.foreignAnnotations(r.Source), c.foreignPolicies(r.Source)...)
	hasProductFilters := slices.ContainsFunc(r.Rules, func(rule *Rule) bool { return len(rule.Extensions) > 0 })
	if r.hasUniformPolicies() && !hasProductFilters {
		c.attachTo(r.Source, attachment{policies: r.policiesOf(r.Rules[0]), closed: r.Rules[0].closed, findings: findings})
		return
	}
	common := c.policiesForWholeRoute(r)
	c.attachTo(r.Source, attachment{policies: common, findings: findings})
	for _, rule := range r.Rules {
		rulePolicies := slices.DeleteFunc(r.policiesOf(rule), func(p *Policy) bool { return slices.Contains(common, p) })
		c.attachTo(r.Source, attachment{
			section: nameOf(rule.Name), policies: rulePolicies, closed: rule.closed, findings: filterFindings(r, rule),
		})
	}
}

// policiesForWholeRoute returns the policies that all rules have. They are attached to the route, so that they also cover a rule that is
// added later.
//
// The result is empty if some rule's policies are exactly the replacements of its ExtensionRef filters. Those policies are attached through
// the filters, all together, so none of them can move to the route.
func (c *Conversion) policiesForWholeRoute(r *Route) []*Policy {
	common := r.policiesOf(r.Rules[0])
	for _, rule := range r.Rules {
		rulePolicies := r.policiesOf(rule)
		common = slices.DeleteFunc(common, func(p *Policy) bool { return !slices.Contains(rulePolicies, p) })
		if len(common) > 0 && len(rule.Extensions) > 0 && c.policiesOnlyReplaceFilters(r, rule) {
			return nil
		}
	}
	return common
}

func nameOf(section *gatewayv1.SectionName) string {
	if section == nil {
		return ""
	}
	return string(*section)
}
