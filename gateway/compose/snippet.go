package compose

import (
	"fmt"

	"headgate/gateway/claim"
	"headgate/gateway/filter/errorpages"
	"headgate/gateway/filter/snippet"
	"headgate/gateway/model"
	"headgate/gateway/problem"
	"headgate/gateway/redact"
)

// replaceSnippet puts a filter in the place of the one that the routes of an object share.
func replaceSnippet(r *model.Route, f snippet.Filter) {
	r.Filters = append(withoutKind(r.Filters, f.Kind()), f)
}

// answerWithoutBackend lets the snippets of a path answer although its Service is missing, as is usual for an Ingress that only
// redirects. It reports whether there are such snippets.
func (h *hostBuild) answerWithoutBackend(c *candidate, r *model.Route) bool {
	f, _ := model.FilterOf[snippet.Filter](r.Filters)
	if !f.Routes || c.path.Backend.Invalid != "" {
		return false
	}
	f.NoBackend, r.Profile = true, h.profile
	replaceSnippet(r, f)
	h.open(c, r)
	return true
}

// completeSnippet gives the filter its path. It comes after the error pages, whose statuses it adds to.
func (h *hostBuild) completeSnippet(c *candidate, r *model.Route) {
	f, found := model.FilterOf[snippet.Filter](r.Filters)
	if !found {
		return
	}
	f.Path, f.PathType = withoutSlash(c.path.Value), r.Match.Path.Type
	if f.PathType == model.PathRegex {
		f.Path = withoutSlash(literalBeginning(c.path.Value))
	}
	replaceSnippet(r, f)
	p := &r.Profile
	p.Tuning, p.ErrorPages = f.Tuning, model.NewStatuses(append(p.ErrorPages.List(), f.Statuses...))
	if f.Intercept != 0 {
		p.InterceptErrors = f.Intercept == model.ToggleOn && p.ErrorPages != ""
	}
	if _, has := model.FilterOf[errorpages.Filter](r.Filters); !has && p.InterceptErrors {
		r.Filters = append(r.Filters, errorpages.Filter{}) // it tells a time-out from a 502
	}
}

// rulesHeldBack says why a regular expression of the rules cannot be run, or returns "".
func (b *Builder) rulesHeldBack(v *version) string {
	for _, pattern := range v.Patterns {
		switch verdict, known := b.memory.verdicts[pattern.Text]; {
		case !known:
			return "the proxy has not yet checked the regular expressions of the annotations"
		case verdict != "":
			return "a regular expression of the annotations is not accepted: " + redact.Verdict(pattern.Text, verdict)
		}
	}
	return ""
}

func (b *Builder) patternProblems(v *version, patterns ...claim.Pattern) []problem.Problem {
	var problems []problem.Problem
	for _, pattern := range patterns {
		if verdict := b.memory.verdicts[pattern.Text]; verdict != "" {
			problems = append(problems, v.Problem(pattern.Field, problem.InvalidRegex, fmt.Sprintf(
				"the regular expression %s is not accepted: %s; write a PCRE", problem.Quote(redact.Pattern(pattern.Text)), redact.Verdict(pattern.Text, verdict))))
		}
	}
	return problems
}
