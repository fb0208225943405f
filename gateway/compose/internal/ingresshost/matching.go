package ingresshost

import (
	"cmp"
	"regexp"
	"slices"
	"strings"

	"headgate/gateway/claim"
	"headgate/gateway/compose/internal/core"
	"headgate/gateway/compose/internal/routing"
	"headgate/gateway/compose/internal/urlmatch"
	"headgate/gateway/model"
)

// This file decides how, and in which order, the Ingress paths of one hostname are matched. Each path is a candidate, with these fields:
//
//   - Path is the path as the user wrote it. Value is its text, without the trailing slash of a Prefix.
//   - Entry is the build state of the path's Ingress. If the entry has a reason to be "closed", all of its paths return 503.
//   - Version is the version of the Ingress that is served. While the newest version is invalid, that is the last good version.
//   - matching, pattern (the regex that is run), sortKey and duplicate are the results, which orderPaths sets.
//
// Where two paths conflict, the older Ingress wins, and recordLoss reports the conflict on the other Ingress.

// matching says how an Ingress path is compared with the path of a request.
type matching string

const (
	// byElement is standard Kubernetes matching: Exact, or Prefix by path element.
	byElement matching = ""
	// byPattern runs the path as a regex, as its Ingress requests.
	byPattern matching = "pattern"
	// byText matches the path literally, as a case-insensitive string prefix. ingress-nginx treats ordinary paths this way once the host
	// has any regex.
	byText matching = "text"
	// byLiteralPrefix stands in for a regex that cannot be run. It rejects all requests that start with the regex's literal prefix.
	// For example, the stand-in for the invalid regex "/shop/(" rejects the requests below /shop/.
	byLiteralPrefix matching = "beginning"
)

// endOfSegment matches a slash or the end of the path.
const endOfSegment = `(?:/|\z)`

// orderPaths sorts the paths of a host into matching order, and decides how each is matched.
//
// Without regexes, it follows the Kubernetes rules. With any regex, ingress-nginx switches the whole host to "regex mode", and treats
// every path as a regex. headgate does the same, except that older paths of other namespaces are "unaffected" and keep their normal
// matching. A path that must match in two ways is added a second time, as a duplicate.
//
// For example, the namespace shop has the Prefix /cart. Later, the namespace blog adds the regex /posts/[0-9]+ and the Prefix /about.
// /about now also matches /ABOUT-us, whereas /cart is unaffected.
func (ib *ingressBuild) orderPaths(candidates []candidate) []candidate {
	// Collect the Ingresses that have regexes. They affect their own namespaces and all younger Ingresses.
	var regexes hostWideSetting
	for i := range candidates {
		if candidates[i].Path.Regex {
			regexes.add(candidates[i].Entry)
		}
	}
	if !regexes.isEnabled() {
		slices.SortFunc(candidates, comparePaths)
		return candidates
	}
	ib.hasRegexes = true
	regexMode := slices.ContainsFunc(candidates, ib.enablesRegexMode)
	// Split the paths into the unaffected ones and those that are matched by a regex.
	var unaffected, regexPaths []candidate
	for _, c := range candidates {
		// A default backend gets only unmatched requests, so it must not take precedence over a regex.
		if !c.Path.IsFallback() && !regexes.appliesTo(c.Entry) {
			unaffected = append(unaffected, c)
			// Only a protected path also gets a duplicate. A path that is exempt from the login gets none, because a wider match would
			// exempt more requests.
			if !c.isProtected() || c.Path.SkipsLogin() {
				continue
			}
			c.duplicate = true // ingress-nginx would also protect /ADMIN, so add a case-insensitive duplicate.
		}
		if asRegex, ok := ib.implicitRegex(c, regexMode); ok {
			regexPaths = append(regexPaths, asRegex)
		}
		ib.convertToRegex(&c, regexMode)
		regexPaths = append(regexPaths, c)
	}
	if slices.ContainsFunc(unaffected, func(c candidate) bool { return !c.Path.Exact }) {
		// An Exact path must still win over an unaffected Prefix, so also add it with normal matching.
		for i := range regexPaths {
			c := &regexPaths[i]
			if c.Path.Exact && !c.Path.Regex && !c.duplicate {
				c.duplicate = true
				unaffected = append(unaffected, candidate{
					ClaimedPath: routing.ClaimedPath{Entry: c.Entry, Version: c.Version, Path: c.Path, Value: c.Value},
				})
			}
		}
	}
	// Resolve the overlaps that the conversion to regexes has created.
	regexPaths = ib.dropCoveredRegexes(unaffected, regexPaths)
	anchorExactPaths(regexPaths)
	sortStandInsAfterOlderPaths(regexPaths)
	regexPaths = ib.dropEqualPatterns(regexPaths)
	slices.SortStableFunc(regexPaths, compareRegexes)
	slices.SortFunc(unaffected, comparePaths)
	ib.hasUnaffectedPaths = len(unaffected) > 0
	// The final order is: unaffected Exact paths, regexes, unaffected Prefix paths.
	exactCount := 0
	for exactCount < len(unaffected) && unaffected[exactCount].Path.Exact {
		exactCount++
	}
	return slices.Concat(unaffected[:exactCount], regexPaths, unaffected[exactCount:])
}

