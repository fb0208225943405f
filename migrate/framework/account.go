package framework

import (
	"math"
	"slices"
	"strings"

	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"

	"headgate/migrate/report"
)

// This file decides which converted rules are "closed", so that they reject all requests, and gives each input route its overall result
// (its verdict) in the migration report.
//
// Both decisions follow from findings, which are messages that are attached to input fields. A rule is closed if one of the fields in its
// From has a Closed finding.

// wholeObjectPath is the field to which a finding about an object as a whole is attached.
const wholeObjectPath = "metadata.name"

func (c *Conversion) checkRules(r *Route) {
	for _, rule := range r.Rules {
		reportAt := fieldForFindingsAbout(rule, r.Source)
		// Extensions are the rule's product-specific filters. A filter is in convertedPaths only if a converter has read it.
		for _, e := range rule.Extensions {
			if !r.Source.convertedPaths[e.Field.path] {
				e.Field.FailClosed("the filter %s %s is not converted, and may restrict access", e.Kind, e.Name)
			}
		}
		for _, b := range rule.BackendRefs {
			if !isService(&b.BackendObjectReference) {
				reportAt.FailClosed("the backend %s is not a Service", b.Name)
				continue
			}
			key := serviceOf(r, &b.BackendObjectReference)
			if b.Port == nil {
				reportAt.FailClosed("the backend %s has no port", b.Name)
			} else if *b.Port < 0 || *b.Port > math.MaxUint16 || (*b.Port == 0 && !c.hasUnresolvedPort(r, rule, key)) {
				reportAt.FailClosed("the backend %s has the port %d; write 1 to 65535", b.Name, *b.Port)
			}
			if service := c.Find("Service", key.Namespace, key.Name); service != nil {
				for _, name := range service.Annotations("") {
					if hasAnyPrefix(name, c.product.Annotations) {
						rule.From = append(rule.From, service.Annotation(name))
					}
				}
			}
		}
		if !r.IsHTTP() && slices.ContainsFunc(slices.Concat(r.Policies, rule.Policies), (*Policy).RestrictsAccess) {
			reportAt.FailClosed("an EdgePolicy can check only HTTP requests, but this is a %s", r.Kind)
		}
	}
}

// fieldForFindingsAbout returns the input field to which findings about a converted rule are attached. source is the input object of the
// rule's route. The result is the backendRefs of the original rule, where a finding closes only this rule. If the source has no such
// original rule, the result is the source as a whole, where a finding closes all of its rules.
func fieldForFindingsAbout(rule *Rule, source *Object) Field {
	field := source.Get(wholeObjectPath)
	if len(rule.From) > 0 {
		if originalRule := rule.From[0]; originalRule.object == source {
			field = originalRule.Key("backendRefs")
		}
	}
	return field
}

// RestrictsAccess reports whether the policy may reject a client.
func (p *Policy) RestrictsAccess() bool {
	accessControlBlocks := strings.Fields("clients maintenance authenticate allow plugins") // sections of an EdgePolicy's spec
	return slices.ContainsFunc(accessControlBlocks, func(block string) bool {
		return p.Spec[block] != nil
	})
}

func (r *Route) ruleRestrictsAccess(rule *Rule) bool {
	return rule.closed || rule.HasFilter(gatewayv1.HTTPRouteFilterExternalAuth) ||
		slices.ContainsFunc(slices.Concat(r.Policies, rule.Policies), (*Policy).RestrictsAccess)
}

func (r *Route) fields() []Field { return append(slices.Clone(r.From), fieldsOf(r.Policies)...) }

func (r *Rule) fields() []Field { return append(slices.Clone(r.From), fieldsOf(r.Policies)...) }

func (g *Gateway) fields() []Field { return append(slices.Clone(g.From), fieldsOf(g.Policies)...) }

func findingsAffecting(fields []Field) (all []*finding) {
	for _, from := range fields {
		if from.object == nil {
			continue
		}
		for _, f := range from.object.findings {
			fieldsOverlap := from.contains(f.field) || f.field.contains(from)
			isAboutWholeObject := f.field.path == wholeObjectPath
			if fieldsOverlap || isAboutWholeObject {
				all = append(all, f)
			}
		}
	}
	return all
}

func (c *Conversion) assignVerdicts() {
	routesBySource := map[*Object][]*Route{}
	for _, r := range c.routes {
		// Every route depends on the installation-wide settings that could not be converted.
		r.From = slices.Concat(r.From, c.affectsAllRoutes)
		c.checkRules(r)
		// A migration normally copies every route. If Helm or a controller manages the original, the copy will not follow their changes, so warn
		// about that. With InPlace, headgate serves most originals directly, and the few copies get this warning later.
		if copiesAllRoutes := c.options.InPlace == nil; copiesAllRoutes {
			warnIfManaged(r.Source)
		}
		c.owners[r.Source] = c
		routesBySource[r.Source] = append(routesBySource[r.Source], r)
	}
	used := c.usedObjects()
	c.reviewInput(used)
	for _, r := range c.routes {
		c.closeRules(r, routesBySource[r.Source])
		c.reviewNetworkPolicies(r)
	}
	c.closeUnprotectedDuplicates()
	c.nameFoldersExactly()
	c.expandStringPrefixes()
	c.reportSourcesWithoutRoutes(used)
}

