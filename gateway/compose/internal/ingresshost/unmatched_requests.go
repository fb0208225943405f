package ingresshost

import (
	"slices"

	"headgate/gateway/claim"
	"headgate/gateway/compose/internal/core"
	"headgate/gateway/compose/internal/routing"
	"headgate/gateway/luastate"
	"headgate/gateway/model"
)

// restOf makes model.Host.Rest. In ingress-nginx, what no path matches has the annotations of the oldest object of the host. Here it has
// those that can lead a client somewhere. No backend is reached without a new match, so it has only the check that goes before
// such answers: that of client certificates.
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
	if e.Closed == "" {
		r.Filters = core.AnsweringFilters(e.Served.Rest.List)
	}
	if r.Filters != nil && (h.requireCertificate(c, r) != "" || !h.hasRoomFor(host, r)) {
		r.Filters = nil
	}
	r.Profile.Steps = r.Filters != nil
	if r.Filters == nil && r.Inline == nil {
		return nil
	}
	return r
}

func (h *ingressBuild) hasRoomFor(host *model.Host, r *model.Route) bool {
	room := h.HostBytes - int64(luastate.FiltersSize([]*model.Route{r}))
	return atMost(host) <= room || routing.BytesOf(host.Routes, h.DefaultProfile) <= room
}
