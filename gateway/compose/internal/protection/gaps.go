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
// requests. A route is "withdrawn" if it exists only in the last good version of an invalid object. A "vague" rule stands in for a
// match that cannot be run. A rule with several backends has one route, called a variant, for each.
//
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
	// Before lists the rules that get requests before this host does.
	Before []Rule
	// Name and Port, if set, limit the rules to the requests for that hostname and port.
	Name model.HostName
	Port uint16
	Why  hiddenBy
	// SameMatch is set if the rules have lost only to a rule with an identical match.
	SameMatch bool
	// regexLength is the length that an invalid regular expression would probably have without its mistake.
	regexLength int
}

// InvalidRegex describes the requests that a protected path of an Ingress may be meant for, although its regular expression is
// invalid. For "/admin/(.*", those are all that begin with "/admin/". Longer paths go first, so they keep their requests.
func InvalidRegex(route *model.Route) Hidden {
	written := route.Match.Path.Value
	beginning := urlmatch.LiteralPrefix(written)
	rule := Rule{Route: route, text: model.Lower(beginning), literal: true}
	rule.match.Path = model.PathMatch{Type: model.PathRegex, Value: regexp.QuoteMeta(beginning)}
	return Hidden{Rules: []Rule{rule}, Why: ByInvalidRegex, regexLength: len(written) + len(")")}
}

// StringPrefix describes the requests that a protected prefix would get in a gateway that compares prefixes as strings.
func StringPrefix(route *model.Route) Hidden {
	prefix := strings.TrimRight(route.Match.Path.Value, "/")
	rule := Rule{Route: route, text: model.Lower(prefix), literal: true}
	rule.match.Path = model.PathMatch{Type: model.PathRegex, Value: regexp.QuoteMeta(prefix)}
	return Hidden{Rules: []Rule{rule}, Why: ByWholeSegments}
}

// hidingReason says why a rule does not get its requests.
type hiddenBy uint8

// Each constant names the thing that hides the rule.
const (
	ByWithdrawn     hiddenBy = iota // a rule of a last good version that the newest one lacks
	ByConflict                      // an older object
	ByRight                         // an older route that may keep the requests: its match is identical, or its listener verifies clients
	ByWithdrawnHost                 // the other side of a conflict, which wins the hostname only through a last good version
	ByInvalidRegex                  // a mistake in the rule's own regex
	ByWholeSegments                 // headgate's prefixes match whole segments, unlike those of the old gateway
)

// Gap is a route that gets requests which another rule protects.
type Gap struct {
	Served, Protected *model.Route
	Closed            bool
	Why               hiddenBy
}

// Findings are the gaps of one host, and how they are closed.
type Findings struct {
	Gaps []Gap
	// Closings lists, for each route, the requests that it must refuse.
	Closings map[*model.Route][]model.Closing
	// Whole has the routes that must refuse all requests, each with the object that it would leave unprotected.
	Whole map[*model.Route]model.Source
}

