package compose

import (
	"cmp"
	"iter"
	"slices"

	"headgate/gateway/compose/protection"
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

// hidden are rules that would get requests of a host, if its objects were valid and had no conflicts.
type hidden struct {
	// rules are in matching order.
	rules []rule
	// before get requests ahead of the host.
	before []rule
	// name and port limit them to some requests of the host.
	name model.HostName
	port uint16
	why  hiddenBy
	// sameMatch is set if they have lost only to the rule with their own match.
	sameMatch bool
}

// hiddenBy is what keeps rules from their requests.
type hiddenBy uint8

const (
	byWithdrawn hiddenBy = iota // a rule of a last good version that the newest one lacks
	byConflict                  // an older object
	byRight                     // an older route that may keep them: it has the same match, or its listener asks for client certificates
)

// gap is a route that gets requests which another rule protects.
type gap struct {
	served, protected *model.Route
	closed            bool
}

// comparison finds the gaps of one host.
type comparison struct {
	baseline  protection.Baseline
	listeners []model.Listener
	served    []rule
	closings  map[*model.Route][]model.Closing
	// whole are the routes that are closed altogether, and for whom.
	whole map[*model.Route]model.Source
	gaps  []gap
	work  int
	// skipped has a rule for each namespace, and under "" one of any.
	skipped map[string]*rule
}

func (c *comparison) compare(h *hidden) {
	served := c.served
	if h.why == byWithdrawn {
		served = slices.DeleteFunc(slices.Clone(served), func(r rule) bool { return !r.Withdrawn })
	}
	closedBy := map[*rule][]int{}
	for i := range h.rules {
		s := &h.rules[i]
		if s.Checks == "" || s.Withdrawn || s.Variant.Follows() {
			continue
		}
		if c.work += len(served); c.work > maxComparisons {
			c.skip(s, h.why)
			continue
		}
		for r := range c.reached(served, s, h, i) {
			if found, closed := c.judge(r, s, h); closed {
				closedBy[r] = append(closedBy[r], i)
			} else if found {
				c.gaps = append(c.gaps, gap{r.Route, s.Route, false})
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
func (c *comparison) reached(served []rule, s *rule, h *hidden, i int) iter.Seq[*rule] {
	takesAll := func(r rule) bool { return !r.Withdrawn && !r.Match.Vague && r.covers(s) }
	yields := s.Match.Vague || s.Match.Path.Under != "" // to some routes that follow it
	return func(yield func(*rule) bool) {
		first := true
		for k := range served {
			r := &served[k]
			if !r.overlaps(s) || h.why == byWithdrawn && s.place < r.place && !yields {
				continue
			}
			if first {
				first, c.work = false, c.work+len(h.before)+i
				if slices.ContainsFunc(h.before, takesAll) || slices.ContainsFunc(h.rules[:i], takesAll) {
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

// judge is the rule. It reports whether r lacks a check that s asks for, and whether those requests must fail.
func (c *comparison) judge(r, s *rule, h *hidden) (found, closed bool) {
	why := h.why
	switch {
	case len(r.Backends) == 0 || protection.Satisfies(r.Checks, s.Checks):
		return false, false
	case r.Withdrawn:
		return true, true
	case why == byWithdrawn || s.Checks == c.baseline.Checks || r.narrowerThan(s) || h.sameMatch && !r.match.Equal(s.match):
		return false, false
	}
	unchecked := c.baseline.Weaker(r.Route, s.Route)
	return true, why == byConflict && unchecked && len(c.uncheckedPorts(r, h.port)) > 0 && r.Source.Namespace == s.Source.Namespace
}

// uncheckedPorts narrows a port, where 0 means all, to those on which a route does not ask for the client certificate of its host.
func (c *comparison) uncheckedPorts(r *rule, port uint16) (ports []uint16) {
	check, asks := model.FilterOf[clientcertificate.Filter](r.Filters)
	if !asks || r.Withdrawn {
		return []uint16{port}
	}
	for _, l := range c.listeners {
		if check.Cleartext && l.Scheme == model.HTTP && cmp.Or(port, l.Address.Port()) == l.Address.Port() {
			ports = append(ports, l.Address.Port())
		}
	}
	return sortedUnique(ports, cmp.Compare)
}

// close closes what rule i would get of the requests of r. closing are all rules that close some of them.
func (c *comparison) close(r *rule, h *hidden, i int, closing []int) {
	if _, closed := c.whole[r.Route]; closed {
		return
	}
	s := &h.rules[i]
	one := model.Closing{Host: h.name, Match: s.match, For: model.Source{Kind: s.Source.Kind, Namespace: s.Source.Namespace, Name: s.Source.Name}}
	if c.work += i; c.work > maxComparisons {
		c.skip(s, h.why)
		return
	}
	for k := range h.rules[:i] {
		before := &h.rules[k]
		if _, closes := slices.BinarySearch(closing, k); closes || before.Withdrawn || before.Variant.Follows() || !before.overlaps(s) || !before.overlaps(r) {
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
	c.gaps = append(c.gaps, gap{r.Route, s.Route, true})
	for _, one.Port = range c.uncheckedPorts(r, h.port) {
		c.closings[r.Route] = append(c.closings[r.Route], one)
	}
	if one.Host == "" && one.Port == 0 && one.Except == nil && s.covers(r) || closingsBytes(c.closings[r.Route]) > maxClosingsBytes {
		c.whole[r.Route] = one.For
	}
}

// skip notes a rule that there is no time to compare.
func (c *comparison) skip(s *rule, why hiddenBy) {
	c.skipped[""] = s
	if why != byConflict || s.Checks == c.baseline.Checks {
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
			c.whole[r.Route], c.gaps = s.Source, append(c.gaps, gap{r.Route, s.Route, true})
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
