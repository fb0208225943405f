package ingresshost

import (
	"slices"

	"headgate/gateway/claim"
	"headgate/gateway/compose/internal/core"
	"headgate/gateway/compose/internal/routing"
	"headgate/gateway/luastate"
	"headgate/gateway/model"
)

// routeForUnmatched builds the route for requests that match no path (model.Host.Rest), or returns nil if none is needed.
//
// ingress-nginx applies all annotations of the host's oldest Ingress to such requests. headgate applies only its redirects and snippet
// rules. For example, an Ingress with only the path /app and a permanent-redirect also redirects a request for /other.
//
// The route has no backend. If a snippet rewrites the path, the request is matched again and passes the checks of its new route. So the
// only access check that this route needs is the client certificate.
//
// ib builds one host from its Ingresses (ib.entries, oldest first), and candidates are the paths that those Ingresses ask for.
func (ib *ingressBuild) routeForUnmatched(host *model.Host, candidates []candidate) *model.Route {
	oldest := ib.entries[0]
	matchesAll := func(c candidate) bool { return c.Value == "/" && !c.Path.Exact }
	// Served is the version of the Ingress that is in effect, and Served.UnmatchedFilters holds its filters for unmatched requests.
	// The route is not needed for the catch-all host, without such filters, or if a Prefix "/" leaves no request unmatched.
	if ib.Name == model.AnyHost || oldest.Served.UnmatchedFilters == nil || slices.ContainsFunc(candidates, matchesAll) {
		return nil
	}
	// Make up a path with these filters, so that the functions for ordinary paths can process it.
	placeholder := &claim.Path{Filters: oldest.Served.UnmatchedFilters}
	c := &candidate{ClaimedPath: routing.ClaimedPath{Entry: oldest, Version: oldest.Served, Path: placeholder}}
	// The route can respond in two ways. Inline has the HTTPS redirect and rewrite-target, which the router applies itself. Filters has the
	// other redirects, such as permanent-redirect, and the snippet rules. Filters run after the check of the client certificate, so the route
	// gets them only if that check can be enforced and the Ingress does not fail closed.
	route := &model.Route{
		Inline:   ib.redirectAndRewrite(c),
		Timeouts: ib.Options.Defaults.Timeouts, Retry: ib.Options.Defaults.Retry, MaxBodyBytes: ib.Options.DefaultMaxBodyBytes,
		Profile: ib.DefaultProfile, Source: oldest.Served.Source(),
	}
	if oldest.ClosedReason == "" { // The Ingress is served normally, instead of failing closed.
		route.Filters = core.RespondingFilters(oldest.Served.UnmatchedFilters.List)
	}
	if route.Filters != nil {
		// Add the check of the client certificate. If that check cannot be enforced, or if the host would become too large, drop the filters.
		certificateError := ib.requireClientCertificate(c, route)
		if certificateError != "" || !ib.hasRoomFor(host, route) {
			route.Filters = nil
		}
	}
	route.Profile.Steps = route.Filters != nil // Enable the nginx phases that run filters.
	if route.Filters == nil && route.Inline == nil {
		return nil
	}
	return route
}

// hasRoomFor reports whether the route still fits into the host's size limit, ib.HostBytes. It tries a cheap estimate before the exact
// size.
func (ib *ingressBuild) hasRoomFor(host *model.Host, route *model.Route) bool {
	room := ib.HostBytes - int64(luastate.FiltersSize([]*model.Route{route}))
	return sizeUpperBound(host) <= room || routing.EncodedSizeOfRoutes(host.Routes, ib.DefaultProfile) <= room
}