// enablesRegexMode reports whether a path switches the host's other paths to regex mode. The path must be a valid regex.
// The regex of a closed Ingress counts only if that Ingress has access control, because ingress-nginx would have served such an Ingress.
func (ib *ingressBuild) enablesRegexMode(c candidate) bool {
	if !c.Path.Regex {
		return false
	}
	if c.Entry.ClosedReason != "" && !c.isProtected() {
		return false
	}
	return ib.WhyUnmatchable(c.Path) == "" && !ib.hasOnlyOutdatedRegexes(c)
}

// hasOnlyOutdatedRegexes reports whether only the last good version of the candidate's Ingress has regular expressions on this host. They
// must no longer enable regex mode, which makes the paths of other Ingresses match more requests. For example, a request for
// /admin/publish normally goes to the protected Prefix /admin. In regex mode, it would go to the public Prefix /admin/pub instead.
func (ib *ingressBuild) hasOnlyOutdatedRegexes(c candidate) bool {
	if !c.Path.Withdrawn { // The newest version still has this path.
		return false
	}
	newest := c.Entry.Newest.Host(ib.key)
	return newest == nil || !slices.ContainsFunc(newest.Paths, func(p claim.Path) bool { return p.Regex })
}

// isProtected reports whether the path's Ingress has access control, even if that cannot be enforced.
func (c *candidate) isProtected() bool {
	hasUnenforceableAccessControl := c.Version.FailClosedReason != ""
	return hasUnenforceableAccessControl || c.Version.HasGuards() // A guard is an access check, such as a login.
}

// convertToRegex sets the pattern for a path in a host that has regexes. If none of those regexes is in effect (regexMode is false),
// an ordinary path gets a pattern that is equivalent to its normal matching.
func (ib *ingressBuild) convertToRegex(c *candidate, regexMode bool) {
	c.sortKey = c.Path.Value
	quoted := regexp.QuoteMeta(c.sortKey)
	quotedWithoutSlash := regexp.QuoteMeta(urlmatch.TrimTrailingSlashes(c.sortKey))
	switch {
	case c.Path.Regex && ib.WhyUnmatchable(c.Path) != "":
		c.matching = byLiteralPrefix
		c.sortKey = urlmatch.LiteralPrefix(c.sortKey)
		c.pattern = regexp.QuoteMeta(c.sortKey)
	case c.Path.Regex:
		c.matching = byPattern
		c.pattern = c.sortKey
	case regexMode || c.Entry.ClosedReason != "": // A closed path blocks all requests that it would match in ingress-nginx.
		c.matching = byText
		c.pattern = quoted
		hasTrailingSlash := quotedWithoutSlash != quoted && quotedWithoutSlash != "/"
		if !c.Path.Exact && hasTrailingSlash {
			c.pattern = quotedWithoutSlash + endOfSegment // a Prefix /a/ serves /a, too
		}
	// The remaining cases imitate Kubernetes matching. The prefix MatchCase makes a pattern case-sensitive.
	case c.Path.Exact:
		c.matching = byText
		c.pattern = urlmatch.MatchCase + quoted + `\z`
	case quotedWithoutSlash == "/":
		c.matching = byText
		c.pattern = quotedWithoutSlash
	default:
		c.matching = byText
		c.pattern = urlmatch.MatchCase + quotedWithoutSlash + endOfSegment
	}
}

