package protection

import (
	"slices"
	"strings"

	"headgate/gateway/claim"
	"headgate/gateway/edgepolicy"
	"headgate/gateway/model"
)

// The access checks of a route are summarized in a string, model.Route.Checks. For example:
//
//	infra/blocklist for most;shop/login;shop/1f3a…
//
// This string has three entries. The first two come from policies: a deny-list from infra/blocklist, and a login from shop/login. Each
// policy with a check adds such an entry, which ends with ";". The last entry is a hash of the checks in the object's own annotations or
// filters. That entry has no ";", unless the object is an Ingress that adds only deny-lists.
//
// The suffix of an entry says for whom the route stays open, and so gives the entry's strength. From the weakest to the strongest:
//
//   - A route without any entry has the strength claim.Unchecked.
//   - " for all" marks rate limits (claim.Limits).
//   - " for most" marks deny-lists (claim.Bans).
//   - An entry without a suffix admits only selected clients, as a login does (claim.Selects).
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

// FirstName returns the name that Entry was given for the first entry, or "" if there is none.
func FirstName(checks string) string {
	entry := strings.SplitAfterN(checks, separator, 2)[0]
	for _, mark := range []string{limitsMark, bansMark, separator} {
		entry = strings.TrimSuffix(entry, mark)
	}
	return entry
}

// StrengthOf returns the strength of the strongest entry.
func StrengthOf(checks string) claim.Strength {
	strongest := claim.Unchecked
	for entry := range strings.SplitAfterSeq(checks, separator) {
		switch {
		case entry == "": // the empty text after a final separator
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
	// If wanted ends with a bare hash of an object's own checks, as "shop/login;shop/1f3a…" does, only an equal string satisfies it. If
	// wanted ends with the separator, as "shop/login;" does, it is enough that checks includes each of its entries.
	return strings.HasSuffix(wanted, separator) && Includes(checks, wanted)
}

// Baseline is the access control that the gateway's configuration gives to every route.
type Baseline struct {
	// Checks is a hash of the default source ranges, the global authentication and the global snippets. If an object adds no checks of its
	// own, this hash is the last entry of its routes' checks.
	Checks   string
	Policies []edgepolicy.Default
}

func (b Baseline) Weaker(route, other *model.Route) bool {
	if StrengthOf(route.Checks) < StrengthOf(other.Checks) {
		return true
	}
	// The baseline can hide a difference. For example, an IP allow-list in it gives both routes the strength Selects, even if only other has a
	// login. So compare again without the baseline.
	strengthOfOther := StrengthOf(b.ownChecks(other))
	hasMoreThanRateLimits := strengthOfOther > claim.Limits // A missing rate limit alone does not count here.
	return hasMoreThanRateLimits && StrengthOf(b.ownChecks(route)) < strengthOfOther
}

// strongestMissing returns the strength of the strongest entry of wanted that checks lacks. The baseline does not count.
func (b Baseline) strongestMissing(checks, wanted string) claim.Strength {
	strongest := claim.Unchecked
	for entry := range strings.SplitAfterSeq(strings.TrimSuffix(wanted, b.Checks), separator) {
		if !Includes(checks, entry) && !includesFilters(checks, entry) {
			strongest = max(strongest, StrengthOf(entry))
		}
	}
	return strongest
}

// includesFilters compares the last entries of two Gateway API rules, which have one word for each filter. A reference to a policy is
// skipped, because a policy with a check has an entry of its own.
func includesFilters(checks, wanted string) bool {
	namespace, filters, _ := strings.Cut(wanted, "/")
	ownNamespace, ownFilters, _ := strings.Cut(checks[strings.LastIndex(checks, separator)+1:], "/")
	for filter := range strings.FieldsSeq(filters) {
		isPresent := ownNamespace == namespace && slices.Contains(strings.Fields(ownFilters), filter)
		if !isPresent && !strings.HasPrefix(filter, claim.PolicyReferenceMark) {
			return false
		}
	}
	return filters != ""
}

func (b Baseline) lacksChecksOf(served, protected *Rule) bool {
	return b.strongestMissing(served.Checks, protected.Checks) > claim.Unchecked
}

func (b Baseline) ownChecks(route *model.Route) string {
	checks := strings.TrimSuffix(route.Checks, b.Checks)
	// The default policies are the first entries, in the order of this list. The strength of each policy is not known here, so try the marks
	// of all strengths.
	for _, ref := range edgepolicy.RefsForNamespace(b.Policies, route.Source.Namespace) {
		for _, mark := range []string{separator, limitsMark, bansMark} {
			checks = strings.TrimPrefix(checks, ref.String()+mark)
		}
	}
	return checks
}
