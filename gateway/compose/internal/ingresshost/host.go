package ingresshost

import (
	"cmp"
	"fmt"
	"maps"
	"reflect"
	"slices"

	"headgate/gateway/claim"
	"headgate/gateway/compose/internal/collection"
	"headgate/gateway/compose/internal/core"
	"headgate/gateway/compose/internal/protection"
	"headgate/gateway/compose/internal/routing"
	"headgate/gateway/compose/internal/versions"
	"headgate/gateway/filter/snippet"
	"headgate/gateway/model"
	"headgate/gateway/problem"
)

// ingressBuild builds one virtual host from all Ingresses with its hostname. As in ingress-nginx, each Ingress can affect the paths of the
// others.
//
// A route that only the last good version of an Ingress has is called "withdrawn".
type ingressBuild struct {
	routing.Builder
	stage              *Stage
	key                model.HostKey
	currentPath        *candidate
	entries            []*core.Entry  // the host's Ingresses, oldest first
	alias              model.HostName // an extra hostname (see server-alias), set while a copy of the host is built for it
	aliasWithdrawn     bool           // all routes of the alias are withdrawn
	losses             []loss         // paths that are not served, because a conflicting path has won
	hasRegexes         bool
	hasUnaffectedPaths bool // some paths are still matched as Exact or Prefix, although the host has regexes
	ingressesWithTLS   hostWideSetting
	acmeOrder          *claim.Order
	handshake          handshake
	canaries           map[canaryKey][]candidate                  // the paths that take a part of another path's traffic, oldest first
	foreignHosts       map[*versions.Version][]model.ForeignHosts // lets the routes of an Ingress share one copy
}

func (st *Stage) newIngressBuild(key model.HostKey, backends routing.BackendCache) *ingressBuild {
	ib := &ingressBuild{stage: st, key: key, entries: st.Inputs.IngressesByHost[key]}
	ib.Builder = st.routing.NewBuilder(ib, key.Name, backends)
	return ib
}

func (st *Stage) Build(backends routing.BackendCache) {
	st.markHostsWithChangedSharedCertificate()
	st.Inputs.MarkAliasesDirty()
	routeCache := aliasRouteCache{}
	// Each Service and Secret has a sorted list of the hosts that use it. Building in sorted order appends to those lists, whereas
	// inserting 10,000 hosts in random order would take quadratic time.
	for _, key := range slices.SortedFunc(maps.Keys(st.Inputs.DirtyHosts), model.HostKey.Compare) {
		ib := st.newIngressBuild(key, backends)
		alias := st.chooseAlias(key, ib.entries)
		switch {
		case alias != nil:
			ib.rejectAllCanaries()
			// An alias has no paths of its own. It is built from the Ingresses of the original host.
			original := st.newIngressBuild(alias.OriginalHost, backends)
			st.replaceHost(key, new(original.buildAlias(alias, routeCache)))
			ib.Problems = append(original.Problems, ib.Problems...)
		case len(ib.entries) > 0:
			st.replaceHost(key, new(ib.build()))
		default: // No Ingress has this hostname any more, except perhaps canaries.
			ib.rejectAllCanaries()
			st.replaceHost(key, nil)
		}
		st.AllProblems.Replace("host", key.Text(), ib.Problems)
	}
	collection.Reset(&st.Inputs.DirtyHosts)
}

func (ib *ingressBuild) rejectAllCanaries() { ib.indexCanaries(nil) }

// An unchanged host keeps its previous pointer.
func (st *Stage) replaceHost(key model.HostKey, rebuilt *Built) {
	var order *claim.Order
	var dependencies *routing.Output
	if rebuilt != nil {
		rebuilt.Host.Class = key.Class
		rebuilt.Host.HSTS = rebuilt.Host.HSTS || st.defaultEnablesHSTS(rebuilt.Host)
		order = rebuilt.acmeOrder
		dependencies = &rebuilt.Output
	}
	st.servers.recordRequest(key, rebuilt)
	st.CertificateOrders.Set(key, order)
	st.recordPassthrough(key, rebuilt)
	st.recordACMESolvers(key)
	isSuspect := rebuilt != nil && st.mayBypassAccessControl(rebuilt)
	collection.AddOrRemove(st.Gaps.Suspects, key, isSuspect)
	previous := st.Hosts[key]
	if rebuilt == nil {
		delete(st.Hosts, key)
	} else {
		reuseUnchangedParts(previous, rebuilt)
		st.Hosts[key] = rebuilt
		st.routing.Use(core.HostUnit(key), dependencies)
	}
	// Release the dependencies of the previous version last. They are reference-counted, and those that both versions have must not drop to
	// zero in between.
	if previous != nil {
		st.routing.Release(core.HostUnit(key), &previous.Output, dependencies)
	}
	switch {
	case rebuilt == nil:
		st.ChangedHosts[key] = nil
	case previous == nil || previous.Host != rebuilt.Host:
		st.ChangedHosts[key] = rebuilt.Host
	}
}

