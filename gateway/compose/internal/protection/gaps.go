package protection

import (
	"cmp"
	"iter"
	"regexp"
	"slices"
	"strings"

	"headgate/gateway/compose/internal/collection"
	"headgate/gateway/compose/internal/urlmatch"
	"headgate/gateway/filter/clientcertificate"
	"headgate/gateway/model"
)

// This file finds protection gaps. In a gap, a served route gets the requests of a "hidden" rule, but lacks that rule's access checks.
// For example, an older public Ingress hides a younger one that requires a password for /admin. A gap is closed by rejecting those
// requests. The code uses these terms:
//
//   - A Rule is a route that is prepared for comparisons. Its Checks identify its access checks, and are "" if it has none. Its
//     literalPrefix is the text with which all of its paths start.
//   - Two rules "overlap" if they may match the same request. A rule "covers" another if it matches all of the other's requests.
//   - A route is "withdrawn" if it exists only in the last good version of an invalid object.
//   - A "vague" or stand-in rule takes the place of a match that cannot be run.
//   - A rule with several backends has one route, called a variant, for each. The variants are adjacent in a list of rules.
//   - The baseline is the access control that the gateway's configuration gives to every route.
//   - A closing is a match whose requests a served route must reject.

// These constants limit the work for one host. A route that exceeds them rejects all its requests. That affects only the namespace at
// fault, because the route is either withdrawn, or has won against a protected rule of its own namespace.
const (
	maxComparisons   = 1 << 22
	maxClosingsBytes = 64 << 10 // of one route
	bytesOfMatch     = 256      // the fixed size of a match, without its strings
)

// Hidden is a list of rules that would get some requests of a host if all objects were valid and had no conflicts.
type Hidden struct {
	// Rules are in matching order.
	Rules []Rule
	// EarlierRules lists the rules that get requests before this host does.
	EarlierRules []Rule
	// Name and Port, if set, limit the rules to the requests for that hostname and port.
	Name model.HostName
	Port uint16
	Why  hidingReason
	// SameMatch is set if the rules have lost only to a rule with an identical match.
	SameMatch bool
	// regexLength is the length that an invalid regular expression would probably have without its mistake.
	regexLength int
}

// InvalidRegex describes the requests that a protected path of an Ingress may be meant for, although its regular expression is
// invalid. For "/admin/(.*", those are all that begin with "/admin/". Longer paths go first, so they keep their requests.
func InvalidRegex(route *model.Route) Hidden {
	written := route.Match.Path.Value
	literalPrefix := urlmatch.LiteralPrefix(written)
	rule := Rule{Route: route, literalPrefix: model.Lower(literalPrefix), literal: true}
	rule.match.Path = model.PathMatch{Type: model.PathRegex, Value: regexp.QuoteMeta(literalPrefix)}
	return Hidden{Rules: []Rule{rule}, Why: ByInvalidRegex, regexLength: len(written) + len(")")} // Assume a missing parenthesis.
}

// StringPrefix describes the requests that a protected prefix would get in a gateway that compares prefixes as strings.
// For example, /admin would also get /admin.php there.
func StringPrefix(route *model.Route) Hidden {
	prefix := strings.TrimRight(route.Match.Path.Value, "/")
	rule := Rule{Route: route, literalPrefix: model.Lower(prefix), literal: true}
	rule.match.Path = model.PathMatch{Type: model.PathRegex, Value: regexp.QuoteMeta(prefix)}
	return Hidden{Rules: []Rule{rule}, Why: ByWholeSegments}
}

// hidingReason says why a rule does not get its requests.
type hidingReason uint8

// Each constant names the thing that hides the rule.
const (
	ByWithdrawn      hidingReason = iota // a rule of a last good version that the newest one lacks
	ByConflict                           // an older object
	ByRightfulWinner                     // an older route that may keep the requests: its match is identical, or its listener verifies clients
	ByWithdrawnHost                      // the other side of a conflict, which wins the hostname only through a last good version
	ByInvalidRegex                       // a mistake in the rule's own regex
	ByWholeSegments                      // headgate's prefixes match whole segments, unlike those of the old gateway
)

// Gap is a route that gets requests which another rule protects.
type Gap struct {
	Served, Protected *model.Route
	Closed            bool // The requests are rejected. Otherwise the gap is only reported.
	Why               hidingReason
}

