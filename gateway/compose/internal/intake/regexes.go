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

// maxIdleVerdicts is how many verdicts on regexes that nobody writes any more are kept before they
// are swept.
const maxIdleVerdicts = 10_000

// regexProblems reports which regexes of the version the proxy has rejected.
func (st *Stage) regexProblems(v *versions.Version) []problem.Problem {
	if len(v.Regexes) == 0 {
		return nil
	}
	if v.Canary != nil {
		return st.patternProblems(v, claim.Pattern{Text: v.Canary.Pattern, Field: v.Object.Setting("canary-by-header-pattern").Field})
	}
	problems := st.patternProblems(v, v.Patterns...)
	if v.HasRules() {
		return problems // see judgeRegex
	}
	for i := range v.Hosts {
		for j := range v.Hosts[i].Paths {
			p := &v.Hosts[i].Paths[j]
			if verdict := st.RegexVerdicts[p.Value]; p.Regex && verdict != "" {
				problems = append(problems, v.Problem(v.Object.PathFields(p.Position).Match, problem.InvalidRegex, fmt.Sprintf(
					"the regular expression %s is not accepted: %s; write a PCRE", problem.Quote(p.Value), verdict)))
			}
		}
	}
	return problems
}

// rememberRegexes keeps a version whose regexes the proxy has accepted.
func (st *Stage) rememberRegexes(v *versions.Version) {
	if len(v.Regexes) > 0 {
		st.lastRegexes[v.ID()] = v
	}
}

// UnknownRegexes lists the patterns of our objects without a verdict, sorted.
func (st *Stage) UnknownRegexes() []string {
	unknown := map[string]struct{}{}
	st.eachPattern(func(pattern string) {
		if _, known := st.RegexVerdicts[pattern]; !known {
			unknown[pattern] = struct{}{}
		}
	})
	return slices.Sorted(maps.Keys(unknown))
}

// eachPattern visits the regexes of the versions that are served or wait to be.
func (st *Stage) eachPattern(visit func(string)) {
	for e := range st.Inputs.WithPatterns {
		if !e.Ours {
			continue
		}
		e.Parsed.EachPattern(visit)
		if e.Served != nil && e.Served != e.Parsed {
			e.Served.EachPattern(visit)
		}
	}
}

// ForgetRegexes sweeps verdicts that nobody needs once there are many.
func (st *Stage) ForgetRegexes() {
	if len(st.RegexVerdicts) <= maxIdleVerdicts {
		return
	}
	used := map[string]struct{}{}
	st.eachPattern(func(pattern string) { used[pattern] = struct{}{} })
	if len(st.RegexVerdicts) <= 2*len(used)+maxIdleVerdicts {
		return
	}
	maps.DeleteFunc(st.RegexVerdicts, func(pattern, _ string) bool {
		_, keep := used[pattern]
		return !keep
	})
}

// LearnRegexes takes the proxy's verdict on patterns of Result.UnknownRegexes: "" for one that compiles,
// else the error text. The next Build uses it.
func (st *Stage) LearnRegexes(verdicts map[string]string) {
	changed := map[string]bool{}
	for pattern, verdict := range verdicts {
		if old, known := st.RegexVerdicts[pattern]; !known || old != verdict {
			st.RegexVerdicts[pattern] = verdict
			changed[pattern] = true
		}
	}
	st.shareRegexVerdicts()
	for e := range st.Inputs.WithPatterns {
		learn := func(pattern string) {
			if changed[pattern] {
				st.Inputs.Unsettled[e] = struct{}{}
			}
		}
		e.Parsed.EachPattern(learn)
		if e.Served != nil {
			e.Served.EachPattern(learn)
		}
	}
}

// rulesHeldBack says why a regular expression of the rules cannot be run, or returns "".
func (st *Stage) rulesHeldBack(v *versions.Version) string {
	for _, pattern := range v.Patterns {
		switch verdict, known := st.RegexVerdicts[pattern.Text]; {
		case !known:
			return "the proxy has not yet checked the regular expressions of the annotations"
		case verdict != "":
			return "a regular expression of the annotations is not accepted: " + redact.Verdict(pattern.Text, verdict)
		}
	}
	return ""
}

func (st *Stage) patternProblems(v *versions.Version, patterns ...claim.Pattern) []problem.Problem {
	var problems []problem.Problem
	for _, pattern := range patterns {
		if verdict := st.RegexVerdicts[pattern.Text]; verdict != "" {
			problems = append(problems, v.Problem(pattern.Field, problem.InvalidRegex, fmt.Sprintf(
				"the regular expression %s is not accepted: %s; write a PCRE", problem.Quote(redact.Pattern(pattern.Text)),
				redact.Verdict(pattern.Text, verdict))))
		}
	}
	return problems
}