func (st *Stage) mayBypassAccessControl(built *Built) bool {
	// For example, a protected /admin has lost a conflict to an older, public /admin.
	if built.UnservedProtectedPaths != nil {
		return true
	}
	for _, r := range built.Host.Routes {
		// The user may have removed the route so that its requests go to a protected one.
		if r.Withdrawn {
			return true
		}
		// The route was migrated from a gateway that matched it more widely. In Traefik, the prefix /admin also protects /admin.php.
		if st.OldGatewayProtectedMorePaths(r) {
			return true
		}
	}
	return false
}

// reuseUnchangedParts makes rebuilt share the equal parts of previous, which may be nil. Comparing pointers then detects a change.
func reuseUnchangedParts(previous, rebuilt *Built) {
	if previous == nil {
		return
	}
	if reflect.DeepEqual(previous.Host, rebuilt.Host) {
		rebuilt.Host = previous.Host
	}
	if reflect.DeepEqual(previous.UnservedProtectedPaths, rebuilt.UnservedProtectedPaths) {
		rebuilt.UnservedProtectedPaths = previous.UnservedProtectedPaths
	}
}

func (ib *ingressBuild) build() Built {
	candidates := ib.assignPaths()
	// Save the protected paths with an invalid regex, because orderPaths may drop them.
	protectedInvalidRegexes := ib.routesOfProtectedInvalidRegexes(candidates)
	candidates = ib.orderPaths(candidates)
	candidates = ib.withAppRoot(candidates)
	host := &model.Host{Name: ib.Name, Regex: ib.hasRegexes}
	// Remember the range of ib.Problems that concerns the certificate. If the host turns out to use TLS passthrough, that range is removed.
	beforeCertificate := len(ib.Problems)
	host.Certificate, host.TLS = ib.chooseCertificate()
	afterCertificate := len(ib.Problems)
	// HSTS affects the whole host, so it is on only if TLS applies to every path.
	lacksTLS := func(c candidate) bool { return !ib.ingressesWithTLS.appliesTo(c.Entry) }
	host.HSTS = host.TLS && !slices.ContainsFunc(candidates, lacksTLS)
	ib.chooseHandshake()
	ib.indexCanaries(candidates)
	host.Routes = make([]*model.Route, 0, len(candidates))
	for i := range candidates {
		c := &candidates[i]
		ib.currentPath = c
		// Route makes the route, and calls Finish, which reads ib.currentPath.
		r := ib.Route(&c.ClaimedPath, model.Match{Path: ib.pathMatch(c)}, ib.redirectAndRewrite(c))
		r.Withdrawn = r.Withdrawn || ib.aliasWithdrawn
		r.ForeignHosts = ib.foreignHostsOf(c.Version)
		host.Routes = append(host.Routes, r)
	}
	passthrough := ib.choosePassthrough(candidates, host.Routes)
	if passthrough != nil { // Clients see the backend's certificate, so drop our ACME order and our certificate warnings.
		ib.acmeOrder = nil
		host.Passthrough = true
		ib.Problems = slices.Delete(ib.Problems, beforeCertificate, afterCertificate)
	}
	ib.enforceQuota(host, candidates)
	host.Rest = ib.routeForUnmatched(host, candidates)
	out := Built{Output: ib.Done(host)}
	out.acmeOrder = ib.acmeOrder
	out.serverRequest = ib.handshake.serverRequest
	out.passthrough = passthrough
	// Some protected paths are not served: those that have lost a conflict with an older Ingress, and the invalid regexes. Pass them on, so
	// that a later stage can keep their requests away from unprotected routes.
	if unserved := slices.Concat(ib.routesOfProtectedLosers(candidates), protectedInvalidRegexes); len(unserved) > 0 {
		out.UnservedProtectedPaths = &model.Host{Routes: unserved}
	}
	hasOwnAccessControl := func(r *model.Route) bool { return r.Checks != "" && r.Checks != ib.commonChecks() }
	out.Protected = slices.ContainsFunc(host.Routes, hasOwnAccessControl)
	return out
}

