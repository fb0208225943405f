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
// rules. The route never reaches a backend unless the request is matched again, so the only access check that it needs is the client
// certificate, which is verified before any response.
func (h *ingressBuild) restOf(host *model.Host, candidates []candidate) *model.Route {
	e := h.entries[0]
	matchesAll := func(c candidate) bool { return c.Value == "/" && !c.Path.Exact }
	if h.Name == model.AnyHost || e.Served.Rest == nil || slices.ContainsFunc(candidates, matchesAll) {
		return nil
	}
	c := &candidate{ClaimedPath: routing.ClaimedPath{Entry: e, Version: e.Served, Path: &claim.Path{Filters: e.Served.Rest}}}
	r := &model.Route{
		Inline:   h.inline(c),
		Timeouts: h.Options.Defaults.Timeouts, Retry: h.Options.Defaults.Retry, MaxBodyBytes: h.Options.DefaultMaxBodyBytes,
		Profile: h.DefaultProfile, Source: e.Served.Source(),
	}
	if e.Closed == "" { // The Ingress is served normally, instead of failing closed.
		r.Filters = core.AnsweringFilters(e.Served.Rest.List)
	}
	if r.Filters != nil && (h.requireCertificate(c, r) != "" || !h.hasRoomFor(host, r)) {
		r.Filters = nil
	}
	r.Profile.Steps = r.Filters != nil // Enable the nginx phases that run filters.
	if r.Filters == nil && r.Inline == nil {
		return nil
	}
	return r
}

// hasRoomFor reports whether the route still fits into the host's size limit. It tries a cheap estimate before the exact size.
func (h *ingressBuild) hasRoomFor(host *model.Host, r *model.Route) bool {
	room := h.HostBytes - int64(luastate.FiltersSize([]*model.Route{r}))
	return atMost(host) <= room || routing.BytesOf(host.Routes, h.DefaultProfile) <= room
}
