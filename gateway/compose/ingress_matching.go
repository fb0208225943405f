package compose

import (
	"cmp"
	"regexp"
	"slices"
	"strings"

	"headgate/gateway/model"
)

// matching is how the path of a candidate is compared with that of a request.
type matching string

const (
	// byElement is what Kubernetes says: Exact, or Prefix by path element.
	byElement matching = ""
	// byPattern runs the path as the regular expression that its object wants.
	byPattern matching = "pattern"
	// byText takes the path letter by letter, as a beginning and without regard to case: what ingress-nginx makes of a
	// path that is not a regular expression in a host of regular expressions.
	byText matching = "text"
	// byBeginning closes what begins as a regular expression does that cannot be run.
	byBeginning matching = "beginning"
)

// Parts of patterns.
const (
	matchCase = `(?-i)`
	orBelow   = `(?:/|\z)`
)

// arrange puts the candidates of a host into matching order and says how each is compared. Without regular expressions that is
// what Kubernetes says. With them ingress-nginx compares all paths of the host as such; here the older paths of namespaces
// that did not ask for it stay as they are (elders).
func (h *ingressBuild) arrange(candidates []candidate) []candidate {
	var regexes influence
	for i := range candidates {
		if candidates[i].path.Regex {
			regexes.add(candidates[i].entry)
		}
	}
	if !regexes.any() {
		slices.SortFunc(candidates, comparePaths)
		return candidates
	}
	h.regex = true
	turned := slices.ContainsFunc(candidates, h.turnsHost)
	var elders, others []candidate
	for _, c := range candidates {
		// A default backend serves what no path matches: it keeps nothing from a regular expression.
		if !c.path.IsFallback() && !regexes.reaches(c.entry) {
			elders = append(elders, c)
			if !c.guarded() {
				continue
			}
			c.twin = true // ingress-nginx keeps /ADMIN closed as well
		}
		if twin, ok := h.lookalike(c, turned); ok {
			others = append(others, twin)
		}
		h.compareAsRegex(&c, turned)
		others = append(others, c)
	}
	if slices.ContainsFunc(elders, func(c candidate) bool { return !c.path.Exact }) {
		// An Exact path goes before the Prefix of an elder, too.
		for i := range others {
			if c := &others[i]; c.path.Exact && !c.path.Regex && !c.twin {
				c.twin = true
				elders = append(elders, candidate{entry: c.entry, version: c.version, path: c.path, value: c.value})
			}
		}
	}
	others = h.dropCovered(elders, others)
	keepExactBesidePrefix(others)
	yieldToOlder(others)
	others = h.dropEqualPatterns(others)
	slices.SortStableFunc(others, compareRegexes)
	slices.SortFunc(elders, comparePaths)
	h.elders = len(elders) > 0
	exact := 0
	for exact < len(elders) && elders[exact].path.Exact {
		exact++
	}
	return slices.Concat(elders[:exact], others, elders[exact:])
}

// turnsHost reports whether a candidate makes the host one of regular expressions for its neighbours: it is served as one, or is closed
// for an access control that ingress-nginx serves.
func (h *ingressBuild) turnsHost(c candidate) bool {
	return c.path.Regex && (c.entry.closed == "" || c.guarded()) && h.heldBack(c.path) == ""
}

// guarded reports whether the path is to keep people out.
func (c *candidate) guarded() bool { return c.version.Withheld != "" || c.version.hasGuards() }

// compareAsRegex says how a path is compared beside regular expressions. Where none of them is served (turned is false), its
// neighbours match what they match without them.
func (h *ingressBuild) compareAsRegex(c *candidate, turned bool) {
	c.text = c.path.Value
	text := regexp.QuoteMeta(c.text)
	trimmed := regexp.QuoteMeta(withoutSlash(c.text))
	switch {
	case c.path.Regex && h.heldBack(c.path) != "":
		c.matching, c.text = byBeginning, literalBeginning(c.text)
		c.pattern = regexp.QuoteMeta(c.text)
	case c.path.Regex:
		c.matching, c.pattern = byPattern, c.text
	case turned || c.entry.closed != "": // what ingress-nginx would have kept closed stays so
		c.matching, c.pattern = byText, text
		if !c.path.Exact && trimmed != text && trimmed != "/" {
			c.pattern = trimmed + orBelow // a Prefix /a/ serves /a, too
		}
	case c.path.Exact:
		c.matching, c.pattern = byText, matchCase+text+`\z`
	case trimmed == "/":
		c.matching, c.pattern = byText, trimmed
	default:
		c.matching, c.pattern = byText, matchCase+trimmed+orBelow
	}
}

// lookalike gives the regular expression that ingress-nginx makes of a path with special characters once the host has another one. The
// path also stays what it is letter by letter. One that is not open to everybody is closed until the proxy has judged it.
func (h *ingressBuild) lookalike(c candidate, turned bool) (candidate, bool) { //nolint:revive // flag-parameter: a property of the host
	keepsOut := c.entry.closed != "" || c.entry.clients != nil || c.guarded()
	verdict, known := h.memory.verdicts[c.path.Value]
	if c.path.Regex || c.path.Plain() || verdict != "" || (!keepsOut && (!turned || !known)) {
		return candidate{}, false
	}
	asRegex := *c.path
	asRegex.Regex = true
	c.path, c.twin = &asRegex, true
	h.compareAsRegex(&c, turned)
	return c, true
}

