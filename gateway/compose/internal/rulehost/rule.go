package rulehost

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"headgate/gateway/claim"
	"headgate/gateway/compose/internal/core"
	"headgate/gateway/compose/internal/routing"
	"headgate/gateway/compose/internal/urlmatch"
	"headgate/gateway/compose/internal/versions"
	"headgate/gateway/filter"
	"headgate/gateway/luastate"
	"headgate/gateway/model"
	"headgate/gateway/problem"
)

// maxRuleBytes limits the filters of all backends of a rule. Together with the match, they must fit into one record of the proxy's state.
const maxRuleBytes = luastate.MaxValueBytes / 2

// ruleBuild builds the routes of one HTTPRoute or GRPCRoute, one hostname at a time. Its input has one claim.Path, called a variant,
// for each pair of match and backend. For example, a rule that splits /cart between two Services has two variants, and gets two
// routes.
type ruleBuild struct {
	routing.Builder
	stage         *Stage
	hosts         []claim.Host // all hosts of the object, sorted
	dependsOnHost bool         // ServedName was called, so other hosts cannot share the routes.
}

// ServedName returns the hostname that is being built, and notes that the routes depend on it.
func (h *ruleBuild) ServedName() model.HostName {
	h.dependsOnHost = true
	return h.Name
}

// HasName reports whether name is the hostname being built. It calls ServedName only if the object has that hostname at all, so that
// in the common case all hosts can still share their routes.
func (h *ruleBuild) HasName(name model.HostName) bool {
	// Find the first host with this name on any listener, by searching for a key that sorts before all of them.
	at, _ := claim.FindHost(h.hosts, name.BeforeListeners())
	if at >= len(h.hosts) || h.hosts[at].Name != name {
		return false
	}
	return name == h.ServedName()
}

// Finish chooses the profile (the set of nginx directives) of a route with filters. It prefers a profile that is always in nginx.conf,
// so that the route needs no reload. The result is the reason for a failure, which is always "" here.
func (h *ruleBuild) Finish(_ *routing.ClaimedPath, r *model.Route) string {
	if len(r.Filters) > 0 {
		r.Profile = routing.ForFilters(r.Profile)
		hashesPasswords := slices.ContainsFunc(r.Filters, func(f model.Filter) bool {
			hasher, ok := f.(filter.Hasher)
			return ok && hasher.HashesPasswords()
		})
		// Profile.Filters selects the always-loaded profile, which cannot hash passwords.
		r.Profile.Filters = !hashesPasswords
	}
	return ""
}

// buildMatchRoutes builds the routes of one match: one for each backend (variant), or a single failing route if the match is unusable.
// It also returns the size of their filters.
func (h *ruleBuild) buildMatchRoutes(e *core.Entry, variants []claim.Path) (routes []*model.Route, filterBytes int) {
	p := &variants[0]
	h.warnOfDroppedHeaders(e.Served, p)
	match, why := h.buildMatch(e.Served, p)
	if why != "" {
		return []*model.Route{h.stage.failingRoute(e.Served, p, match, why)}, 0
	}
	routes = make([]*model.Route, len(variants))
	for i := range variants {
		routes[i] = h.buildVariantRoute(e, variants[i], match)
		routes[i].Variant = variants[i].Variant
	}
	size := luastate.FiltersSize(routes)
	if size > maxRuleBytes {
		why = fmt.Sprintf("the filters of the rule take %d KiB for all its backends together; write at most %d KiB", size>>10, maxRuleBytes>>10)
		h.Problems = append(h.Problems, e.Served.Problem(e.Served.Object.PathFields(p.Position).Whole, problem.TooManySettings, why))
		return []*model.Route{h.stage.failingRoute(e.Served, p, match, why)}, 0
	}
	return routes, size
}

// failingRoute returns a route that responds with 500 (Invalid is set), or with 503 for gRPC, which clients report as UNAVAILABLE.
func (st *Stage) failingRoute(v *versions.Version, p *claim.Path, match model.Match, why string) *model.Route {
	return &model.Route{
		Match: match, Unavailable: why, Invalid: !p.GRPC, Profile: st.DefaultProfile, Source: v.Source(),
		Policies: p.Filters.AttachedPolicies().Names,
	}
}

