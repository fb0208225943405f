package kong

import (
	"cmp"
	"maps"
	"slices"

	"headgate/migrate/framework"
)

// addGatewayWideChecks records the global plugins, because routes that are added after the migration need them too.
func (c *converter) addGatewayWideChecks(rules []*rule) {
	if len(c.OwnInstallations()) == 0 { // The input has neither a controller nor a route, so assume one installation to hold the checks.
		firstKnownClass := cmp.Or(c.classes...)
		class := cmp.Or(firstKnownClass, defaultClass)
		c.AddInstallation(&framework.Installation{Name: class, Scope: framework.Scope{Classes: []string{class}}})
	}
	for _, installation := range c.OwnInstallations() {
		c.addGlobalPluginChecks(installation, rules)
	}
}

// addGlobalPluginChecks converts the global plugins for a placeholder route, which stands for any future route. The existing rules keep
// their own policies, because those combine global and route plugins, such as a global key-auth with the route's acl.
func (c *converter) addGlobalPluginChecks(installation *framework.Installation, rules []*rule) {
	// Findings about the placeholder are not reported, because it is not part of the input.
	source := framework.NewObject("", framework.Map{}, "")
	placeholder := &rule{
		converter: c, Rule: &framework.Rule{}, route: &framework.Route{Source: source}, class: cmp.Or(installation.Scope.Classes...),
		reportField: source.Field,
		plugins:     map[string]*framework.Object{}, spec: framework.Map{}, proxy: framework.Map{},
	}
	accessPlugins := slices.DeleteFunc(placeholder.globalPlugins(), func(o *framework.Object) bool { return !mayRestrict(o) })
	if len(accessPlugins) == 0 {
		return
	}
	placeholder.overridePlugins(placeholder.reportField, accessPlugins)
	placeholder.applyPlugins()
	if at := slices.IndexFunc(accessPlugins, func(o *framework.Object) bool { return o.ClosesRoutes() }); at >= 0 {
		installation.AddCheck(&framework.Check{From: accessPlugins[at].Field})
		return
	}
	// A Gateway cannot enforce the plugins in these three cases either.
	combinationFails := source.ClosesRoutes()            // each plugin was converted, but the placeholder as a whole fails closed
	redirects := placeholder.plugins["redirect"] != nil  // only a route's rule can redirect
	respondsItself := placeholder.spec["respond"] != nil // a route's own fixed response would override this one
	if combinationFails || redirects || respondsItself {
		installation.AddCheck(&framework.Check{From: accessPlugins[0].Field})
		return
	}
	delete(placeholder.spec, "limits") // a consumer's limits stay with the rules, so that no request is counted twice
	if len(placeholder.spec) == 0 {
		return
	}
	check := &framework.Check{From: accessPlugins[0].Field}
	// Create the EdgePolicy "kong-global". Every call of PolicyIn returns that same policy, and records one more plugin as its source.
	const noNamespace = ""
	for _, o := range accessPlugins {
		check.Policy = c.PolicyIn(noNamespace, o.Field, "kong-global", placeholder.spec)
	}
	globalKinds := slices.Collect(maps.Keys(placeholder.plugins))
	for _, r := range rules {
		isOverridden := func(kind string) bool { return r.plugins[kind] != placeholder.plugins[kind] }
		if !slices.ContainsFunc(globalKinds, isOverridden) {
			check.Rules = append(check.Rules, r.Rule)
		}
	}
	installation.AddCheck(check)
}