// Findings are the gaps of one host, and how they are closed.
type Findings struct {
	Gaps []Gap
	// Closings lists, for each route, the requests that it must refuse.
	Closings map[*model.Route][]model.Closing
	// FullyClosed has the routes that must refuse all requests, each with the object that it would leave unprotected.
	FullyClosed map[*model.Route]model.Source
}

// FindGaps compares the rules that a host serves with the protected rules that they hide.
func FindGaps(served []Rule, all []Hidden, baseline Baseline, listeners []model.Listener) Findings {
	c := comparison{
		Findings: Findings{Closings: map[*model.Route][]model.Closing{}, FullyClosed: map[*model.Route]model.Source{}},
		baseline: baseline, listeners: listeners, served: served, skipped: map[string]*Rule{},
	}
	for i := range all {
		c.compare(&all[i])
	}
	c.closeForSkipped()
	return c.Findings
}

// comparison is the state of FindGaps.
type comparison struct {
	Findings
	baseline    Baseline
	listeners   []model.Listener // the configured HTTP and HTTPS listeners
	served      []Rule
	comparisons int // pairs of rules compared so far
	// skipped holds a rule that was not compared because of maxComparisons, for each namespace. The key "" holds any such rule.
	skipped map[string]*Rule
}

// compare finds the gaps for one list of hidden rules, and closes them where necessary.
func (c *comparison) compare(hidden *Hidden) {
	served := c.served
	if hidden.Why == ByWithdrawn { // Only withdrawn routes can hide these rules.
		served = slices.DeleteFunc(slices.Clone(served), func(r Rule) bool { return !r.Withdrawn })
	}
	closedBy := map[*Rule][]int{} // for each served rule, the indexes of the hidden rules that close it
	for i := range hidden.Rules {
		protected := &hidden.Rules[i]
		// Skip a rule that protects nothing or is withdrawn itself. Of a rule with several variants, compare only the first.
		hasNoChecks := protected.Checks == ""
		if hasNoChecks || protected.Withdrawn || protected.Variant.ContinuesRule() {
			continue
		}
		c.comparisons += len(served)
		if c.comparisons > maxComparisons {
			c.recordSkipped(protected, hidden.Why)
			continue
		}
		// r is a served rule that may get requests of the protected rule.
		for r := range c.reachedRoutes(served, protected, hidden, i) {
			isGap, mustReject := c.classifyGap(r, protected, hidden)
			if mustReject {
				closedBy[r] = append(closedBy[r], i)
			} else if isGap {
				c.Gaps = append(c.Gaps, Gap{Served: r.Route, Protected: protected.Route, Why: hidden.Why})
			}
		}
	}
	// Close the gaps in the order of the served routes, so that the result does not depend on the order of the map.
	for k := 0; k < len(served) && len(closedBy) > 0; k++ {
		for _, i := range closedBy[&served[k]] {
			c.closeGap(&served[k], hidden, i, closedBy[&served[k]])
		}
	}
}

// reachedRoutes yields the served routes that may get the requests of protected, which is hidden.Rules[i].
func (c *comparison) reachedRoutes(served []Rule, protected *Rule, hidden *Hidden, i int) iter.Seq[*Rule] {
	takesAll := func(r Rule) bool { return !r.Withdrawn && !r.Match.Vague && r.covers(protected) }
	// A rule normally beats all later routes. A stand-in rule does not, nor does a regex that has precedence only below a prefix (Under).
	canLoseToLaterRoutes := protected.Match.Vague || protected.Match.Path.Under != ""
	return func(yield func(*Rule) bool) {
		isFirstOverlap := true
		for k := range served {
			r := &served[k]
			// A withdrawn route that comes after the rule cannot hide it.
			comesTooLate := hidden.Why == ByWithdrawn && protected.Index < r.Index && !canLoseToLaterRoutes
			if comesTooLate || !r.overlaps(protected) {
				continue
			}
			// This check is costly, so it runs only once an overlap has been found.
			if isFirstOverlap {
				isFirstOverlap = false
				c.comparisons += len(hidden.EarlierRules) + i
				// If an earlier rule would take all its requests anyway, the rule protects nothing.
				if slices.ContainsFunc(hidden.EarlierRules, takesAll) || slices.ContainsFunc(hidden.Rules[:i], takesAll) {
					return
				}
			}
			if !yield(r) {
				return
			}
			// Stop at the first rule that certainly takes all remaining requests.
			lastVariant := k+1 == len(served) || !served[k+1].Variant.ContinuesRule()
			beatsLaterRoutes := !r.Match.Vague && r.Match.Path.Under == ""
			if lastVariant && beatsLaterRoutes && r.covers(protected) {
				return
			}
		}
	}
}

