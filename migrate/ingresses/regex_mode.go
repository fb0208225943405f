package ingresses

import (
	"regexp"
	"slices"

	"headgate/gateway/claim"
)

// applyRegexMode handles a host on which some Ingress turns regular expressions on. As in ingress-nginx, that changes how the paths of
// the other Ingresses match, too.
func (t *translation) applyRegexMode(h *host) {
	// A path that is left out still turns regular expressions on, and may then get requests: /a/ and /a are different patterns.
	written := slices.Concat(h.paths, h.leftOut)
	var withRegexes []*claim.Claim
	for _, p := range written {
		if p.Regex {
			withRegexes = append(withRegexes, p.ingress)
		}
	}
	if len(withRegexes) == 0 {
		return
	}
	if slices.ContainsFunc(written, func(p path) bool { return whyRestricted(p.ingress, p.Path) != "" }) {
		h.failClosedReason = "its host has both protected paths and regular expressions, which Gateway API matches in a different order"
	}
	oldest := slices.MinFunc(withRegexes, claim.CompareAge)
	if len(h.paths) > 1 {
		addFinding(&t.Notes, oldest, "the paths of host %q are now tried in this order: "+
			"exact paths, regular expressions, and then the longest prefix; before, the longest path came first", string(h.name))
	}
	for i, p := range h.paths {
		switch {
		case p.IsFallback() || !mayBeInRegexMode(p.ingress, withRegexes, oldest):
		case !p.HasOnlyPlainCharacters() && !p.Regex:
			addFinding(&t.Lost, p.ingress, "path %s is a regular expression only because %s turns on regular expressions for host %q; "+
				"check the generated rule, or set use-regex on this Ingress too", p.Value, oldest.Key(), string(h.name))
			if _, err := regexp.Compile(p.Value); err == nil {
				h.paths[i].Path = new(*p.Path)
				h.paths[i].Regex = true
			}
		case p.HasOnlyPlainCharacters() && (p.Exact || !p.Regex && p.Value != "/"):
			addFinding(&t.Notes, p.ingress, "path %s is now case-sensitive, and no longer matches every path that begins with this text; "+
				"it did so because %s turns on regular expressions", p.Value, oldest.Key())
		}
	}
}

// The older Ingresses of other namespaces keep their matching. Files rarely have creation times, so equal times leave that open.
func mayBeInRegexMode(c *claim.Claim, withRegexes []*claim.Claim, oldest *claim.Claim) bool {
	sharesNamespace := slices.ContainsFunc(withRegexes, func(other *claim.Claim) bool { return other.Meta.Namespace == c.Meta.Namespace })
	return sharesNamespace || !c.Meta.Created.Before(oldest.Meta.Created)
}