// FindGaps compares the rules that a host serves with the protected rules that they hide.
func FindGaps(served []Rule, all []Hidden, baseline Baseline, listeners []model.Listener) Findings {
	c := comparison{
		Findings: Findings{Closings: map[*model.Route][]model.Closing{}, Whole: map[*model.Route]model.Source{}},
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
	baseline  Baseline
	listeners []model.Listener
	served    []Rule
	work      int // pairs of rules compared so far
	// skipped holds a rule that was not compared because of maxComparisons, for each namespace. The key "" holds any such rule.
	skipped map[string]*Rule
}

// compare finds the gaps for one list of hidden rules, and closes them where necessary.
func (c *comparison) compare(h *Hidden) {
	served := c.served
	if h.Why == ByWithdrawn {
		served = slices.DeleteFunc(slices.Clone(served), func(r Rule) bool { return !r.Withdrawn })
	}
	closedBy := map[*Rule][]int{} // for each served rule, the indexes of the hidden rules that close it
	for i := range h.Rules {
		s := &h.Rules[i]
		if s.Checks == "" || s.Withdrawn || s.Variant.Follows() {
			continue
		}
		c.work += len(served)
		if c.work > maxComparisons {
			c.skip(s, h.Why)
			continue
		}
		for r := range c.reached(served, s, h, i) {
			if found, closed := c.judge(r, s, h); closed {
				closedBy[r] = append(closedBy[r], i)
			} else if found {
				c.Gaps = append(c.Gaps, Gap{r.Route, s.Route, false, h.Why})
			}
		}
	}
	for k := 0; k < len(served) && len(closedBy) > 0; k++ {
		for _, i := range closedBy[&served[k]] {
			c.close(&served[k], h, i, closedBy[&served[k]])
		}
	}
}

// reachedRoutes yields the served routes that may get the requests of protected, which is hidden.Rules[i].
func (c *comparison) reached(served []Rule, s *Rule, h *Hidden, i int) iter.Seq[*Rule] {
	takesAll := func(r Rule) bool { return !r.Withdrawn && !r.Match.Vague && r.covers(s) }
	yields := s.Match.Vague || s.Match.Path.Under != ""
	return func(yield func(*Rule) bool) {
		first := true
		for k := range served {
			r := &served[k]
			if !r.overlaps(s) || h.Why == ByWithdrawn && s.Place < r.Place && !yields {
				continue
			}
			if first {
				first = false
				c.work = c.work + len(h.Before) + i
				// If an earlier rule would take all its requests anyway, the rule protects nothing.
				if slices.ContainsFunc(h.Before, takesAll) || slices.ContainsFunc(h.Rules[:i], takesAll) {
					return
				}
			}
			// Stop at the first rule that certainly takes all remaining requests.
			lastVariant := k+1 == len(served) || !served[k+1].Variant.Follows()
			if !yield(r) || lastVariant && !r.Match.Vague && r.Match.Path.Under == "" && r.covers(s) {
				return
			}
		}
	}
}

// classifyGap reports whether the served rule lacks a check of the protected rule, and whether those requests must be rejected.
func (c *comparison) judge(r, s *Rule, h *Hidden) (found, closed bool) {
	why := h.Why
	hasChecks := Satisfies(r.Checks, s.Checks)
	switch {
	case len(r.Backends) == 0:
		return false, false
	case r.Withdrawn || why == ByWithdrawnHost:
		closed = !hasChecks || r.SkipsLogin && !s.SkipsLogin
		return closed, closed
	case hasChecks:
		return false, false
	case why == ByWholeSegments: // a longer path wins in the old gateway, too
		found = len(r.text) < len(s.text)
		return found, found && r.Source.Namespace == s.Source.Namespace
	case why == ByInvalidRegex: // this is a guess, so it must not affect another namespace
		closed = r.Source.Namespace == s.Source.Namespace && len(r.text) <= h.regexLength
		return closed, closed
	case why == ByWithdrawn || s.Checks == c.baseline.Checks || r.narrowerThan(s) || h.SameMatch && !r.match.Equal(s.match):
		return false, false
	}
	unchecked := c.baseline.Weaker(r.Route, s.Route)
	return true, why == ByConflict && unchecked && len(c.uncheckedPorts(r, h)) > 0 && r.Source.Namespace == s.Source.Namespace
}

// uncheckedPorts returns the ports on which the winner of a conflict requires no client certificate, within hidden.Port. 0 means all
// ports.
func (c *comparison) uncheckedPorts(r *Rule, h *Hidden) (ports []uint16) {
	port := h.Port
	check, asks := model.FilterOf[clientcertificate.Filter](r.Filters)
	if !asks || r.Withdrawn || h.Why != ByConflict {
		return []uint16{port}
	}
	for _, l := range c.listeners {
		if check.Cleartext && l.Scheme == model.HTTP && cmp.Or(port, l.Address.Port()) == l.Address.Port() {
			ports = append(ports, l.Address.Port())
		}
	}
	return collection.SortedUnique(ports, cmp.Compare)
}

// closeGap makes a served route reject the requests that hidden.Rules[i] would get. closingRules holds the indexes of all hidden rules
// that close a part of this route.
func (c *comparison) close(r *Rule, h *Hidden, i int, closing []int) {
	if _, closed := c.Whole[r.Route]; closed {
		return
	}
	s := &h.Rules[i]
	one := model.Closing{
		Host: h.Name, Match: s.match, For: model.Source{Kind: s.Source.Kind, Namespace: s.Source.Namespace, Name: s.Source.Name},
	}
	c.work += i
	if c.work > maxComparisons {
		c.skip(s, h.Why)
		return
	}
	// Exempt the requests that an earlier hidden rule would get, unless that rule closes the route too.
	for k := range h.Rules[:i] {
		before := &h.Rules[k]
		if _, closes := slices.BinarySearch(closing, k); closes || before.Withdrawn || before.Variant.Follows() ||
			!before.overlaps(s) || !before.overlaps(r) {
			continue
		}
		if before.Match.Vague && before.Source.Namespace != s.Source.Namespace {
			continue
		}
		if before.covers(r) {
			return
		}
		one.Except = append(one.Except, before.match)
	}
	c.Gaps = append(c.Gaps, Gap{r.Route, s.Route, true, h.Why})
	for _, one.Port = range c.uncheckedPorts(r, h) {
		c.Closings[r.Route] = append(c.Closings[r.Route], one)
	}
	if one.Host == "" && one.Port == 0 && one.Except == nil && s.covers(r) || closingsBytes(c.Closings[r.Route]) > maxClosingsBytes {
		c.Whole[r.Route] = one.For
	}
}

// recordSkipped records a rule that exceeds maxComparisons. It keeps the strongest such rule of each namespace.
func (c *comparison) skip(s *Rule, why hiddenBy) {
	c.skipped[""] = s
	if why == ByWithdrawn || why == ByRight || s.Checks == c.baseline.Checks {
		return
	}
	if known := c.skipped[s.Source.Namespace]; known == nil || !c.baseline.Weaker(s.Route, known.Route) {
		c.skipped[s.Source.Namespace] = s
	}
}

// closeForSkipped fails closed: it rejects all requests of each route that a skipped rule might have closed.
func (c *comparison) closeForSkipped() {
	for _, r := range c.served {
		s := c.skipped[r.Source.Namespace]
		if r.Withdrawn {
			s = c.skipped[""]
		}
		if s != nil && len(r.Backends) > 0 && (r.Withdrawn || c.baseline.Weaker(r.Route, s.Route)) {
			c.Whole[r.Route] = s.Source
			c.Gaps = append(c.Gaps, Gap{r.Route, s.Route, true, ByConflict})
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
func Duplicates(routes []*model.Route, common string) (places []int) {
	seen := map[model.PathMatch]map[string]bool{} // for the paths of protected routes: the conditions so far
	for _, r := range routes {
		if r.Checks != common {
			seen[r.Match.Path] = map[string]bool{}
		}
	}
	for i, r := range routes {
		if conditions := seen[r.Match.Path]; conditions != nil && !r.Variant.Follows() {
			when := r.Match.When.String()
			if conditions[when] && r.Checks != common {
				places = append(places, i)
			}
			conditions[when] = true
		}
	}
	return places
}
