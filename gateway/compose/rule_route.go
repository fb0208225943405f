package compose

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"headgate/gateway/claim"
	"headgate/gateway/filter"
	"headgate/gateway/luastate"
	"headgate/gateway/model"
	"headgate/gateway/problem"
	"headgate/gateway/redact"
)

// maxRuleBytes bounds the filters of all backends of a rule, which must fit into one record of the proxy beside the match.
const maxRuleBytes = luastate.MaxValueBytes / 2

// ruleBuild is the work on one object with rules, for one of its hosts after the other.
type ruleBuild struct {
	hostBuild
	hosts []claim.Host
	named bool // servedName was asked for
}

func (h *ruleBuild) servedName() model.HostName {
	h.named = true
	return h.name
}

// hasName gives the same answer for all hosts of an object that has no such host, so they still share their routes.
func (h *ruleBuild) hasName(name model.HostName) bool {
	at, _ := claim.FindHost(h.hosts, name.BeforeListeners())
	return at < len(h.hosts) && h.hosts[at].Name == name && name == h.servedName()
}

// finish gives a route with filters one of the standingProfiles, unless it checks passwords.
func (h *ruleBuild) finish(_ *candidate, r *model.Route) string {
	if len(r.Filters) > 0 {
		r.Profile = forFilters(r.Profile)
		r.Profile.Filters = !slices.ContainsFunc(r.Filters, func(f model.Filter) bool {
			hasher, is := f.(filter.Hasher)
			return is && hasher.HashesPasswords()
		})
	}
	return ""
}

// ruleRoutes makes the routes of one match: one for each of its variants, or a single one that closes it. It also returns the size of their filters.
func (h *ruleBuild) ruleRoutes(e *entry, variants []claim.Path) (routes []*model.Route, filterBytes int) {
	p := &variants[0]
	h.warnOfDroppedHeaders(e.served, p)
	match, why := h.ruleMatch(e.served, p)
	if why != "" {
		return []*model.Route{h.closedRule(e.served, p, match, why)}, 0
	}
	routes = make([]*model.Route, len(variants))
	for i := range variants {
		routes[i] = h.ruleRoute(e, variants[i], match)
		routes[i].Variant = variants[i].Variant
	}
	size := luastate.FiltersSize(routes)
	if size > maxRuleBytes {
		why = fmt.Sprintf("the filters of the rule take %d KiB for all its backends together; write at most %d KiB", size>>10, maxRuleBytes>>10)
		h.problems = append(h.problems, e.served.Problem(e.served.Object.PathFields(p.Position).Whole, problem.TooManySettings, why))
		return []*model.Route{h.closedRule(e.served, p, match, why)}, 0
	}
	return routes, size
}

// closedRule answers 500, or for gRPC 503, which clients take for UNAVAILABLE.
func (b *Builder) closedRule(v *version, p *claim.Path, match model.Match, why string) *model.Route {
	return &model.Route{Match: match, Unavailable: why, Invalid: !p.GRPC, Profile: b.profile, Source: v.source(), Policies: p.Filters.OfPolicies().Names}
}

func (h *ruleBuild) ruleRoute(e *entry, p claim.Path, match model.Match) *model.Route {
	if why := cmp.Or(p.Broken, p.Filters.Invalid, p.Filters.OfPolicies().Closed, h.restrictions.Withheld); why != "" {
		return h.closedRule(e.served, &p, match, why)
	}
	p.Filters = h.restricted(p.Filters)
	p.Settings = h.ruleDefaults(&p)
	r := h.route(&candidate{entry: e, version: e.served, path: &p, value: p.Value}, match, nil)
	if namespace := p.Backend.Namespace; namespace != "" && namespace != r.Source.Namespace {
		r.Source.Service = namespace + "/" + r.Source.Service
	}
	if r.Unavailable == "" {
		r.Clients = h.openTo(h.restrictions.Clients)
	} else {
		r.Invalid = !p.GRPC && (r.Invalid || p.Backend.Invalid != "")
	}
	return r
}