// classifyGap reports whether the served rule lacks a check of the protected rule, and whether those requests must be rejected.
func (c *comparison) classifyGap(served, protected *Rule, hidden *Hidden) (isGap, mustReject bool) {
	why := hidden.Why
	hasChecks := Satisfies(served.Checks, protected.Checks)
	sameNamespace := served.Source.Namespace == protected.Source.Namespace
	switch {
	case len(served.Backends) == 0: // No request reaches a backend through this route.
		return false, false
	// The route gets the requests only because of a last good version. It must have all the checks, and must not be exempt from a login
	// that the protected rule requires.
	case served.Withdrawn || why == ByWithdrawnHost:
		bypassesLogin := served.SkipsLogin && !protected.SkipsLogin
		mustReject = !hasChecks || bypassesLogin
		return mustReject, mustReject
	case hasChecks:
		return false, false
	// Only a shorter path is a gap, because a longer one won in the old gateway too. Reject only within the same namespace.
	case why == ByWholeSegments:
		isGap = len(served.literalPrefix) < len(protected.literalPrefix)
		return isGap, isGap && sameNamespace
	case why == ByInvalidRegex: // this is a guess, so it must not affect another namespace
		mustReject = sameNamespace && len(served.literalPrefix) <= hidden.regexLength
		return mustReject, mustReject
	case why == ByWithdrawn, // The route is not withdrawn, so it hides nothing.
		protected.Checks == c.baseline.Checks,                    // The rule has only the global checks.
		served.narrowerThan(protected),                           // The route would get these requests even without the conflict.
		hidden.SameMatch && !served.match.Equal(protected.match): // The rule has lost to another route, not to this one.
		return false, false
	}
	// The gap is always reported. Its requests are rejected only if the route has won a conflict, has weaker checks, and can be reached
	// without a client certificate. Both must be in one namespace, so that no tenant can block the routes of another.
	if why != ByConflict || !sameNamespace {
		return true, false
	}
	mustReject = c.baseline.Weaker(served.Route, protected.Route) && len(c.uncheckedPorts(served, hidden)) > 0
	return true, mustReject
}

// uncheckedPorts returns the ports on which a gap of the served rule r must be closed. That is normally just hidden.Port, where 0 means
// all ports. But if r has won a conflict and verifies client certificates, it is only the ports on which r needs no certificate.
func (c *comparison) uncheckedPorts(r *Rule, hidden *Hidden) (ports []uint16) {
	port := hidden.Port
	check, verifiesClients := model.FilterOf[clientcertificate.Filter](r.Filters)
	if !verifiesClients || r.Withdrawn || hidden.Why != ByConflict {
		return []uint16{port}
	}
	// The route verifies client certificates, so only plain HTTP listeners are unchecked, and only if the route allows cleartext.
	for _, l := range c.listeners {
		portMatches := port == 0 || port == l.Address.Port()
		if check.Cleartext && l.Scheme == model.HTTP && portMatches {
			ports = append(ports, l.Address.Port())
		}
	}
	return collection.SortedUnique(ports, cmp.Compare)
}

