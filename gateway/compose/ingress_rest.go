package compose

import (
	"slices"

	"headgate/gateway/claim"
	"headgate/gateway/filter/redirect"
	"headgate/gateway/filter/snippet"
	"headgate/gateway/luastate"
	"headgate/gateway/model"
)

// restOf makes model.Host.Rest. In ingress-nginx, what no path matches has the annotations of the oldest object of the host. Here it has
// those that can lead a client somewhere. No backend is reached without a new match, so it has only the check that goes before
// such answers: that of client certificates.
func (h *ingressBuild) restOf(host *model.Host, candidates []candidate) *model.Route {
	e := h.entries[0]
	matchesAll := func(c candidate) bool { return c.value == "/" && !c.path.Exact }
	if h.name == model.AnyHost || e.served.Rest == nil || slices.ContainsFunc(candidates, matchesAll) {
		return nil
	}
	c := &candidate{entry: e, version: e.served, path: &claim.Path{Filters: e.served.Rest}}
	r := &model.Route{
		Inline:   h.inline(c),
		Timeouts: h.options.Defaults.Timeouts, Retry: h.options.Defaults.Retry, MaxBodyBytes: h.options.DefaultMaxBodyBytes,
		Profile: h.profile, Source: e.served.source(),
	}
	if e.closed == "" {
		r.Filters = answeringFilters(e.served.Rest.List)
	}
	if r.Filters != nil && (h.requireCertificate(c, r) != "" || !h.hasRoomFor(host, r)) {
		r.Filters = nil
	}
	if r.Profile.Steps = r.Filters != nil; r.Filters == nil && r.Inline == nil {
		return nil
	}
	return r
}

// answeringFilters are those that can answer without a backend.
func answeringFilters(list []model.Filter) (filters []model.Filter) {
	if f, found := model.FilterOf[redirect.Filter](list); found {
		filters = append(filters, f)
	}
	if f, _ := model.FilterOf[snippet.Filter](list); f.Routes {
		f.Path, f.PathType, f.NoBackend = "/", model.PathPrefix, true
		filters = append(filters, f)
	}
	return filters
}

func (h *ingressBuild) hasRoomFor(host *model.Host, r *model.Route) bool {
	room := h.hostRoom - int64(luastate.FiltersSize([]*model.Route{r}))
	return atMost(host) <= room || bytesOf(host.Routes, h.profile) <= room
}