// implicitRegex handles a path with special characters, such as /v[0-9], whose Ingress does not enable regexes. In regex mode,
// ingress-nginx runs it as a regex anyway, so this returns a duplicate that does the same. The original still matches literally. If
// the path restricts access, the duplicate is closed until the proxy has validated the pattern.
func (ib *ingressBuild) implicitRegex(c candidate, regexMode bool) (candidate, bool) {
	// The path restricts access if it is closed, has an IP list, or has other access control.
	restrictsAccess := c.Entry.ClosedReason != "" || c.Entry.AllowedClients != nil || c.isProtected()
	compileError, validated := ib.RegexVerdicts[c.Path.Value]
	// There is nothing to add if the path is a regex already, has no special characters, or does not compile.
	isImplicitRegex := !c.Path.Regex && !c.Path.HasOnlyPlainCharacters() && compileError == ""
	// A public path gets its duplicate only in regex mode, and only after the proxy has validated the pattern.
	neededIfPublic := regexMode && validated
	isNeeded := restrictsAccess || neededIfPublic
	if !isImplicitRegex || !isNeeded {
		return candidate{}, false
	}
	asRegex := *c.Path
	asRegex.Regex = true
	c.Path = &asRegex
	c.duplicate = true
	ib.convertToRegex(&c, regexMode)
	return c, true
}

// dropCoveredRegexes removes the regexes that could never match, because an unaffected Prefix path owns their literal prefix.
func (ib *ingressBuild) dropCoveredRegexes(unaffected, regexPaths []candidate) []candidate {
	prefixes := map[string]candidate{}
	for _, c := range unaffected {
		if !c.Path.Exact {
			prefixes[c.Value] = c
		}
	}
	if len(prefixes) == 0 {
		return regexPaths
	}
	return slices.DeleteFunc(regexPaths, func(c candidate) bool {
		if c.matching != byPattern {
			return false
		}
		literalPrefix := urlmatch.LiteralPrefix(c.Path.Value)
		owner, covered := prefixes[urlmatch.TrimTrailingSlashes(literalPrefix)]
		covered = covered && strings.HasSuffix(literalPrefix, "/") // The Prefix /a covers "/a/.*", but not "/a.*".
		if covered && !c.duplicate {
			ib.recordLoss(c, owner)
		}
		return covered
	})
}

// anchorExactPaths makes an Exact path match only itself if the host also has the same path as a Prefix. In regex mode both would
// otherwise become the same pattern, and one could expose the requests that the other protects.
func anchorExactPaths(candidates []candidate) {
	prefixes := map[string]*candidate{} // For each path, the oldest Prefix; a valid regex is preferred.
	for i := range candidates {
		c := &candidates[i]
		known := prefixes[c.Path.Value]
		if c.Path.Exact {
			continue
		}
		if known == nil || c.supersedesStandIn(known) {
			prefixes[c.Path.Value] = c
		}
	}
	for i := range candidates {
		c := &candidates[i]
		prefix := prefixes[c.Path.Value]
		if prefix == nil || !c.Path.Exact {
			continue
		}
		// Skip the path if it has an anchor already, stands in for an invalid regex, or is a regex with special characters, whose
		// meaning an anchor would change.
		hasRegexSyntax := c.matching == byPattern && !c.Path.HasOnlyPlainCharacters()
		if c.matchesItselfOnly() || c.matching == byLiteralPrefix || hasRegexSyntax {
			continue
		}
		onlyExactIsProtected := c.isProtected() && !prefix.isProtected()
		isStricter := c.Entry.ClosedReason != "" || onlyExactIsProtected
		// An Exact path is itself run as a regex if its Ingress enables regexes. An anchor would hand some of its requests to the less
		// strict Prefix. So it stays unanchored if the Prefix is an invalid regex or belongs to a younger Ingress.
		if isStricter && c.matching == byPattern {
			if prefix.matching == byLiteralPrefix || core.CompareAge(c.Entry, prefix.Entry) < 0 {
				continue
			}
		}
		c.pattern += `\z`
		if !isStricter && !strings.HasPrefix(c.pattern, urlmatch.MatchCase) {
			c.pattern = urlmatch.MatchCase + c.pattern // Match case-sensitively, so that /a does not take /A.
		}
	}
}

// supersedesStandIn reports whether c is a valid path, while other only stands in for an invalid regex.
func (c *candidate) supersedesStandIn(other *candidate) bool {
	return other.matching == byLiteralPrefix && c.matching != byLiteralPrefix
}

// matchesItselfOnly reports whether the path is Exact and its pattern is anchored at the end.
func (c *candidate) matchesItselfOnly() bool {
	return c.Path.Exact && strings.HasSuffix(c.pattern, `\z`)
}

