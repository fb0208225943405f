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
	"headgate/gateway/compose/internal/routing"
	"headgate/gateway/filter/snippet"
	"headgate/gateway/model"
	"headgate/gateway/problem"
)

// ingressBuild builds one virtual host from all Ingresses with its hostname. As in ingress-nginx, each Ingress can affect the paths of
// the others. This file uses these terms:
//
//   - A candidate is one path of one Ingress. If several Ingresses have the same path, the oldest wins.
//   - An alias is an additional hostname from the annotation server-alias or from-to-www-redirect.
//   - A canary is an Ingress that takes part of the traffic of another Ingress's path.
//   - A route is protected if it has access control. Its Checks are a fingerprint of that access control, or "" if it has none.
//
// The embedded Builder makes the routes, and calls back the methods ServedName, HasName and Finish.
type ingressBuild struct {
	routing.Builder
	stage              *Stage
	key                model.HostKey
	current            *candidate                // the path whose route is being made
	entries            []*core.Entry             // the host's Ingresses, oldest first
	alias              model.HostName            // set while building a copy of the host under an alias
	aliasWithdrawn     bool                      // only the last good version of an invalid Ingress has that alias
	losses             []loss                    // paths that have lost a conflict
	hasRegexes         bool                      // some paths are regexes
	hasUnaffectedPaths bool                      // some paths keep their normal matching despite those regexes
	tls                hostWideSetting           // the Ingresses that configure TLS
	acmeOrder          *claim.Order              // nil if no certificate is ordered
	handshake          handshake                 // the host's client CA and ciphers, if they differ from the default
	canaries           map[canaryKey][]candidate // the oldest first
}

func (st *Stage) newIngressBuild(key model.HostKey, backends routing.BackendCache) *ingressBuild {
	h := &ingressBuild{stage: st, key: key, entries: st.Inputs.ByHost[key]}
	h.Builder = st.routing.NewBuilder(h, key.Name, backends)
	return h
}

// Build rebuilds the hosts that are marked as dirty, and their aliases.
func (st *Stage) Build(backends routing.BackendCache) {
	st.markBorrowers() // Also rebuild the hosts that use the certificate of a changed wildcard host.
	st.Inputs.MarkAliases()
	copies := aliasRoutes{} // caches the routes that were built for the aliases of each host
	// Each Service and Secret has a sorted list of the hosts that use it. Building in sorted order appends to those lists, whereas
	// inserting 10,000 hosts in random order would take quadratic time.
	for _, key := range slices.SortedFunc(maps.Keys(st.Inputs.DirtyHosts), model.HostKey.Compare) {
		h := st.newIngressBuild(key, backends)
		alias := st.chooseAlias(key, h.entries) // not nil if this hostname is an alias of another host
		switch {
		case alias != nil:
			h.matchCanaries(nil) // An alias has no paths of its own, so all canaries for this hostname are reported as unmatched.
			original := st.newIngressBuild(alias.OriginalHost, backends)
			st.replaceHost(key, new(original.buildAlias(alias, copies)))
			h.Problems = append(original.Problems, h.Problems...)
		case len(h.entries) > 0:
			st.replaceHost(key, new(h.build()))
		default: // No Ingress has this hostname any more, except perhaps canaries.
			h.matchCanaries(nil)
			st.replaceHost(key, nil)
		}
		st.AllProblems.Set("host", key.Text(), h.Problems)
	}
	collection.Reset(&st.Inputs.DirtyHosts)
}

// replaceHost stores a rebuilt host, or deletes the host if next is nil. An unchanged host keeps its previous pointer.
func (st *Stage) replaceHost(key model.HostKey, next *Built) {
	var order *claim.Order
	var dependencies *routing.Output
	if next != nil {
		next.Host.Class = key.Class
		next.Host.HSTS = next.Host.HSTS || st.defaultEnablesHSTS(next.Host)
		order = next.acmeOrder
		dependencies = &next.Output
	}
	// Update the indexes of TLS server blocks, ACME orders, TLS passthrough and ACME challenge paths.
	st.servers.recordRequest(key, next)
	st.CertificateOrders.Set(key, order)
	st.recordPassthrough(key, next)
	st.recordSolvers(key)
	// Flag the host if one of its routes might get requests that another route should protect. A later stage checks that. It can happen
	// in three cases:
	//   - A protected path is not served.
	//   - A route exists only in the last good version of an invalid Ingress (Withdrawn).
	//   - The previous gateway matched a protected prefix more widely. For example, Traefik's prefix /admin also protects /admin.php.
	suspect := func(r *model.Route) bool { return r.Withdrawn || st.GuardsStringPrefix(r) }
	mayBypassChecks := false
	if next != nil {
		mayBypassChecks = next.UnservedProtectedPaths != nil || slices.ContainsFunc(next.Host.Routes, suspect)
	}
	collection.Mark(st.Gaps.Suspects, key, mayBypassChecks) // adds the key to the set, or removes it
	previous := st.Hosts[key]
	if next != nil {
		if previous != nil && reflect.DeepEqual(previous.Host, next.Host) {
			next.Host = previous.Host
		}
		if previous != nil && reflect.DeepEqual(previous.UnservedProtectedPaths, next.UnservedProtectedPaths) {
			next.UnservedProtectedPaths = previous.UnservedProtectedPaths
		}
		st.Hosts[key] = next
		st.routing.Use(core.HostUnit(key), dependencies)
	} else {
		delete(st.Hosts, key)
	}
	// Release the old dependencies, such as Services and Secrets, only after the new ones are registered.
	if previous != nil {
		st.routing.Release(core.HostUnit(key), &previous.Output, dependencies)
	}
	switch {
	case next == nil:
		st.ChangedHosts[key] = nil
	case previous == nil || previous.Host != next.Host:
		st.ChangedHosts[key] = next.Host
	}
}

