package routing

import (
	"headgate/gateway/compose/internal/urlmatch"
	"headgate/gateway/filter/errorpages"
	"headgate/gateway/filter/snippet"
	"headgate/gateway/model"
)

// replaceSnippet puts a filter in the place of the one that the routes of an object share.
func replaceSnippet(r *model.Route, f snippet.Filter) {
	r.Filters = append(withoutKind(r.Filters, f.Kind()), f)
}

// answerWithoutBackend lets the snippets of a path answer although its Service is missing, as is usual for an Ingress that only
// redirects. It reports whether there are such snippets.
func (h *Builder) answerWithoutBackend(c *ClaimedPath, r *model.Route) bool {
	f, _ := model.FilterOf[snippet.Filter](r.Filters)
	if !f.Routes || c.Path.Backend.Invalid != "" {
		return false
	}
	f.NoBackend = true
	r.Profile = h.DefaultProfile
	replaceSnippet(r, f)
	h.open(c, r)
	return true
}

// completeSnippet gives the filter its path. It comes after the error pages, whose statuses it adds to.
func (h *Builder) completeSnippet(c *ClaimedPath, r *model.Route) {
	f, found := model.FilterOf[snippet.Filter](r.Filters)
	if !found {
		return
	}
	f.Path, f.PathType = urlmatch.WithoutSlash(c.Path.Value), r.Match.Path.Type
	if f.PathType == model.PathRegex {
		f.Path = urlmatch.WithoutSlash(urlmatch.LiteralPrefix(c.Path.Value))
	}
	replaceSnippet(r, f)
	p := &r.Profile
	p.Tuning = f.Tuning
	p.ErrorPages = model.NewStatuses(append(p.ErrorPages.List(), f.Statuses...))
	if f.Intercept != 0 {
		p.InterceptErrors = f.Intercept == model.ToggleOn && p.ErrorPages != ""
	}
	if _, has := model.FilterOf[errorpages.Filter](r.Filters); !has && p.InterceptErrors {
		r.Filters = append(r.Filters, errorpages.Filter{}) // it tells a time-out from a 502
	}
}
