package routing

import (
	"headgate/gateway/compose/internal/urlmatch"
	"headgate/gateway/filter/errorpages"
	"headgate/gateway/filter/snippet"
	"headgate/gateway/model"
)

// replaceSnippet replaces the snippet filter of one route, without changing the list that the routes of an Ingress share. That filter
// implements ingress-nginx's snippet annotations, such as configuration-snippet.
func replaceSnippet(r *model.Route, f snippet.Filter) {
	r.Filters = append(withoutKind(r.Filters, f.Kind()), f)
}

// respondWithoutBackend serves a path whose Service is missing, if its snippet can respond by itself, for example with "return 301".
// That is common for an Ingress that only redirects. It reports whether the path has such a snippet.
func (b *Builder) respondWithoutBackend(c *ClaimedPath, r *model.Route) bool {
	f, _ := model.FilterOf[snippet.Filter](r.Filters)
	// The snippet must be one that responds or rewrites the path. A malformed backend, unlike a missing one, is never tolerated.
	if !f.AffectsRouting || c.Path.Backend.Invalid != "" {
		return false
	}
	f.NoBackend = true
	r.Profile = b.DefaultProfile
	replaceSnippet(r, f)
	b.finishRoute(c, r)
	return true
}

// completeSnippet gives the snippet filter its route's path, and copies its nginx settings into the route's profile. It must run after
// the error pages are resolved, because it adds to their status codes.
func (b *Builder) completeSnippet(c *ClaimedPath, r *model.Route) {
	f, found := model.FilterOf[snippet.Filter](r.Filters)
	if !found {
		return
	}
	f.Path, f.PathType = urlmatch.WithoutSlash(c.Path.Value), r.Match.Path.Type
	if f.PathType == model.PathRegex {
		f.Path = urlmatch.WithoutSlash(urlmatch.LiteralPrefix(c.Path.Value))
	}
	replaceSnippet(r, f)
	profile := &r.Profile
	profile.Tuning = f.Tuning
	profile.ErrorPages = model.NewStatuses(append(profile.ErrorPages.List(), f.Statuses...))
	if f.Intercept != 0 { // The snippet sets proxy_intercept_errors.
		profile.InterceptErrors = f.Intercept == model.ToggleOn && profile.ErrorPages != ""
	}
	if _, has := model.FilterOf[errorpages.Filter](r.Filters); !has && profile.InterceptErrors {
		r.Filters = append(r.Filters, errorpages.Filter{}) // This filter distinguishes a timeout from a 502.
	}
}
