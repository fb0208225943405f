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

// maxRuleBytes limits the total size of the filters of all backends of a rule. These filters and the rule's match must fit into one record
// of the state that is pushed to the proxy, so the filters may take half of a record.
const maxRuleBytes = luastate.MaxValueBytes / 2

// ruleBuilder converts one Gateway API object, an HTTPRoute or a GRPCRoute, into the proxy's routes (model.Route).
//
// The object's rules arrive as a list of "variants", of the type claim.Path. A variant is one pair of a match and a backend, and becomes
// one model.Route.
//
// Usually the routes come out the same for all hostnames of the object, so they are built once and shared. If the Builder asks for the
// hostname, the routes may depend on it, and must be built again for each hostname.
type ruleBuilder struct {
	routing.Builder
	stage *Stage
	hosts []claim.Host // all hosts of the object, sorted
}

// ServedName returns the hostname that is being built.
func (b *ruleBuilder) ServedName() model.HostName { return b.Name }

// HasName reports whether the object has the hostname on any listener.
func (b *ruleBuilder) HasName(name model.HostName) bool {
	at, _ := claim.FindHost(b.hosts, name.BeforeListeners())
	return at < len(b.hosts) && b.hosts[at].Name == name
}

func (b *ruleBuilder) Finish(_ *routing.ClaimedPath, r *model.Route) string {
	if len(r.Filters) == 0 {
		return ""
	}
	// Start with the standard profile for Gateway API filters. That profile is always in nginx.conf, so using it needs no reload.
	r.Profile = routing.ForFilters(r.Profile)
	hashesPasswords := slices.ContainsFunc(r.Filters, func(f model.Filter) bool {
		hasher, ok := f.(filter.PasswordHasher)
		return ok && hasher.HashesPasswords()
	})
	if hashesPasswords {
		// Hashing passwords needs a thread pool, which the standard profile lacks. Profile.Filters means "use the standard profile", so clear
		// that flag. The filters still run, because a different flag enables them (Profile.Steps).
		r.Profile.Filters = false
	}
	return ""
}

// buildMatchRoutes builds the routes of one match: one for each backend (variant), or a single failing route if the match is unusable.
// It also returns the size of their filters, and whether the result depends on the hostname.
func (b *ruleBuilder) buildMatchRoutes(entry *core.Entry, variants []claim.Path) (routes []*model.Route, filterBytes int, perHost bool) {
	version := entry.Served
	path := &variants[0] // All variants have the same match.
	b.warnOfDroppedHeaders(version, path)
	match, why := b.buildMatch(version, path)
	if why != "" {
		return []*model.Route{b.stage.failingRoute(version, path, match, why)}, 0, perHost
	}
	routes = make([]*model.Route, len(variants))
	for i := range variants {
		route, routePerHost := b.buildVariantRoute(entry, variants[i], match)
		route.Variant = variants[i].Variant
		routes[i] = route
		perHost = perHost || routePerHost
	}
	size := luastate.FiltersSize(routes)
	if size > maxRuleBytes {
		const kib = 1024
		why = fmt.Sprintf("the filters of the rule take %d KiB for all its backends together; write at most %d KiB", size/kib, maxRuleBytes/kib)
		ruleField := version.Object.PathFields(path.Position).Whole
		b.Problems = append(b.Problems, version.Problem(ruleField, problem.TooManySettings, why))
		return []*model.Route{b.stage.failingRoute(version, path, match, why)}, 0, perHost
	}
	return routes, size, perHost
}

// failingRoute returns a route that rejects all requests. An HTTP route responds with 500, as Gateway API demands. A gRPC route responds
// with 503, which its clients report as UNAVAILABLE.
func (st *Stage) failingRoute(version *versions.Version, path *claim.Path, match model.Match, why string) *model.Route {
	return &model.Route{
		Match: match, Unavailable: why, Invalid: !path.GRPC, Profile: st.DefaultProfile, Source: version.Source(),
		Policies: path.Filters.AttachedPolicies().Names,
	}
}

// intendedServices also reads the newest version, because a path that only that version protects is served without its backends.
func intendedServices(entry *core.Entry, host model.HostKey, variants []claim.Path) string {
	var services []string
	add := func(p *claim.Path) {
		if p.Backend.Intended != "" {
			services = append(services, p.Backend.Intended)
		} else if p.Backend.Service != "" {
			services = append(services, entry.Served.ServiceOf(p.Backend).String())
		}
	}
	for i := range variants {
		add(&variants[i])
	}
	if newest := entry.Newest.Host(host); services == nil && newest != nil && entry.Newest != entry.Served {
		match := entry.Served.MatchKeyOf(&variants[0])
		for i := range newest.Paths {
			if p := &newest.Paths[i]; p.Value == variants[0].Value && entry.Newest.MatchKeyOf(p) == match {
				add(p)
			}
		}
	}
	return strings.Join(services, " ")
}