func (c *Conversion) usedObjects() map[*Object]bool {
	used := map[*Object]bool{}
	for _, r := range c.routes {
		fields := append(r.fields(), r.Source.Field)
		for _, rule := range r.Rules {
			fields = append(fields, rule.fields()...)
		}
		for _, f := range fields {
			used[f.object] = true
		}
	}
	for _, installation := range c.ownInstallations {
		for _, check := range installation.Checks {
			used[check.From.object] = true
		}
	}
	for _, g := range c.gateways {
		for _, f := range g.fields() {
			used[f.object] = true
		}
	}
	return used
}

func (c *Conversion) reviewInput(used map[*Object]bool) {
	for _, o := range c.in.all() {
		kind := c.customResourceKindOf(o)
		isCustom := kind != nil
		isOwned := c.owners[o] == c
		isCustomRoute := isCustom && kind.DefinesRoutes
		isCustomSetting := isCustom && !kind.DefinesRoutes // such as a policy or a middleware
		isStandardRoute := isOwned && o.Kind != "Gateway" && o.Kind != "ListenerSet"
		switch {
		case isCustomSetting && !used[o] && !o.Touched():
			o.Note("no route uses this object, so it is not converted")
		case isCustom || used[o] || isOwned:
			c.reportUnreadFields(o)
		}
		if isCustomRoute || isStandardRoute {
			c.sources = append(c.sources, o) // Each of these objects must get a verdict.
		}
	}
}

func (c *Conversion) reportSourcesWithoutRoutes(used map[*Object]bool) {
	for _, o := range c.sources {
		if _, hasVerdict := c.Verdicts[o]; hasVerdict || !c.convertsWhole(o) {
			continue
		}
		c.addToVerdict(o, o.findings)
		v := c.Verdicts[o]
		// No route was made from the object, so report it as not served. That would be misleading in two cases: the object is part of another
		// object's route (used), or it has only notes, which then explain why it has no route.
		hasOnlyNotes := len(o.findings) > 0 && v.Verdict == report.Alike
		if !used[o] && !hasOnlyNotes {
			v.AddFindings(report.Finding{Level: report.NotServed, Message: "no route was generated from this object"})
		}
	}
}

func isSourceOfAnyRule(field Field, routes []*Route) bool {
	for _, route := range routes {
		for _, rule := range route.Rules {
			for _, from := range rule.From {
				isWholeObject := from.path == ""
				if !isWholeObject && from.contains(field) {
					return true
				}
			}
		}
	}
	return false
}

// closeRules closes each rule of r that a finding of level Closed applies to. siblings are all routes that were made from the same source.
// A finding on a field from which no rule was made closes all of them completely.
func (c *Conversion) closeRules(r *Route, siblings []*Route) {
	findings := findingsAffecting(r.fields())
	for _, f := range r.Source.findings {
		if !isSourceOfAnyRule(f.field, siblings) {
			findings = append(findings, f)
		}
	}
	for _, g := range r.Gateways { // Mere notes about a Gateway are not repeated under each route.
		gatewayFindings := findingsAffecting(g.fields())
		gatewayFindings = slices.DeleteFunc(gatewayFindings, func(f *finding) bool { return f.level == report.Alike })
		findings = append(findings, gatewayFindings...)
	}
	isClosedLevel := func(f *finding) bool { return f.level == report.Closed }
	wholeRouteClosed := slices.ContainsFunc(findings, isClosedLevel)
	for _, rule := range r.Rules {
		ruleFindings := findingsAffecting(rule.fields())
		rule.closed = wholeRouteClosed || slices.ContainsFunc(ruleFindings, isClosedLevel)
		findings = append(findings, ruleFindings...)
	}
	c.addToVerdict(r.Source, findings)
	v := c.Verdicts[r.Source]
	hosts := slices.Concat(v.Hosts, r.Hostnames)
	slices.Sort(hosts)
	v.Hosts = slices.Compact(hosts)
}

func (r *run) addToVerdict(source *Object, findings []*finding) {
	if r.Verdicts[source] == nil {
		r.Verdicts[source] = &report.Route{Kind: source.Kind, Namespace: source.Namespace, Name: source.Name, Origin: source.Origin}
	}
	var shown []report.Finding
	for _, f := range findings {
		f.listed = true
		shown = append(shown, f.toReport(source))
	}
	r.Verdicts[source].AddFindings(shown...)
}

func (f *finding) toReport(listedUnder *Object) report.Finding {
	at := f.field
	if at.path == wholeObjectPath {
		at.path = ""
	}
	if at.object == listedUnder {
		return f.withCause(report.Finding{Level: f.level, Subject: at.path, Message: f.message}, listedUnder)
	}
	return f.withCause(report.Finding{Level: f.level, Subject: at.origin(), Message: f.message}, listedUnder)
}
