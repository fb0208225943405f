package ingresshost

import (
	"cmp"
	"fmt"
	"slices"

	"headgate/gateway/compose/internal/core"
	"headgate/gateway/compose/internal/routing"
	"headgate/gateway/compose/internal/upstream"
	"headgate/gateway/fairshare"
	"headgate/gateway/filter/canary"
	"headgate/gateway/filter/errorpages"
	"headgate/gateway/luastate"
	"headgate/gateway/model"
	"headgate/gateway/problem"
)

// hostShare divides the room of a host among namespaces.
type hostShare struct {
	*ingressBuild
	candidates []candidate
	routes     []*model.Route // of the candidates
	order      []int          // places of the candidates, those of the oldest object first
	sizes      []int64        // bytes of each route
	level      int64          // the most bytes of a namespace
	// slow are the routes that are dropped because of what they cost each request.
	slow map[int]struct{}
}

// shareHost has the routes of a host fit into one record of the proxy, which would else take no change of the host any more, whoever
// makes it. Of a namespace that asks for more than its share, the paths of the youngest objects answer 503.
func (h *ingressBuild) shareHost(host *model.Host, candidates []candidate) {
	s := &hostShare{ingressBuild: h, candidates: candidates, routes: host.Routes, level: fairshare.Unlimited}
	s.dropSlow()
	if len(s.slow) == 0 && atMost(host) <= fairshare.Most(h.HostBytes) {
		return
	}
	s.order = oldestFirst(candidates)
	s.measure()
	if s.level == fairshare.Unlimited && len(s.slow) == 0 {
		return
	}
	host.Routes = s.fit()
	h.keepUpstreams(host)
}

// measure finds out what each route takes and what each namespace may take. What several routes of an object have in common counts for
// the oldest of them.
func (s *hostShare) measure() {
	sorted := &model.Host{}
	for _, i := range s.order {
		sorted.Routes = append(sorted.Routes, s.routes[i])
	}
	paths, rests := luastate.RouteSizes(sorted, s.DefaultProfile)
	s.sizes = make([]int64, len(s.order))
	sums := map[string]int64{}
	for n, i := range s.order {
		s.sizes[i] = paths[n] + rests[n]
		sums[s.owner(i)] += s.sizes[i]
	}
	asked := make([]int64, 0, len(sums))
	for _, sum := range sums {
		asked = append(asked, sum)
	}
	s.level = fairshare.Level(asked, s.HostBytes)
}

func (s *hostShare) owner(i int) string { return s.candidates[i].Version.Meta.Namespace }

// attempts are ways to divide a share, the best first: how many sixteenths of it are for what is served, and how exactly the rest is
// closed (closing.keep). Beginnings of a few letters also close what others have below "/".
func attempts() [][2]int {
	return [][2]int{{15, 48}, {15, 12}, {12, 48}, {12, 12}, {15, 6}, {15, 3}, {12, 3}, {8, 1}, {0, 1}}
}

// fit gives the routes that there is room for, and those that close what is dropped.
func (s *hostShare) fit() []*model.Route {
	const parts = 16
	var c *closing
	for _, a := range attempts() {
		c = newClosing(s, s.drop(s.level/parts*int64(a[0])), a[1])
		if c.atLeast() > s.HostBytes {
			continue
		}
		if routes := c.all(); routing.BytesOf(routes, s.DefaultProfile) <= s.HostBytes {
			s.reportDropped(c.dropped)
			return routes
		}
	}
	// So many namespaces ask for so much that not even the first letters fit.
	s.reportDropped(c.dropped)
	return c.all()
}

// drop reports which routes of those who ask for more than their share do not fit into the part of it that is for served ones.
func (s *hostShare) drop(served int64) []bool {
	dropped := make([]bool, len(s.routes))
	for i := range s.slow {
		dropped[i] = true
	}
	if s.level == fairshare.Unlimited {
		return dropped
	}
	sums := map[string]int64{}
	given := map[string]int64{}
	for i, size := range s.sizes {
		sums[s.owner(i)] += size
	}
	for _, i := range s.order {
		owner := s.owner(i)
		if sums[owner] <= s.level || dropped[i] {
			continue
		}
		if given[owner]+s.sizes[i] > served {
			dropped[i] = true
			continue
		}
		given[owner] += s.sizes[i]
	}
	return dropped
}