func (b *ruleBuilder) buildVariantRoute(entry *core.Entry, path claim.Path, match model.Match) (route *model.Route, perHost bool) {
	why := cmp.Or(path.UnservableReason, path.Filters.Invalid, path.Filters.AttachedPolicies().ClosedReason, b.Restrictions.FailClosedReason)
	if why != "" {
		return b.stage.failingRoute(entry.Served, &path, match, why), false
	}
	path.Filters = b.stage.withGlobalChecks(path.Filters)
	path.Settings = b.RuleDefaults(&path)
	var noRedirectOrRewrite []model.Inline
	claimed := &routing.ClaimedPath{Entry: entry, Version: entry.Served, Path: &path, Value: path.Value}
	route = b.Route(claimed, match, noRedirectOrRewrite)
	if namespace := path.Backend.Namespace; namespace != "" && namespace != route.Source.Namespace {
		route.Source.Service = namespace + "/" + route.Source.Service
	}
	if route.Unavailable != "" {
		isInvalid := route.Invalid || path.Backend.Invalid != ""
		route.Invalid = isInvalid && !path.GRPC
		return route, claimed.DependsOnHostname()
	}
	route.Clients = b.UseAllowList(b.Restrictions.IPAllowList)
	return route, claimed.DependsOnHostname()
}

// buildMatch converts the match of a path. If the proxy cannot evaluate some part of the match, why says what is wrong, and m is a broader
// placeholder match. The caller rejects the requests that match the placeholder. Otherwise they could fall through to a rule without access
// control.
func (b *ruleBuilder) buildMatch(version *versions.Version, path *claim.Path) (m model.Match, why string) {
	m = model.Match{Path: model.PathMatch{Type: model.PathPrefix, Value: path.Value}, When: path.When, Tier: path.Tier}
	why = path.InvalidReason

	isRegex := func(v model.ValueMatch) bool { return v.Type == model.ValueRegex }
	if slices.ContainsFunc(path.When.Values(), isRegex) {
		headers, headerFailure := b.relaxUnusableRegexes(version, path, path.When.Headers)
		query, queryFailure := b.relaxUnusableRegexes(version, path, path.When.Query)
		m.When = &model.Conditions{Method: path.When.Method, Headers: headers, Query: query}
		why = cmp.Or(why, headerFailure, queryFailure)
	}
	switch {
	case path.Exact:
		m.Path.Type = model.PathExact
	case path.Regex:
		m.Path.Type = model.PathRegex
		why = cmp.Or(why, b.validateRegex(version, path, path.Value))
		if why != "" {
			m.Path = model.PathMatch{Type: model.PathBeginning, Value: urlmatch.IntendedPrefix(path.Value)}
		}
	}
	m.Vague = why != "" // Vague keeps the broad placeholder from taking requests away from other namespaces.
	return m, why
}

func (b *ruleBuilder) warnOfDroppedHeaders(version *versions.Version, path *claim.Path) {
	settings := b.Options.Settings.HTTP
	passesAllHeaders := settings != nil && settings.AllowInvalidHeaders
	if path.When == nil || passesAllHeaders {
		return
	}
	allowsUnderscores := settings != nil && settings.AllowUnderscoresInHeaders
	for _, header := range path.When.Headers {
		var setting string
		// Header names are in lower case here.
		hasInvalidChars := strings.Trim(header.Name, "abcdefghijklmnopqrstuvwxyz0123456789-_") != ""
		switch {
		case hasInvalidChars:
			setting = "headers.ignoreInvalid: false"
		case strings.Contains(header.Name, "_") && !allowsUnderscores:
			setting = "headers.underscores: true"
		default:
			continue
		}
		b.Problems = append(b.Problems,
			version.Warning(version.Object.PathFields(path.Position).Match+".headers", problem.DoubtfulInput, fmt.Sprintf(
				"no request matches, because the gateway drops the header %s; use a name of letters, digits and \"-\", "+
					"or have the administrator set %s",
				problem.Quote(header.Name), setting)))
	}
}

// relaxUnusableRegexes returns a copy of the conditions on headers or query parameters. Each unusable regex is replaced by the condition
// that the header or parameter is present. firstFailure says what is wrong with the first such regex, or is "".
func (b *ruleBuilder) relaxUnusableRegexes(
	version *versions.Version, path *claim.Path, conditions []model.ValueMatch,
) (relaxed []model.ValueMatch, firstFailure string) {
	relaxed = slices.Clone(conditions)
	for i, condition := range conditions {
		if condition.Type != model.ValueRegex {
			continue
		}
		if failure := b.validateRegex(version, path, condition.Value); failure != "" {
			relaxed[i] = model.ValueMatch{Name: condition.Name, Type: model.ValuePresent}
			firstFailure = cmp.Or(firstFailure, failure)
		}
	}
	return relaxed, firstFailure
}

// validateRegex explains why a pattern cannot be run, or returns "". Only the proxy can compile PCRE, so a new pattern is unusable until
// the proxy has checked it. That wait is not the user's mistake, so a problem is recorded only if the proxy has rejected the pattern.
func (b *ruleBuilder) validateRegex(version *versions.Version, path *claim.Path, pattern string) string {
	why, isChecked := b.RegexVerdict(pattern)
	if isChecked && why != "" {
		b.Problems = append(b.Problems, version.Problem(version.Object.PathFields(path.Position).Match, problem.InvalidRegex,
			why+"; write a PCRE; until then the requests that it may be meant for fail"))
	}
	return why
}

func (st *Stage) withGlobalChecks(ruleFilters *claim.Filters) *claim.Filters {
	if len(st.Restrictions.Checks) == 0 {
		return ruleFilters
	}
	f := *ruleFilters
	f.List = slices.Concat(st.Restrictions.Checks, ruleFilters.List)
	return &f
}
