package protection

import (
	"strings"

	"headgate/gateway/claim"
	"headgate/gateway/edgepolicy"
	"headgate/gateway/model"
)

// A check is a piece of access control. The checks of a route are summarized in a string, model.Route.Checks. It has one entry for
// each policy with a check, followed by one for the object's own annotations or filters:
//
//	infra/blocklist for most;shop/login;shop/1f3a…
//
// The suffix of an entry gives its strength, by saying for whom the route stays open. " for all" marks rate limits (claim.Limits), and
// " for most" marks deny-lists (claim.Bans). An entry without a suffix admits only selected clients, as a login does (claim.Selects).
// The strengths are ordered: Unchecked < Limits < Bans < Selects. So the example has a deny-list from the policy infra/blocklist, a login
// from the policy shop/login, and the object's own checks.
//
// Equal strings mean equal checks. The strings never leave the daemon.
const (
	separator  = ";"
	limitsMark = " for all" + separator
	bansMark   = " for most" + separator
)

// Entry returns the part of model.Route.Checks that stands for one named set of checks.
func Entry(name string, strength claim.Strength) string {
	switch strength {
	case claim.Limits:
		return name + limitsMark
	case claim.Bans:
		return name + bansMark
	default:
		return name + separator
	}
}

// StrengthOf returns the strength of the strongest entry.
func StrengthOf(checks string) claim.Strength {
	strongest := claim.Unchecked
	for entry := range strings.SplitAfterSeq(checks, separator) {
		switch {
		case entry == "":
		case strings.HasSuffix(entry, limitsMark):
			strongest = max(strongest, claim.Limits)
		case strings.HasSuffix(entry, bansMark):
			strongest = max(strongest, claim.Bans)
		default:
			return claim.Selects
		}
	}
	return strongest
}

// Includes reports whether checks has every entry of wanted.
func Includes(checks, wanted string) bool {
	for entry := range strings.SplitAfterSeq(wanted, separator) {
		// The leading separator anchors the search at the start of an entry, so that "shop/login;" is not found in "myshop/login;".
		if !strings.Contains(separator+checks, separator+entry) {
			return false
		}
	}
	return true
}

// Satisfies reports whether a request that has passed checks has certainly passed wanted, too.
func Satisfies(checks, wanted string) bool {
	if checks == wanted {
		return true
	}
	// In "shop/login;shop/1f3a…", the last entry has no separator, because it stands for an object's own checks. Only an equal string
	// satisfies such a value. All others are compared entry by entry.
	return strings.HasSuffix(wanted, separator) && Includes(checks, wanted)
}

// Baseline is the access control that the gateway's configuration gives to every route.
type Baseline struct {
	// Checks identifies the default source ranges, the global authentication and the global snippets.
	Checks   string
	Policies []edgepolicy.Default
}

// Weaker reports whether route has weaker access control than other, which is in the same namespace. The baseline applies to both, so
// it cannot make up for a login or an IP list that only the other route has.
func (b Baseline) Weaker(route, other *model.Route) bool {
	if StrengthOf(route.Checks) < StrengthOf(other.Checks) {
		return true
	}
	// Compare again without the baseline. A missing rate limit alone does not count here.
	wanted := StrengthOf(b.ownChecks(other))
	return wanted > claim.Limits && StrengthOf(b.ownChecks(route)) < wanted
}

// ownChecks returns the checks of a route without the baseline.
func (b Baseline) ownChecks(route *model.Route) string {
	checks := strings.TrimSuffix(route.Checks, b.Checks)
	// The default policies are the first entries, in the order of this list. The strength of each is not known here, so try every suffix.
	for _, ref := range edgepolicy.RefsForNamespace(b.Policies, route.Source.Namespace) {
		for _, mark := range []string{separator, limitsMark, bansMark} {
			checks = strings.TrimPrefix(checks, ref.String()+mark)
		}
	}
	return checks
}