// dropSlow finds the regular expressions that are too many to be run one by one.
func (s *hostShare) dropSlow() {
	if !s.regex {
		return
	}
	var slow []int
	for i, r := range s.routes {
		if r.Match.Path.Type == model.PathRegex && !model.Joins(r.Match.Path.Value) {
			slow = append(slow, i)
		}
	}
	if int64(len(slow)) <= fairshare.Most(s.SlowRegexes) {
		return
	}
	slices.SortFunc(slow, func(i, k int) int { return compareCandidates(&s.candidates[i], &s.candidates[k]) })
	items := make([]fairshare.Item, len(slow))
	for n, i := range slow {
		items[n] = fairshare.Item{Owner: s.owner(i), Size: 1}
	}
	s.slow = map[int]struct{}{}
	for n, v := range fairshare.Divide(items, s.SlowRegexes) {
		if v != fairshare.Served {
			s.slow[slow[n]] = struct{}{}
		}
	}
}

// oldestFirst gives the places of the candidates by the age of their objects.
func oldestFirst(candidates []candidate) []int {
	order := make([]int, len(candidates))
	for i := range order {
		order[i] = i
	}
	slices.SortFunc(order, func(i, k int) int { return compareCandidates(&candidates[i], &candidates[k]) })
	return order
}

// compareCandidates puts the paths of the oldest object first, and those of one in the order in which they stand there; the default backend
// comes last.
func compareCandidates(a, b *candidate) int {
	return cmp.Or(
		core.CompareAge(a.Entry, b.Entry),
		falseFirst(a.Path.IsFallback(), b.Path.IsFallback()),
		cmp.Compare(a.Path.Rule, b.Path.Rule), cmp.Compare(a.Path.Index, b.Path.Index))
}

// atMost is a bound of BytesOf that costs next to nothing: nearly every host is far below the limit.
func atMost(h *model.Host) int64 {
	const (
		numbersAndNames = 400
		escaped         = 6 // bytes that a byte may become in JSON
	)
	sum := luastate.FiltersSize(h.Routes)
	for _, r := range h.Routes {
		s := &r.Source
		text := len(r.Match.Path.Value) + len(r.Match.Path.Under) + len(r.CookiePath) + len(r.PeerHost) +
			len(s.Namespace) + len(s.Name) + len(s.Service) + len(s.Port)
		for _, b := range r.Backends {
			text += len(b.Upstream)
		}
		for _, f := range r.Inline {
			if rewrite, ok := f.(model.RewritePath); ok {
				for _, part := range rewrite.Parts {
					text += len(part.Literal) + 2
				}
			}
		}
		sum += numbersAndNames + escaped*text
	}
	return int64(sum)
}

// reportDropped tells each object how many of its paths are not served. What answered 503 anyway has been reported.
func (s *hostShare) reportDropped(dropped []bool) {
	first := map[*core.Entry]*candidate{}
	counts := map[*core.Entry]int{}
	var short []*core.Entry
	for _, i := range s.order {
		if !dropped[i] || s.routes[i].Unavailable != "" {
			continue
		}
		e := s.candidates[i].Entry
		if counts[e] == 0 {
			first[e] = &s.candidates[i]
			short = append(short, e)
		}
		counts[e]++
	}
	for _, e := range short {
		c := first[e]
		s.Problems = append(s.Problems, c.Version.Problem(c.Fields().Whole, problem.TooManyPaths, fmt.Sprintf(
			"namespace %s has more paths or regular expressions on host %q than its share: write fewer or shorter ones, or use another host; "+
				"%d paths of this %s answer 503, and so may what begins like them, such as %s",
			c.Version.Meta.Namespace, s.Name, counts[e], c.Version.Kind, problem.Quote(c.Path.Value))))
	}
}

// keepUpstreams forgets those that no route of the host has in the end.
func (h *ingressBuild) keepUpstreams(host *model.Host) {
	kept := map[model.UpstreamID]struct{}{}
	for _, r := range host.Routes {
		if pages, ok := model.FilterOf[errorpages.Filter](r.Filters); ok {
			kept[pages.Upstream] = struct{}{}
		}
		for _, b := range r.Backends {
			kept[b.Upstream] = struct{}{}
		}
		canaries, _ := model.FilterOf[canary.Filter](r.Filters)
		for i := range canaries.List {
			kept[canaries.List[i].Upstream] = struct{}{}
		}
	}
	h.UsedUpstreams = slices.DeleteFunc(h.UsedUpstreams, func(ref upstream.Ref) bool {
		_, keep := kept[ref.ID()]
		return !keep
	})
}
