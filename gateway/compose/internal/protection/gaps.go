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

// This file finds protection gaps: requests that a rule with access checks should get, but that go to a route without those checks. The
// rule is called "hidden" or "protected", and the route that gets the requests is called "served". The two main causes are:
//
//   - A conflict. An older public Ingress wins /admin against a younger one that requires a password there.
//   - An invalid edit. The edit removes the public path /admin/help, so that the protected /admin should get its requests. But the
//     object's last good version is still served, with /admin/help. A route that only this old version has is called withdrawn.
//
// A gap is closed by giving the served route a model.Closing, which is a match for the requests that the route must reject.

// These constants limit the work for one host. If a limit is exceeded, the routes that may have a gap reject all their requests. A tenant
// cannot use that to close another tenant's valid route, because such a route is closed only for a rule of its own namespace. The
// exception is ByWithdrawnHost, where a rule of any namespace can close the routes for its hostname, with or without these limits.
const (
	maxComparisons   = 1 << 22
	maxClosingsBytes = 64 << 10 // of one route
	bytesOfMatch     = 256      // the fixed size of a match, without its strings
)

// anyNamespace is the key under which gapFinder.uncompared holds the most recently skipped rule, whatever its namespace.
const anyNamespace = ""

// Hidden is a list of rules that would get some requests of a host if all objects were valid and had no conflicts.
type Hidden struct {
	// Rules are in matching order.
	Rules []Rule
	// EarlierRules take their requests before the examined host sees them, so those requests cannot be in a gap. For example, Rules have lost
	// a.example.com to an older host, and FindGaps examines *.example.com. EarlierRules are then the rules of that older host.
	EarlierRules []Rule
	// Name and Port, if set, limit the rules to the requests for that hostname and port.
	Name model.HostName
	Port uint16
	Why  HidingReason
	// SameMatch is set if the rules have lost to a rule with an identical match, such as two Ingresses that both claim /admin.
	SameMatch bool
	// regexLength is set for ByInvalidRegex. It is the length that the regular expression would probably have without its mistake.
	regexLength int
}

// InvalidRegex describes the requests that a protected path of an Ingress may be meant for, although its regular expression is
// invalid. For "/admin/(.*", those are all that begin with the literal prefix "/admin/".
func InvalidRegex(route *model.Route) Hidden {
	written := route.Match.Path.Value
	literalPrefix := urlmatch.LiteralPrefix(written)
	rule := Rule{Route: route, literalPrefix: model.Lower(literalPrefix), isPlainText: true}
	rule.match.Path = model.PathMatch{Type: model.PathRegex, Value: regexp.QuoteMeta(literalPrefix)}
	// Assume that the mistake is a missing parenthesis.
	intendedLength := len(written) + len(")")
	return Hidden{Rules: []Rule{rule}, Why: ByInvalidRegex, regexLength: intendedLength}
}

// StringPrefix describes the requests that a protected prefix would get in a gateway that compares prefixes as strings.
// For example, /admin would also get /admin.php there.
func StringPrefix(route *model.Route) Hidden {
	prefix := strings.TrimRight(route.Match.Path.Value, "/")
	rule := Rule{Route: route, literalPrefix: model.Lower(prefix), isPlainText: true}
	rule.match.Path = model.PathMatch{Type: model.PathRegex, Value: regexp.QuoteMeta(prefix)}
	return Hidden{Rules: []Rule{rule}, Why: ByWholeSegments}
}

// HidingReason says why a protected rule does not get its requests.
type HidingReason uint8

// The values of HidingReason.
const (
	// ByWithdrawn means that a withdrawn route takes the rule's requests.
	ByWithdrawn HidingReason = iota
	// ByConflict means that the rule has lost a conflict against an older object.
	ByConflict
	// ByRightfulWinner is like ByConflict, but the winner may keep the requests, so the gap is only reported. The winner is either an earlier
	// Gateway API rule with the same match, or is on a listener that verifies client certificates.
	ByRightfulWinner
	// ByWithdrawnHost means that the rule has lost its hostname to an object that has this hostname only in its last good version.
	ByWithdrawnHost
	// ByInvalidRegex means that the rule's own regex has a mistake.
	ByInvalidRegex
	// ByWholeSegments means that the rule was written for a gateway in which /admin also matches /admin.php, which it does not in headgate.
	ByWholeSegments
	// ByLowerTier means that a route with a more specific hostname of its own goes first, on a listener that narrows both to one name.
	ByLowerTier
	// ByNarrowerHost means that the rule is on a wildcard or has no hostname, and another host has a more specific name.
	ByNarrowerHost
	// ByHostOfOtherAPI is ByNarrowerHost between an Ingress and a route, which cannot serve one hostname together.
	ByHostOfOtherAPI
	// ByNarrowerListener means that the requests go to another listener on the same address, which has a more specific hostname.
	ByNarrowerListener
)