// dropCovered leaves out regular expressions that could never match: what they begin with belongs to an elder.
func (h *ingressBuild) dropCovered(elders, others []candidate) []candidate {
	prefixes := map[string]candidate{}
	for _, c := range elders {
		if !c.path.Exact {
			prefixes[c.value] = c
		}
	}
	if len(prefixes) == 0 {
		return others
	}
	return slices.DeleteFunc(others, func(c candidate) bool {
		if c.matching != byPattern {
			return false
		}
		beginning := literalBeginning(c.path.Value)
		owner, covered := prefixes[withoutSlash(beginning)]
		if covered = covered && strings.HasSuffix(beginning, "/"); covered && !c.twin {
			h.lose(c, owner)
		}
		return covered
	})
}

// keepExactBesidePrefix lets an Exact path match nothing but itself where the host has the same path as a Prefix: as beginnings
// they would be one, and what is closed under the one would be open by the other.
func keepExactBesidePrefix(candidates []candidate) {
	prefixes := map[string]*candidate{} // the oldest of each that can be run, if any can
	for i := range candidates {
		c := &candidates[i]
		known := prefixes[c.path.Value]
		if !c.path.Exact && (known == nil || (known.matching == byBeginning && c.matching != byBeginning)) {
			prefixes[c.path.Value] = c
		}
	}
	for i := range candidates {
		c := &candidates[i]
		prefix := prefixes[c.path.Value]
		if prefix == nil || !c.path.Exact || c.matchesItselfOnly() || c.matching == byBeginning || (c.matching == byPattern && !c.path.Plain()) {
			continue
		}
		closed := c.entry.closed != "" || c.guarded() && !prefix.guarded()
		if closed && c.matching == byPattern && (prefix.matching == byBeginning || compareAge(c.entry, prefix.entry) < 0) {
			continue // a closed regular expression keeps all that it matches
		}
		c.pattern += `\z`
		if !closed && !strings.HasPrefix(c.pattern, matchCase) {
			c.pattern = matchCase + c.pattern // /A is not its own
		}
	}
}

// matchesItselfOnly reports whether the path is not a beginning of others.
func (c *candidate) matchesItselfOnly() bool {
	return c.path.Exact && strings.HasSuffix(c.pattern, `\z`)
}

// yieldToOlder lets a regular expression that cannot be run close no path that an older object of another namespace has: it
// comes after the one that covers its beginning.
func yieldToOlder(candidates []candidate) {
	if !slices.ContainsFunc(candidates, func(c candidate) bool { return c.matching == byBeginning }) {
		return
	}
	owners := map[string][]*entry{}
	for i := range candidates {
		if c := &candidates[i]; c.matching != byBeginning && !c.matchesItselfOnly() {
			key := strings.ToLower(c.text)
			owners[key] = append(owners[key], c.entry)
		}
	}
	for i := range candidates {
		c := &candidates[i]
		trimmed := withoutSlash(c.text)
		if c.matching == byBeginning && slices.ContainsFunc(owners[strings.ToLower(trimmed)], func(e *entry) bool {
			return e.parsed.Meta.Namespace != c.entry.parsed.Meta.Namespace && compareAge(e, c.entry) < 0
		}) {
			c.text = trimmed
		}
	}
}

// dropEqualPatterns keeps the first of the paths that become the same regular expression: the others
// could never match. One that cannot be run keeps nobody's place.
func (h *ingressBuild) dropEqualPatterns(candidates []candidate) []candidate {
	owners := make(map[string]candidate, len(candidates))
	for _, c := range candidates {
		if owner, taken := owners[c.pattern]; !taken || (owner.matching == byBeginning && c.matching != byBeginning) {
			owners[c.pattern] = c
		}
	}
	return slices.DeleteFunc(candidates, func(c candidate) bool {
		owner := owners[c.pattern]
		if owner.path == c.path && owner.entry == c.entry && owner.twin == c.twin {
			return false
		}
		if !c.path.IsFallback() && c.matching != byBeginning && !c.twin {
			h.lose(c, owner)
		}
		return true
	})
}

// compareRegexes puts regexes into matching order: by length, then by text, both falling, as in
// ingress-nginx; it measures what the user wrote.
func compareRegexes(a, b candidate) int {
	return cmp.Or(
		cmp.Compare(len(b.text), len(a.text)),
		falseFirst(a.matching == byBeginning, b.matching == byBeginning),
		cmp.Compare(b.text, a.text),
		falseFirst(!a.path.Exact, !b.path.Exact))
}

func falseFirst(a, b bool) int {
	switch {
	case a == b:
		return 0
	case b:
		return -1
	}
	return 1
}

// comparePaths puts paths into matching order: exact ones, then prefixes, the longer first.
func comparePaths(a, b candidate) int {
	switch {
	case a.path.Exact && b.path.Exact:
		return cmp.Compare(a.value, b.value)
	case a.path.Exact:
		return -1
	case b.path.Exact:
		return 1
	}
	return cmp.Or(cmp.Compare(len(b.value), len(a.value)), cmp.Compare(a.value, b.value))
}

func (h *ingressBuild) match(c *candidate) model.PathMatch {
	switch {
	case c.matching != byElement && h.elders:
		return model.PathMatch{Type: model.PathRegex, Value: c.pattern, Under: c.under()}
	case c.matching != byElement:
		return model.PathMatch{Type: model.PathRegex, Value: c.pattern}
	case c.path.Exact:
		return model.PathMatch{Type: model.PathExact, Value: c.value}
	}
	return model.PathMatch{Type: model.PathPrefix, Value: c.value}
}

// under is where a regular expression may go before an elder: below the text that it begins with.
func (c *candidate) under() string {
	switch {
	case c.matching == byPattern:
		return model.Lower(literalBeginning(c.path.Value))
	case c.matching == byBeginning || c.path.Exact:
		return model.Lower(c.text)
	}
	return model.Lower(strings.TrimRight(c.text, "/")) + "/"
}
