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

// The bounds of the work on one host. A route that exceeds them is closed as a whole. That hits only the namespace that is at fault:
// the route is outdated, or has won against a protected rule of its own namespace.
const (
	maxComparisons   = 1 << 22
	maxClosingsBytes = 64 << 10 // of one route
	bytesOfMatch     = 256      // beside its texts
)

// Hidden is a list of rules that would get some requests of a host if all objects were valid and had no conflicts.
type Hidden struct {
	// Rules are in matching order.
	Rules []Rule
	// Before get requests ahead of the host.
	Before []Rule
	// Name and port limit them to some requests of the host.
	Name model.HostName
	Port uint16
	Why  hiddenBy
	// SameMatch is set if they have lost only to the rule with their own match.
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

// hiddenBy is what keeps rules from their requests.
type hiddenBy uint8

// The reasons for which a rule does not get its requests.
const (
	ByWithdrawn     hiddenBy = iota // a rule of a last good version that the newest one lacks
	ByConflict                      // an older object
	ByRight                         // an older route that may keep them: it has the same match, or its listener verifies clients
	ByWithdrawnHost                 // the other side of a conflict, which wins the hostname only through a last good version
	ByInvalidRegex                  // a mistake in their own regular expression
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
	// skipped has a rule for each namespace, and under "" one of any.
	skipped map[string]*Rule
}

func (c *comparison) compare(h *Hidden) {
	served := c.served
	if h.Why == ByWithdrawn {
		served = slices.DeleteFunc(slices.Clone(served), func(r Rule) bool { return !r.Withdrawn })
	}
	closedBy := map[*Rule][]int{}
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

// reached yields the routes that may get requests which s, the hidden rule i, would get.
func (c *comparison) reached(served []Rule, s *Rule, h *Hidden, i int) iter.Seq[*Rule] {
	takesAll := func(r Rule) bool { return !r.Withdrawn && !r.Match.Vague && r.covers(s) }
	yields := s.Match.Vague || s.Match.Path.Under != "" // to some routes that follow it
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
				if slices.ContainsFunc(h.Before, takesAll) || slices.ContainsFunc(h.Rules[:i], takesAll) {
					return
				}
			}
			lastVariant := k+1 == len(served) || !served[k+1].Variant.Follows()
			if !yield(r) || lastVariant && !r.Match.Vague && r.Match.Path.Under == "" && r.covers(s) {
				return
			}
		}
	}
}

// judge reports whether the served rule r lacks a check that the hidden rule s asks for, and whether those requests must fail.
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

// uncheckedPorts narrows h.Port, where 0 means all, to the ports on which the winner of a conflict asks for no client certificate.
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

// close closes what rule i would get of the requests of r. closing are all rules that close some of them.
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

// skip notes a rule that there is no time to compare.
func (c *comparison) skip(s *Rule, why hiddenBy) {
	c.skipped[""] = s
	if why == ByWithdrawn || why == ByRight || s.Checks == c.baseline.Checks {
		return
	}
	if known := c.skipped[s.Source.Namespace]; known == nil || !c.baseline.Weaker(s.Route, known.Route) {
		c.skipped[s.Source.Namespace] = s
	}
}

// closeForSkipped closes every route that such a rule could have closed.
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

// closingsBytes is an upper bound of what they take in the proxy.
func closingsBytes(closings []model.Closing) (size int) {
	const escaped = 2 * 6 // a regex stands there twice, and JSON may make six bytes of one
	for i := range closings {
		size += (1+len(closings[i].Except))*bytesOfMatch + escaped*len(closings[i].String())
	}
	return size
}

// Duplicates gives the places of the protected routes of a listener whose match an earlier rule has.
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