// sortStandInsAfterOlderPaths keeps an invalid regex from blocking an older path of another namespace. For example, "/shop/(" would block
// /shop/, so its sort key is shortened to make it sort after the older /shop.
func sortStandInsAfterOlderPaths(candidates []candidate) {
	if !slices.ContainsFunc(candidates, func(c candidate) bool { return c.matching == byLiteralPrefix }) {
		return
	}
	// Index the Ingresses of the valid paths that match more than one URL path.
	owners := map[string][]*core.Entry{}
	for i := range candidates {
		if c := &candidates[i]; c.matching != byLiteralPrefix && !c.matchesItselfOnly() {
			key := strings.ToLower(c.sortKey)
			owners[key] = append(owners[key], c.Entry)
		}
	}
	for i := range candidates {
		c := &candidates[i]
		if c.matching != byLiteralPrefix {
			continue
		}
		isOlderInOtherNamespace := func(e *core.Entry) bool {
			return e.Parsed.Meta.Namespace != c.Entry.Parsed.Meta.Namespace && core.CompareAge(e, c.Entry) < 0
		}
		trimmed := urlmatch.TrimTrailingSlashes(c.sortKey)
		if slices.ContainsFunc(owners[strings.ToLower(trimmed)], isOlderInOtherNamespace) {
			c.sortKey = trimmed
		}
	}
}

// dropEqualPatterns keeps only the first of the paths that have the same pattern, because the others could never match. A stand-in for
// an invalid regex always loses to a valid path.
func (ib *ingressBuild) dropEqualPatterns(candidates []candidate) []candidate {
	winnerByPattern := make(map[string]candidate, len(candidates))
	for _, c := range candidates {
		owner, taken := winnerByPattern[c.pattern]
		if !taken || c.supersedesStandIn(&owner) {
			winnerByPattern[c.pattern] = c
		}
	}
	return slices.DeleteFunc(candidates, func(c candidate) bool {
		owner := winnerByPattern[c.pattern]
		if owner.Path == c.Path && owner.Entry == c.Entry && owner.duplicate == c.duplicate { // c is the winner itself.
			return false
		}
		// Report only the paths that the user wrote and that could have been served.
		if !c.Path.IsFallback() && c.matching != byLiteralPrefix && !c.duplicate {
			ib.recordLoss(c, owner)
		}
		return true
	})
}

// compareRegexes sorts regexes as ingress-nginx does: by length and then by text, both descending. It compares the paths as the user
// wrote them.
func compareRegexes(a, b candidate) int {
	return cmp.Or(
		cmp.Compare(len(b.sortKey), len(a.sortKey)),
		falseFirst(a.matching == byLiteralPrefix, b.matching == byLiteralPrefix), // valid paths before stand-ins
		cmp.Compare(b.sortKey, a.sortKey),
		falseFirst(!a.Path.Exact, !b.Path.Exact)) // Exact before Prefix
}

// falseFirst compares two booleans so that false sorts before true.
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
	case a.Path.Exact && b.Path.Exact:
		return cmp.Compare(a.Value, b.Value)
	case a.Path.Exact:
		return -1
	case b.Path.Exact:
		return 1
	}
	return cmp.Or(cmp.Compare(len(b.Value), len(a.Value)), cmp.Compare(a.Value, b.Value))
}

// pathMatch converts a candidate into the match of its route.
func (ib *ingressBuild) pathMatch(c *candidate) model.PathMatch {
	switch {
	case c.matching != byElement && ib.hasUnaffectedPaths:
		return model.PathMatch{Type: model.PathRegex, Value: c.pattern, Under: c.precedencePrefix()}
	case c.matching != byElement:
		return model.PathMatch{Type: model.PathRegex, Value: c.pattern}
	case c.Path.Exact:
		return model.PathMatch{Type: model.PathExact, Value: c.Value}
	}
	return model.PathMatch{Type: model.PathPrefix, Value: c.Value}
}

// precedencePrefix returns the path's literal prefix in lower case. Only below that prefix may the regex win over an unaffected path.
func (c *candidate) precedencePrefix() string {
	switch {
	case c.matching == byPattern:
		return model.Lower(urlmatch.LiteralPrefix(c.Path.Value))
	case c.matching == byLiteralPrefix || c.Path.Exact:
		return model.Lower(c.sortKey)
	}
	return model.Lower(strings.TrimRight(c.sortKey, "/")) + "/"
}