// build assigns each path to its oldest Ingress, puts the paths into matching order, chooses the TLS settings, and makes the routes.
func (ib *ingressBuild) build() Built {
	candidates := ib.assignPaths()
	invalidRegexes := ib.invalidRegexes(candidates)
	candidates = ib.withAppRoot(ib.orderPaths(candidates))
	host := &model.Host{Name: ib.Name, Regex: ib.hasRegexes}
	// Remember which problems concern the certificate, because TLS passthrough removes them below.
	beforeCertificate := len(ib.Problems)
	host.Certificate, host.TLS = ib.chooseCertificate()
	afterCertificate := len(ib.Problems)
	// HSTS affects the whole host, so send it only if TLS applies to the Ingresses of all paths.
	lacksTLS := func(c candidate) bool { return !ib.tls.appliesTo(c.Entry) }
	host.HSTS = host.TLS && !slices.ContainsFunc(candidates, lacksTLS)
	ib.chooseHandshake()
	ib.matchCanaries(candidates)
	host.Routes = make([]*model.Route, 0, len(candidates))
	for i := range candidates {
		c := &candidates[i]
		ib.current = c
		r := ib.Route(&c.ClaimedPath, model.Match{Path: ib.pathMatch(c)}, ib.redirectAndRewrite(c))
		r.Withdrawn = r.Withdrawn || ib.aliasWithdrawn
		host.Routes = append(host.Routes, r)
	}
	passthrough := ib.choosePassthrough(candidates, host.Routes)
	if passthrough != nil { // Clients see the backend's certificate, so drop our order and our certificate warnings.
		ib.acmeOrder = nil
		host.Passthrough = true
		ib.Problems = slices.Delete(ib.Problems, beforeCertificate, afterCertificate)
	}
	ib.enforceQuota(host, candidates) // limits the size of each namespace's routes, so that the host fits into the proxy's state
	host.Rest = ib.routeForUnmatched(host, candidates)
	out := Built{Output: ib.Done(host)}
	out.acmeOrder = ib.acmeOrder
	out.server = ib.handshake.request
	out.passthrough = passthrough
	// Pass on the protected paths that are not served, so that a later stage can keep their requests from unprotected routes.
	if lost := slices.Concat(ib.lostPaths(candidates), invalidRegexes); len(lost) > 0 {
		out.UnservedProtectedPaths = &model.Host{Routes: lost}
	}
	hasOwnAccessControl := func(r *model.Route) bool { return r.Checks != "" && r.Checks != ib.commonChecks() }
	out.Protected = slices.ContainsFunc(host.Routes, hasOwnAccessControl)
	return out
}

// ServedName returns the hostname that clients use, which is the alias while one is being built.
func (ib *ingressBuild) ServedName() model.HostName { return cmp.Or(ib.alias, ib.Name) }

// commonChecks returns the value of model.Route.Checks for a route that has only the configuration's global access control.
func (ib *ingressBuild) commonChecks() string { return ib.CommonChecksIn(ib.key.Class) }

func (ib *ingressBuild) HasName(name model.HostName) bool { return name == ib.ServedName() }

// Finish adds the filters that depend on the host's other Ingresses. It returns a reason if the route must fail closed, and otherwise "".
func (ib *ingressBuild) Finish(_ *routing.ClaimedPath, r *model.Route) string {
	c := ib.current
	ib.warnOfHostWideSnippet(c, r)
	if why := ib.requireCertificate(c, r); why != "" {
		return why
	}
	ib.addCanaries(c, r)
	return ""
}

// warnOfHostWideSnippet warns if a server-snippet restricts access on a host that has several Ingresses. ingress-nginx applied such a
// restriction to the whole host. f.HostWideField is the field path of that snippet, or "".
func (ib *ingressBuild) warnOfHostWideSnippet(c *candidate, r *model.Route) {
	f, _ := model.FilterOf[snippet.Filter](r.Filters)
	if f.HostWideField != "" && len(ib.entries) > 1 {
		warning := c.Version.Warning(f.HostWideField, problem.HostConflict, fmt.Sprintf(
			"the restrictions of this snippet hold only for the paths of this %s, and others serve host %q too; "+
				"check that each has those that it needs",
			c.Version.Kind, ib.Name))
		if !slices.Contains(ib.Problems, warning) {
			ib.Problems = append(ib.Problems, warning)
		}
	}
}

// redirectAndRewrite returns the HTTPS redirect and the rewrite-target of a path.
func (ib *ingressBuild) redirectAndRewrite(c *candidate) []model.Inline {
	var filters []model.Inline
	settings := c.Path.Filters
	target := &settings.Rewrite
	// A rewrite target applies only to a path that is matched as a regex, and not while the Ingress returns 503.
	rewrites := c.matching == byPattern && c.Entry.ClosedReason == "" && target.Text != ""
	if rewrites && target.Origin != "" {
		// As in ingress-nginx, a full URL redirects at once, without an HTTPS redirect first.
		return []model.Inline{model.RewritePath{Origin: target.Origin, Parts: target.Parts}}
	}
	redirectsBecauseOfTLS := settings.ToHTTPS == claim.RedirectWithTLS && ib.tls.appliesTo(c.Entry)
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