// closeGap makes a served route reject the requests that hidden.Rules[i] would get. closingRules holds the indexes of all hidden rules
// that close a part of this route.
func (c *comparison) closeGap(served *Rule, hidden *Hidden, i int, closingRules []int) {
	if _, closed := c.FullyClosed[served.Route]; closed { // The route rejects all requests already.
		return
	}
	protected := &hidden.Rules[i]
	rejection := model.Closing{
		Host: hidden.Name, Match: protected.match,
		For: model.Source{Kind: protected.Source.Kind, Namespace: protected.Source.Namespace, Name: protected.Source.Name},
	}
	c.comparisons += i
	if c.comparisons > maxComparisons {
		c.recordSkipped(protected, hidden.Why)
		return
	}
	// Exempt the requests that an earlier hidden rule would get, unless that rule closes the route too. Ignore withdrawn rules, further
	// variants, and rules that share no request with both sides.
	for k := range hidden.Rules[:i] {
		earlier := &hidden.Rules[k]
		_, closesRouteToo := slices.BinarySearch(closingRules, k)
		if closesRouteToo || earlier.Withdrawn || earlier.Variant.ContinuesRule() {
			continue
		}
		if !earlier.overlaps(protected) || !earlier.overlaps(served) {
			continue
		}
		// A stand-in rule never takes requests from another namespace.
		if earlier.Match.Vague && earlier.Source.Namespace != protected.Source.Namespace {
			continue
		}
		if earlier.covers(served) { // The protected rule would get none of the route's requests.
			return
		}
		rejection.Except = append(rejection.Except, earlier.match)
	}
	c.Gaps = append(c.Gaps, Gap{Served: served.Route, Protected: protected.Route, Closed: true, Why: hidden.Why})
	// Add one copy of the rejection for each port.
	for _, port := range c.uncheckedPorts(served, hidden) {
		rejection.Port = port
		c.Closings[served.Route] = append(c.Closings[served.Route], rejection)
	}
	// Reject all requests of the route if the rejection has no limits and covers the route anyway, or if the list has become too large.
	unlimited := rejection.Host == "" && rejection.Port == 0 && rejection.Except == nil
	rejectsEverything := unlimited && protected.covers(served)
	if rejectsEverything || closingsBytes(c.Closings[served.Route]) > maxClosingsBytes {
		c.FullyClosed[served.Route] = rejection.For
	}
}

// recordSkipped records a rule that exceeds maxComparisons. It keeps the strongest such rule of each namespace.
func (c *comparison) recordSkipped(protected *Rule, why hidingReason) {
	c.skipped[""] = protected
	// These rules never close a route of their namespace unless that route is withdrawn, which the entry "" covers.
	if why == ByWithdrawn || why == ByRightfulWinner || protected.Checks == c.baseline.Checks {
		return
	}
	// Replace the namespace's rule, unless the new rule has weaker checks.
	if known := c.skipped[protected.Source.Namespace]; known == nil || !c.baseline.Weaker(protected.Route, known.Route) {
		c.skipped[protected.Source.Namespace] = protected
	}
}

// closeForSkipped fails closed: it rejects all requests of each route that a skipped rule might have closed.
func (c *comparison) closeForSkipped() {
	for _, r := range c.served {
		protected := c.skipped[r.Source.Namespace]
		if r.Withdrawn {
			protected = c.skipped[""]
		}
		// A route is at risk if it reaches a backend, and is withdrawn or weaker than the skipped rule.
		if protected == nil || len(r.Backends) == 0 {
			continue
		}
		if r.Withdrawn || c.baseline.Weaker(r.Route, protected.Route) {
			c.FullyClosed[r.Route] = protected.Source
			c.Gaps = append(c.Gaps, Gap{Served: r.Route, Protected: protected.Route, Closed: true, Why: ByConflict})
		}
	}
}

// closingsBytes returns an upper bound on the proxy memory that the closings need.
func closingsBytes(closings []model.Closing) (size int) {
	const escaped = 2 * 6 // A regex is stored twice, and JSON may escape one byte as six.
	for i := range closings {
		size += (1+len(closings[i].Except))*bytesOfMatch + escaped*len(closings[i].String())
	}
	return size
}

// Duplicates returns the indexes of the protected routes whose match is identical to that of an earlier route.
func Duplicates(routes []*model.Route, baselineChecks string) (indexes []int) {
	// The first loop adds an entry for each path that a protected route has. The second loop records in that entry the other match
	// conditions, such as headers, of the routes that it has passed.
	seen := map[model.PathMatch]map[string]bool{}
	for _, r := range routes {
		if r.Checks != baselineChecks {
			seen[r.Match.Path] = map[string]bool{}
		}
	}
	for i, r := range routes {
		if conditions := seen[r.Match.Path]; conditions != nil && !r.Variant.ContinuesRule() {
			when := r.Match.When.String()
			if conditions[when] && r.Checks != baselineChecks {
				indexes = append(indexes, i)
			}
			conditions[when] = true
		}
	}
	return indexes
}