// Gap is a route that gets requests which another rule protects.
type Gap struct {
	Served, Protected *model.Route
	Closed            bool // The requests are rejected. Otherwise the gap is only reported.
	Why               HidingReason
}

// Findings are the gaps of one host, and how they are closed.
type Findings struct {
	Gaps []Gap
	// Closings lists, for each route, the requests that it must refuse.
	Closings map[*model.Route][]model.Closing
	// FullyClosed has the routes that must refuse all requests, each with the object that it would leave unprotected.
	FullyClosed map[*model.Route]model.Source
	Blocks      []Block
}

// FindGaps compares the rules that a host serves with the protected rules that they hide.
func FindGaps(served []Rule, all []Hidden, baseline Baseline, listeners []model.Listener) Findings {
	f := gapFinder{
		Findings: Findings{Closings: map[*model.Route][]model.Closing{}, FullyClosed: map[*model.Route]model.Source{}},
		baseline: baseline, listeners: listeners, served: served, uncompared: map[string]*Rule{},
	}
	for i := range all {
		f.compare(&all[i])
	}
	f.closeForUncompared()
	for _, host := range f.uncomparedHosts {
		f.closeUncomparedHost(host)
	}
	return f.Findings
}

type gapFinder struct {
	Findings
	baseline    Baseline
	listeners   []model.Listener
	served      []Rule
	comparisons int
	// uncompared holds, for each namespace and for anyNamespace, one protected rule that was skipped because of maxComparisons.
	uncompared map[string]*Rule
	// uncomparedHosts has one entry for each hostname and port for which a ByWithdrawnHost rule was skipped because of maxComparisons.
	uncomparedHosts []uncomparedHost
}

// uncomparedHost is a hostname and port on which any served route may take the requests of a protected rule. Zero values match everything.
type uncomparedHost struct {
	name      model.HostName
	port      uint16
	protected *Rule // the first rule that was skipped
}

func (f *gapFinder) compare(hidden *Hidden) {
	servedRules := f.served
	if hidden.Why == ByWithdrawn { // Only withdrawn routes can hide these rules.
		servedRules = slices.DeleteFunc(slices.Clone(servedRules), func(r Rule) bool { return !r.Withdrawn })
	}
	closedBy := map[*Rule][]int{} // for each served rule, the indexes of the hidden rules that close it
	for hiddenIndex := range hidden.Rules {
		protected := &hidden.Rules[hiddenIndex]
		hasNoChecks := protected.Checks == ""
		// A rule that splits its traffic between backends has one route for each backend, called a variant. The variants follow each other and
		// have the same match, so compare only the first.
		isFurtherVariant := protected.Variant.ContinuesRule()
		if hasNoChecks || protected.Withdrawn || isFurtherVariant {
			continue
		}
		f.comparisons += len(servedRules)
		if f.comparisons > maxComparisons {
			f.recordUncompared(protected, hidden)
			continue
		}
		for reached := range f.reachedRoutes(servedRules, protected, hidden, hiddenIndex) {
			switch f.classifyGap(reached, protected, hidden) {
			case gapToClose:
				closedBy[reached] = append(closedBy[reached], hiddenIndex)
			case gapToReport:
				f.Gaps = append(f.Gaps, Gap{Served: reached.Route, Protected: protected.Route, Why: hidden.Why})
			case noGap:
			}
		}
	}
	if len(closedBy) == 0 {
		return
	}
	// Close the gaps in the order of the served routes, so that the result does not depend on the order of the map.
	for k := range servedRules {
		closingIndexes := closedBy[&servedRules[k]]
		for _, hiddenIndex := range closingIndexes {
			f.closeGap(&servedRules[k], hidden, hiddenIndex, closingIndexes)
		}
	}
}