func (ib *ingressBuild) foreignHostsOf(ingress *versions.Version) []model.ForeignHosts {
	if ib.Name != model.AnyHost || ingress.DelegationPolicies == nil {
		return nil
	}
	if ib.foreignHosts == nil {
		ib.foreignHosts = map[*versions.Version][]model.ForeignHosts{}
	}
	foreign, known := ib.foreignHosts[ingress]
	if !known {
		foreign = protection.ForeignHostsOf(ingress.DelegationPolicies, ingress.Meta.Namespace)
		ib.foreignHosts[ingress] = foreign
	}
	return foreign
}

func (ib *ingressBuild) ServedName() model.HostName { return cmp.Or(ib.alias, ib.Name) }

func (ib *ingressBuild) commonChecks() string { return ib.CommonChecksIn(ib.key.Class) }

func (ib *ingressBuild) HasName(name model.HostName) bool { return name == ib.ServedName() }

// Finish returns a reason if the route must fail closed.
func (ib *ingressBuild) Finish(_ *routing.ClaimedPath, r *model.Route) string {
	c := ib.currentPath
	ib.warnOfHostWideSnippet(c, r)
	if why := ib.requireClientCertificate(c, r); why != "" {
		return why
	}
	ib.addCanaries(c, r)
	return ""
}

// ingress-nginx applies a server-snippet's access restriction to the whole host, but headgate applies it only to the paths of the snippet's
// own Ingress.
func (ib *ingressBuild) warnOfHostWideSnippet(c *candidate, r *model.Route) {
	snippetFilter, _ := model.FilterOf[snippet.Filter](r.Filters)
	restrictsWholeHost := snippetFilter.HostWideRestrictionField != ""
	if restrictsWholeHost && len(ib.entries) > 1 {
		warning := c.Version.Warning(snippetFilter.HostWideRestrictionField, problem.HostConflict, fmt.Sprintf(
			"the restrictions of this snippet hold only for the paths of this %s, and others serve host %q too; "+
				"check that each has those that it needs",
			c.Version.Kind, ib.Name))
		if !slices.Contains(ib.Problems, warning) {
			ib.Problems = append(ib.Problems, warning)
		}
	}
}

func (ib *ingressBuild) redirectAndRewrite(c *candidate) []model.Inline {
	var filters []model.Inline
	settings := c.Path.Filters
	target := &settings.Rewrite
	// A rewrite-target makes the path a regex. The path only returns 503, and needs no rewrite, if that regex cannot be run or if the whole
	// Ingress fails closed.
	isWorkingRegex := c.matching == asUserRegex && c.Entry.ClosedReason == ""
	rewrites := isWorkingRegex && target.Text != ""
	if rewrites && target.Origin != "" {
		// The target is a full URL, and Origin is its scheme, host and port. As in ingress-nginx, the client is redirected there at once, without
		// an HTTPS redirect first.
		return []model.Inline{model.RewritePath{Origin: target.Origin, Parts: target.Parts}}
	}
	redirectsBecauseOfTLS := settings.ToHTTPS == claim.RedirectWithTLS && ib.ingressesWithTLS.appliesTo(c.Entry)
	if settings.ToHTTPS == claim.RedirectAlways || redirectsBecauseOfTLS {
		filters = append(filters, model.RedirectHTTPS{
			Status: ib.Options.RedirectStatusOrDefault(), KeepTrailingSlash: settings.KeepTrailingSlash, WithPort: settings.RedirectWithPort,
		})
	}
	if rewrites {
		filters = append(filters, model.RewritePath{Parts: target.Parts})
	}
	return filters
}