// buildVariantRoute builds the route for one backend of a match.
func (h *ruleBuild) buildVariantRoute(e *core.Entry, p claim.Path, match model.Match) *model.Route {
	// Fail closed if the rule, a filter, a policy or the global access control cannot be applied. Each field holds a reason, or "".
	if why := cmp.Or(p.Broken, p.Filters.Invalid, p.Filters.AttachedPolicies().Closed, h.Restrictions.Withheld); why != "" {
		return h.stage.failingRoute(e.Served, &p, match, why)
	}
	p.Filters = h.stage.withGlobalChecks(p.Filters)
	p.Settings = h.RuleDefaults(&p)
	r := h.Route(&routing.ClaimedPath{Entry: e, Version: e.Served, Path: &p, Value: p.Value}, match, nil)
	if namespace := p.Backend.Namespace; namespace != "" && namespace != r.Source.Namespace {
		r.Source.Service = namespace + "/" + r.Source.Service
	}
	if r.Unavailable == "" {
		r.Clients = h.UseAllowList(h.Restrictions.Clients) // the global IP allow-list
	} else {
		// Gateway API demands 500 instead of 503 for an invalid backend, except with gRPC.
		isInvalid := r.Invalid || p.Backend.Invalid != ""
		r.Invalid = isInvalid && !p.GRPC
	}
	return r
}

// buildMatch converts the match of a path. If part of it cannot be run, such as an invalid regex, it returns the reason, and a broader
// placeholder match without that part, so that the affected requests can be rejected.
func (h *ruleBuild) buildMatch(v *versions.Version, p *claim.Path) (m model.Match, why string) {
	m = model.Match{Path: model.PathMatch{Type: model.PathPrefix, Value: p.Value}, When: p.When}
	why = p.Unreadable // set if the match is already known to be invalid
	// isUnusable validates a regex, and also keeps the first failure in why.
	isUnusable := func(pattern string) bool {
		verdict := h.validateRegex(v, p, pattern)
		why = cmp.Or(why, verdict)
		return verdict != ""
	}
	// When holds the conditions on the method, headers and query parameters.
	if slices.ContainsFunc(p.When.Values(), func(v model.ValueMatch) bool { return v.Type == model.ValueRegex }) {
		m.When = &model.Conditions{
			Method: p.When.Method, Headers: relaxUnusableRegexes(p.When.Headers, isUnusable), Query: relaxUnusableRegexes(p.When.Query, isUnusable),
		}
	}
	switch {
	case p.Exact:
		m.Path.Type = model.PathExact
	case p.Regex:
		m.Path.Type = model.PathRegex
		pathUnusable := isUnusable(p.Value)
		if pathUnusable || why != "" { // Match by the regex's literal prefix instead.
			m.Path = model.PathMatch{Type: model.PathBeginning, Value: urlmatch.IntendedPrefix(p.Value)}
		}
	}
	m.Vague = why != "" // Mark the match as a placeholder.
	return m, why
}

// warnOfDroppedHeaders reports matches on headers that nginx drops before any rule sees them.
func (h *ruleBuild) warnOfDroppedHeaders(v *versions.Version, p *claim.Path) {
	settings := h.Options.Settings.HTTP
	passesAllHeaders := settings != nil && settings.InvalidHeaders
	if p.When == nil || passesAllHeaders {
		return
	}
	allowsUnderscores := settings != nil && settings.Underscores
	for _, header := range p.When.Headers {
		// Find the setting that would make nginx accept the header's name, or skip the header if nginx accepts it already.
		var setting string
		hasInvalidChars := strings.Trim(header.Name, "abcdefghijklmnopqrstuvwxyz0123456789-_") != ""
		switch {
		case hasInvalidChars:
			setting = "headers.ignoreInvalid: false"
		case strings.Contains(header.Name, "_") && !allowsUnderscores:
			setting = "headers.underscores: true"
		default:
			continue
		}
		h.Problems = append(h.Problems, v.Warning(v.Object.PathFields(p.Position).Match+".headers", problem.DoubtfulInput, fmt.Sprintf(
			"no request matches, because the gateway drops the header %s; use a name of letters, digits and \"-\", or have the administrator set %s",
			problem.Quote(header.Name), setting)))
	}
}

// relaxUnusableRegexes replaces each unusable regex by a condition that the header or parameter is present.
func relaxUnusableRegexes(values []model.ValueMatch, isUnusable func(pattern string) bool) []model.ValueMatch {
	values = slices.Clone(values)
	for i, v := range values {
		if v.Type == model.ValueRegex && isUnusable(v.Value) {
			values[i] = model.ValueMatch{Name: v.Name, Type: model.ValuePresent}
		}
	}
	return values
}

// validateRegex explains why a pattern cannot be run, or returns "". It records a problem if the proxy has rejected the pattern.
func (h *ruleBuild) validateRegex(v *versions.Version, p *claim.Path, pattern string) string {
	why, known := h.RegexVerdict(pattern)
	if known && why != "" {
		h.Problems = append(h.Problems, v.Problem(v.Object.PathFields(p.Position).Match, problem.InvalidRegex,
			why+"; write a PCRE; until then the requests that it may be meant for fail"))
	}
	return why
}

// withGlobalChecks adds the administrator's access control to the filters of a rule.
func (st *Stage) withGlobalChecks(own *claim.Filters) *claim.Filters {
	if len(st.Restrictions.Checks) == 0 {
		return own
	}
	f := *own
	f.List = slices.Concat(st.Restrictions.Checks, own.List)
	return &f
}