// beatsLaterRules reports whether a rule gets all the requests that both it and a later rule of its list match. That is the norm, with two
// exceptions:
//   - A placeholder for a rule whose match is invalid never wins against a rule of another namespace.
//   - A regex that sets PathMatch.Under wins only for the paths that begin with that text, such as "/shop/" for /shop/[0-9]+.
func beatsLaterRules(r *Rule) bool {
	isPlaceholder := r.Match.Vague
	winsOnlyBelowPrefix := r.Match.Path.Under != ""
	return !isPlaceholder && !winsOnlyBelowPrefix
}

func (f *gapFinder) reachedRoutes(servedRules []Rule, protected *Rule, hidden *Hidden, protectedIndex int) iter.Seq[*Rule] {
	takesAll := func(r Rule) bool { return !r.Withdrawn && !r.Match.Vague && r.covers(protected) }
	return func(yield func(*Rule) bool) {
		isFirstOverlap := true
		for k := range servedRules {
			r := &servedRules[k]
			// With ByWithdrawn, both rules are routes of the same host, and Index is their matching order. A route that is tried after the protected
			// rule cannot hide it.
			protectedIsTriedFirst := hidden.Why == ByWithdrawn && protected.Index < r.Index
			protectedWins := protectedIsTriedFirst && beatsLaterRules(protected)
			if protectedWins || !r.overlaps(protected) {
				continue
			}
			// The protected rule has no gaps if an earlier rule would take all its requests anyway. That test is costly, so it is postponed until
			// the first overlap.
			if isFirstOverlap {
				isFirstOverlap = false
				f.comparisons += len(hidden.EarlierRules) + protectedIndex
				if slices.ContainsFunc(hidden.EarlierRules, takesAll) || slices.ContainsFunc(hidden.Rules[:protectedIndex], takesAll) {
					return
				}
			}
			if !yield(r) {
				return
			}
			// If r takes every request of the protected rule, none reaches a later route, so stop. But first yield the other variants of r.
			lastVariant := k+1 == len(servedRules) || !servedRules[k+1].Variant.ContinuesRule()
			if lastVariant && beatsLaterRules(r) && r.covers(protected) {
				return
			}
		}
	}
}

type gapVerdict uint8

const (
	noGap       gapVerdict = iota
	gapToReport            // The route keeps the requests.
	gapToClose             // The route must reject the requests.
)

// A route that wins only through a last good version can be closed for a rule of any namespace. Any other route is closed only for a rule
// of its own namespace, so that no tenant can block the routes of another.
func (f *gapFinder) classifyGap(served, protected *Rule, hidden *Hidden) gapVerdict {
	if len(served.Backends) == 0 {
		return noGap
	}
	hasAllChecks := Satisfies(served.Checks, protected.Checks)
	if winsThroughLastGoodVersion := served.Withdrawn || hidden.Why == ByWithdrawnHost; winsThroughLastGoodVersion {
		bypassesLogin := served.SkipsLogin && !protected.SkipsLogin // The setting noAuthLocations exempts only the served route.
		if !hasAllChecks || bypassesLogin {
			return gapToClose
		}
		return noGap
	}
	if hasAllChecks || hidden.Why == ByWithdrawn { // ByWithdrawn concerns only withdrawn routes, which are handled above.
		return noGap
	}
	if hidden.Why == ByWholeSegments {
		return classifyStringPrefixGap(served, protected)
	}
	if hidden.Why == ByInvalidRegex {
		return classifyInvalidRegexGap(served, protected, hidden.regexLength)
	}
	return f.classifyConflictGap(served, protected, hidden)
}

// classifyStringPrefixGap handles a protected prefix such as /admin, which in the user's previous gateway also matched /admin.php. The
// route "/" is a gap, because in headgate it gets /admin.php. A route for /admin.php is not a gap, because the longer path won in the
// previous gateway too.
func classifyStringPrefixGap(served, protected *Rule) gapVerdict {
	if len(served.literalPrefix) >= len(protected.literalPrefix) {
		return noGap
	}
	if served.Source.Namespace != protected.Source.Namespace {
		return gapToReport
	}
	return gapToClose
}

// classifyInvalidRegexGap handles a protected rule whose regex is invalid. Which requests the rule was meant for is only a guess, so a
// route of another namespace is neither closed nor reported. A route whose path is longer than the regex is no gap either. Longer Ingress
// paths are matched first, so it would keep its requests even if the regex were valid.
func classifyInvalidRegexGap(served, protected *Rule, regexLength int) gapVerdict {
	if served.Source.Namespace != protected.Source.Namespace || len(served.literalPrefix) > regexLength {
		return noGap
	}
	return gapToClose
}

