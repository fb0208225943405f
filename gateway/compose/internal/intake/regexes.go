package intake

import (
	"fmt"
	"maps"
	"slices"

	"headgate/gateway/claim"
	"headgate/gateway/compose/internal/versions"
	"headgate/gateway/problem"
	"headgate/gateway/redact"
)

// nginx runs regexes with PCRE, so the proxy validates each pattern before it is served. Its result is called a verdict: the compile
// error, or "" for a valid pattern. RegexVerdicts caches the verdicts.
//
// A versions.Version is one parsed version of an Ingress or a route. For each object e in st.Inputs.WithRegexes, e.Parsed is its newest
// version, and e.Served is the version in use. They differ, for example, while an edit has an invalid regex.

// maxIdleVerdicts is how many unused verdicts may accumulate before they are evicted.
const maxIdleVerdicts = 10_000

// regexProblems reports which regexes of the version the proxy has rejected.
func (st *Stage) regexProblems(v *versions.Version) []problem.Problem {
	if len(v.Regexes) == 0 {
		return nil
	}
	if v.Canary != nil { // The only regex that a canary runs is its header pattern.
		setting := v.Object.Setting("canary-by-header-pattern")
		return st.patternProblems(v, claim.Pattern{Text: v.Canary.Pattern, Field: setting.Field})
	}
	problems := st.patternProblems(v, v.SnippetPatterns...) // the regexes in annotations
	if v.IsHTTPOrGRPCRoute() {                              // The object is an HTTPRoute or a GRPCRoute.
		return problems // The Gateway API translator reports invalid regexes in route matches.
	}
	for i := range v.Hosts {
		for j := range v.Hosts[i].Paths {
			p := &v.Hosts[i].Paths[j]
			verdict := st.RegexVerdicts[p.Value]
			if p.Regex && verdict != "" {
				field := v.Object.PathFields(p.Position).Match // where the path is in the manifest
				message := fmt.Sprintf("the regular expression %s is not accepted: %s; write a PCRE", problem.Quote(p.Value), verdict)
				problems = append(problems, v.Problem(field, problem.InvalidRegex, message))
			}
		}
	}
	return problems
}

// rememberRegexes records a version as the latest one whose regexes are all valid.
func (st *Stage) rememberRegexes(v *versions.Version) {
	if len(v.Regexes) > 0 {
		st.lastVersionWithValidRegexes[v.ID()] = v
	}
}

// UnknownRegexes lists the patterns that the proxy has not validated yet, sorted.
func (st *Stage) UnknownRegexes() []string {
	unknown := map[string]struct{}{}
	st.eachPattern(func(pattern string) {
		if _, known := st.RegexVerdicts[pattern]; !known {
			unknown[pattern] = struct{}{}
		}
	})
	return slices.Sorted(maps.Keys(unknown))
}

// eachPattern visits the regexes in the newest and the served version of each object that is meant for this gateway.
func (st *Stage) eachPattern(visit func(string)) {
	for e := range st.Inputs.WithRegexes {
		if !e.Ours {
			continue
		}
		e.Parsed.EachPattern(visit)
		if e.Served != nil && e.Served != e.Parsed {
			e.Served.EachPattern(visit)
		}
	}
}

// EvictUnusedRegexVerdicts evicts the unused verdicts once there are too many.
func (st *Stage) EvictUnusedRegexVerdicts() {
	if len(st.RegexVerdicts) <= maxIdleVerdicts {
		return
	}
	used := map[string]struct{}{}
	st.eachPattern(func(pattern string) { used[pattern] = struct{}{} })
	// Let the slack grow with the number of patterns in use, so that evictions stay rare.
	if len(st.RegexVerdicts) <= 2*len(used)+maxIdleVerdicts {
		return
	}
	maps.DeleteFunc(st.RegexVerdicts, func(pattern, _ string) bool {
		_, keep := used[pattern]
		return !keep
	})
}

// LearnRegexes stores new verdicts, and marks the objects that use those patterns for the next build.
func (st *Stage) LearnRegexes(verdicts map[string]string) {
	changed := map[string]bool{}
	for pattern, verdict := range verdicts {
		if old, known := st.RegexVerdicts[pattern]; !known || old != verdict {
			st.RegexVerdicts[pattern] = verdict
			changed[pattern] = true
		}
	}
	st.shareRegexVerdicts() // The Gateway API translator needs them too.
	for e := range st.Inputs.WithRegexes {
		markIfChanged := func(pattern string) {
			if changed[pattern] {
				st.Inputs.DirtyEntries[e] = struct{}{}
			}
		}
		e.Parsed.EachPattern(markIfChanged)
		if e.Served != nil {
			e.Served.EachPattern(markIfChanged)
		}
	}
}

// annotationRegexError explains why a regex in an annotation, such as a snippet, cannot be run, or returns "".
func (st *Stage) annotationRegexError(v *versions.Version) string {
	for _, pattern := range v.SnippetPatterns {
		verdict, known := st.RegexVerdicts[pattern.Text]
		switch {
		case !known:
			return "the proxy has not yet checked the regular expressions of the annotations"
		case verdict != "":
			return "a regular expression of the annotations is not accepted: " + redact.RegexError(pattern.Text, verdict)
		}
	}
	return ""
}

// patternProblems reports each of the patterns that the proxy has rejected. It redacts them, because an annotation may contain a secret.
func (st *Stage) patternProblems(v *versions.Version, patterns ...claim.Pattern) []problem.Problem {
	var problems []problem.Problem
	for _, pattern := range patterns {
		if verdict := st.RegexVerdicts[pattern.Text]; verdict != "" {
			quoted := problem.Quote(redact.Pattern(pattern.Text))
			reason := redact.RegexError(pattern.Text, verdict)
			message := fmt.Sprintf("the regular expression %s is not accepted: %s; write a PCRE", quoted, reason)
			problems = append(problems, v.Problem(pattern.Field, problem.InvalidRegex, message))
		}
	}
	return problems
}