// ruleMatch gives the match of a path. If a part of it cannot be run, it says why, and gives a vague match that does without that part.
func (h *ruleBuild) ruleMatch(v *version, p *claim.Path) (m model.Match, why string) {
	m, why = model.Match{Path: model.PathMatch{Type: model.PathPrefix, Value: p.Value}, When: p.When}, p.Unreadable
	refused := func(pattern string) bool {
		verdict := h.judgeRegex(v, p, pattern)
		why = cmp.Or(why, verdict)
		return verdict != ""
	}
	if slices.ContainsFunc(p.When.Values(), func(v model.ValueMatch) bool { return v.Type == model.ValueRegex }) {
		m.When = &model.Conditions{Method: p.When.Method, Headers: withoutRefused(p.When.Headers, refused), Query: withoutRefused(p.When.Query, refused)}
	}
	switch {
	case p.Exact:
		m.Path.Type = model.PathExact
	case !p.Regex:
	case refused(p.Value) || why != "":
		m.Path = model.PathMatch{Type: model.PathBeginning, Value: certainBeginning(p.Value)}
	default:
		m.Path.Type = model.PathRegex
	}
	m.Vague = why != ""
	return m, why
}

// warnOfDroppedHeaders reports matches on headers that nginx drops before any rule sees them.
func (h *ruleBuild) warnOfDroppedHeaders(v *version, p *claim.Path) {
	settings := h.options.Settings.HTTP
	if p.When == nil || settings != nil && settings.InvalidHeaders {
		return
	}
	for _, header := range p.When.Headers {
		setting := "headers.ignoreInvalid: false"
		switch odd := strings.Trim(header.Name, "abcdefghijklmnopqrstuvwxyz0123456789-_"); {
		case odd != "":
		case strings.Contains(header.Name, "_") && (settings == nil || !settings.Underscores):
			setting = "headers.underscores: true"
		default:
			continue
		}
		h.problems = append(h.problems, v.Warning(v.Object.PathFields(p.Position).Match+".headers", problem.DoubtfulInput, fmt.Sprintf(
			"no request matches, because the gateway drops the header %s; use a name of letters, digits and \"-\", or have the administrator set %s",
			problem.Quote(header.Name), setting)))
	}
}

func withoutRefused(values []model.ValueMatch, refused func(pattern string) bool) []model.ValueMatch {
	values = slices.Clone(values)
	for i, v := range values {
		if v.Type == model.ValueRegex && refused(v.Value) {
			values[i] = model.ValueMatch{Name: v.Name, Type: model.ValuePresent}
		}
	}
	return values
}

// certainBeginning is what all paths begin with that a pattern, valid or not, may be meant for.
func certainBeginning(pattern string) string {
	pattern = strings.TrimPrefix(pattern, "^")
	depth := 0
	for i := 0; i < len(pattern); i++ {
		switch pattern[i] {
		case '\\':
			i++
		case '(':
			depth++
		case ')':
			depth--
		case '|':
			if depth <= 0 {
				return "/"
			}
		}
	}
	if text := literalBeginning(pattern); strings.HasPrefix(text, "/") {
		return text
	}
	return "/"
}

// judgeRegex says why a pattern of a match cannot be run, or returns "".
func (h *ruleBuild) judgeRegex(v *version, p *claim.Path, pattern string) string {
	why, known := h.regexVerdict(pattern)
	if known && why != "" {
		h.problems = append(h.problems, v.Problem(v.Object.PathFields(p.Position).Match, problem.InvalidRegex,
			why+"; write a PCRE; until then the requests that it may be meant for fail"))
	}
	return why
}

// regexVerdict is a claim.RegexVerdict.
func (b *Builder) regexVerdict(pattern string) (why string, known bool) {
	for _, form := range regexForms(pattern) {
		switch verdict, checked := b.memory.verdicts[form]; {
		case !checked:
			return "the proxy has not yet checked the regular expressions of the match", false
		case verdict != "":
			return fmt.Sprintf("the regular expression %s is not accepted: %s", problem.Quote(redact.Pattern(pattern)), redact.Verdict(pattern, verdict)), true
		}
	}
	return "", true
}

// regexForms must both compile: "a)(b" does only within a group, and "\Qa" only without.
func regexForms(pattern string) []string { return []string{pattern, model.WholeRegex(pattern)} }

// rulePatterns lists what the proxy must check of the matches of some paths.
func rulePatterns(paths []claim.Path) []string {
	var patterns []string
	for i := range paths {
		for _, pattern := range paths[i].Regexes() {
			patterns = append(patterns, regexForms(pattern)...)
		}
	}
	return patterns
}