func (f *gapFinder) classifyConflictGap(served, protected *Rule, hidden *Hidden) gapVerdict {
	if protected.Checks == f.baseline.Checks { // The rule has no checks of its own.
		return noGap
	}
	if served.narrowerThan(protected) { // The route would get these requests even without the conflict.
		return noGap
	}
	// With SameMatch, the rule has lost only to a route with an identical match. A route with any other match does not hide it.
	if hidden.SameMatch && !served.match.Equal(protected.match) {
		return noGap
	}
	if hidden.Why == ByRightfulWinner || served.Source.Namespace != protected.Source.Namespace {
		return gapToReport
	}
	// If the route's checks are merely different, the gap is only reported. Close it if the route's checks are weaker, and if there is a port
	// on which a client needs no certificate to reach the route.
	if f.baseline.Weaker(served.Route, protected.Route) && len(f.portsToClose(served, hidden)) > 0 {
		return gapToClose
	}
	return gapToReport
}

// portsToClose returns the ports on which a gap of the served rule r must be closed. That is normally just hidden.Port, where 0 means all
// ports.
//
// The exception is a valid rule that has won a conflict and verifies client certificates. It may keep the requests of verified clients, so
// it is closed only on the ports where a client needs no certificate. There may be no such port.
func (f *gapFinder) portsToClose(r *Rule, hidden *Hidden) (ports []uint16) {
	port := hidden.Port
	check, verifiesClients := model.FilterOf[clientcertificate.Filter](r.Filters)
	isValidWinnerOfConflict := !r.Withdrawn && hidden.Why == ByConflict
	if !verifiesClients || !isValidWinnerOfConflict {
		return []uint16{port}
	}
	for _, l := range f.listeners {
		portMatches := port == 0 || port == l.Address.Port()
		if check.Cleartext && l.Scheme == model.HTTP && portMatches {
			ports = append(ports, l.Address.Port())
		}
	}
	return collection.SortedUnique(ports, cmp.Compare)
}

// closeGap makes a served route reject the requests that hidden.Rules[protectedIndex] would get. closingIndexes holds the sorted indexes
// of all hidden rules that close a part of this route.
func (f *gapFinder) closeGap(served *Rule, hidden *Hidden, protectedIndex int, closingIndexes []int) {
	if _, closed := f.FullyClosed[served.Route]; closed {
		return
	}
	protected := &hidden.Rules[protectedIndex]
	closing := model.Closing{Host: hidden.Name, Match: protected.match, For: objectOf(protected.Source)}
	f.comparisons += protectedIndex // The loop below looks at all earlier rules.
	if f.comparisons > maxComparisons {
		f.recordUncompared(protected, hidden)
		return
	}
	// Suppose that the hidden rules are a public /admin/help and then the protected /admin. Requests for /admin/help would be public
	// anyway, so they become an exception to the closing.
	for k := range hidden.Rules[:protectedIndex] {
		earlier := &hidden.Rules[k]
		_, closesRouteToo := slices.BinarySearch(closingIndexes, k)
		if closesRouteToo || earlier.Withdrawn || earlier.Variant.ContinuesRule() {
			continue
		}
		if !earlier.overlaps(protected) || !earlier.overlaps(served) {
			continue
		}
		// A placeholder for a rule with an invalid match never takes requests from another namespace.
		if earlier.Match.Vague && earlier.Source.Namespace != protected.Source.Namespace {
			continue
		}
		if earlier.covers(served) { // The earlier rule would get all of the route's requests, and the protected rule none. So there is no gap.
			return
		}
		closing.Except = append(closing.Except, earlier.match)
	}
	f.Gaps = append(f.Gaps, Gap{Served: served.Route, Protected: protected.Route, Closed: true, Why: hidden.Why})
	for _, port := range f.portsToClose(served, hidden) {
		closing.Port = port
		f.Closings[served.Route] = append(f.Closings[served.Route], closing)
	}
	isUnconditional := closing.Host == "" && closing.Port == 0 && closing.Except == nil
	rejectsEverything := isUnconditional && protected.covers(served)
	if rejectsEverything || closingsBytes(f.Closings[served.Route]) > maxClosingsBytes {
		f.FullyClosed[served.Route] = closing.For
	}
}

func (f *gapFinder) recordUncompared(protected *Rule, hidden *Hidden) {
	why := hidden.Why
	f.uncompared[anyNamespace] = protected
	if why == ByWithdrawnHost {
		// Such a rule closes routes of all namespaces, so it is recorded for its hostname and port instead of its namespace.
		isSameHost := func(host uncomparedHost) bool { return host.name == hidden.Name && host.port == hidden.Port }
		if !slices.ContainsFunc(f.uncomparedHosts, isSameHost) {
			f.uncomparedHosts = append(f.uncomparedHosts, uncomparedHost{name: hidden.Name, port: hidden.Port, protected: protected})
		}
		return
	}
	// A valid route is never closed for a rule that only withdrawn routes hide, that has lost to a rightful winner, or that has no checks of
	// its own. So do not record such a rule for its namespace.
	closesOnlyWithdrawnRoutes := why == ByWithdrawn || why == ByRightfulWinner || protected.Checks == f.baseline.Checks
	if closesOnlyWithdrawnRoutes {
		return
	}
	if known := f.uncompared[protected.Source.Namespace]; known == nil || !f.baseline.Weaker(protected.Route, known.Route) {
		f.uncompared[protected.Source.Namespace] = protected
	}
}

// closeForUncompared fails closed: it rejects all requests of each route that a skipped rule might have closed.
func (f *gapFinder) closeForUncompared() {
	for _, r := range f.served {
		protected := f.uncompared[r.Source.Namespace]
		if r.Withdrawn {
			protected = f.uncompared[anyNamespace]
		}
		if protected == nil || len(r.Backends) == 0 {
			continue
		}
		if r.Withdrawn || f.baseline.Weaker(r.Route, protected.Route) {
			f.FullyClosed[r.Route] = protected.Source
			f.Gaps = append(f.Gaps, Gap{Served: r.Route, Protected: protected.Route, Closed: true, Why: ByConflict})
		}
	}
}

// closeUncomparedHost fails closed: it makes every served route reject the requests for one hostname and port.
func (f *gapFinder) closeUncomparedHost(host uncomparedHost) {
	closing := model.Closing{
		Host: host.name, Port: host.port, Match: model.Match{Path: model.PathMatch{Type: model.PathPrefix, Value: "/"}},
		For: objectOf(host.protected.Source),
	}
	rejectsEverything := host.name == "" && host.port == 0
	for _, r := range f.served {
		if _, closed := f.FullyClosed[r.Route]; closed || len(r.Backends) == 0 {
			continue
		}
		f.Gaps = append(f.Gaps, Gap{Served: r.Route, Protected: host.protected.Route, Closed: true, Why: ByWithdrawnHost})
		f.Closings[r.Route] = append(f.Closings[r.Route], closing)
		if rejectsEverything || closingsBytes(f.Closings[r.Route]) > maxClosingsBytes {
			f.FullyClosed[r.Route] = closing.For
		}
	}
}

func objectOf(source model.Source) model.Source {
	return model.Source{Kind: source.Kind, Namespace: source.Namespace, Name: source.Name}
}

// closingsBytes returns an upper bound on the proxy memory that the closings need.
func closingsBytes(closings []model.Closing) (size int) {
	const worstCaseBytesPerChar = 2 * 6 // A regex is stored twice, and JSON may escape one byte as six.
	for i := range closings {
		size += (1+len(closings[i].Except))*bytesOfMatch + worstCaseBytesPerChar*len(closings[i].String())
	}
	return size
}

// Duplicates returns the indexes of the protected routes whose match is identical to that of an earlier route. A route counts as protected
// if its checks differ from baselineChecks, which every route has.
func Duplicates(routes []*model.Route, baselineChecks string) (indexes []int) {
	seenConditionsByPath := map[model.PathMatch]map[string]bool{}
	for _, r := range routes {
		if isProtected := r.Checks != baselineChecks; isProtected {
			seenConditionsByPath[r.Match.Path] = map[string]bool{}
		}
	}
	for i, r := range routes {
		seenConditions := seenConditionsByPath[r.Match.Path]
		if seenConditions == nil || r.Variant.ContinuesRule() {
			continue
		}
		conditions := r.Match.When.String()
		if isProtected := r.Checks != baselineChecks; isProtected && seenConditions[conditions] {
			indexes = append(indexes, i)
		}
		seenConditions[conditions] = true
	}
	return indexes
}
