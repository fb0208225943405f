package ingresshost

import (
	"cmp"
	"regexp"
	"slices"
	"strings"

	"headgate/gateway/compose/internal/routing"
	"headgate/gateway/compose/internal/urlmatch"
	"headgate/gateway/model"
)

// droppedPaths builds the routes that return 503 for paths that exceed a host's size quota. Without such routes, the requests for a
// dropped path would fall through to a less specific path, which may lack its access control.
//
// To save space, one short prefix, called a cover, blocks many dropped paths. The cover extends prefixLength bytes beyond the longest
// served path above it. For example, if /api is served and prefixLength is 3, the cover /api/ord blocks both /api/orders and
// /api/ordinals. Paths that other namespaces have below a cover are still served.
type droppedPaths struct {
	// hostQuota provides the host's routes in matching order. Its lists candidates (the Ingress paths) and sizes have the same indexes.
	*hostQuota
	dropped        []bool // by route index
	prefixLength   int
	servedPrefixes map[string]struct{}     // in lower case
	lengths        []int                   // the distinct lengths of servedPrefixes, longest first
	blockedInFull  map[int]struct{}        // indexes of the dropped routes that are so short that their own path blocks them, without a cover
	covers         map[model.PathMatch]int // each cover, with the index of the oldest route that it blocks
	regexCovers    map[string]*coverSet    // by namespace
}

// coverSet holds the literal prefixes that block the dropped regexes of one namespace.
type coverSet struct {
	covers           map[string]struct{}
	shortestByPrefix map[string]int // each proper prefix of a cover, with the length of the shortest cover that starts with it
}

// maxLiteralPrefix limits how many bytes of a regex's literal prefix are used.
const maxLiteralPrefix = 1024

func newDroppedPaths(quota *hostQuota, dropped []bool, prefixLength int) *droppedPaths {
	c := &droppedPaths{
		hostQuota: quota, dropped: dropped, prefixLength: prefixLength, servedPrefixes: map[string]struct{}{},
		blockedInFull: map[int]struct{}{}, covers: map[model.PathMatch]int{}, regexCovers: map[string]*coverSet{},
	}
	// Index the Prefix routes that are still served, except "/".
	for i, r := range quota.routes {
		text := model.Lower(urlmatch.TrimTrailingSlashes(r.Match.Path.Value))
		if !dropped[i] && r.Match.Path.Type == model.PathPrefix && text != "/" {
			c.servedPrefixes[text] = struct{}{}
			c.lengths = append(c.lengths, len(text))
		}
	}
	slices.SortFunc(c.lengths, func(a, b int) int { return cmp.Compare(b, a) })
	c.lengths = slices.Compact(c.lengths)
	// The routes are in matching order, so a dropped regex is blocked before the later regexes that could take its requests are examined.
	for i, r := range quota.routes {
		if r.Match.Path.Type == model.PathRegex {
			c.blockRegex(i, r.Match.Path)
		} else if dropped[i] {
			c.blockPlainPath(i, urlmatch.TrimTrailingSlashes(r.Match.Path.Value))
		}
	}
	return c
}

// coverLength returns the length of the cover for a path, and the length of the longest served prefix above the path.
func (d *droppedPaths) coverLength(text string) (coverBytes, servedPrefixBytes int) {
	for _, n := range d.lengths {
		endsInsideSegment := n < len(text) && text[n] != '/' // for example, /api in /apiary
		if n > len(text) || endsInsideSegment {
			continue
		}
		if _, served := d.servedPrefixes[text[:n]]; served {
			servedPrefixBytes = n
			break
		}
	}
	return min(len(text), servedPrefixBytes+1+d.prefixLength), servedPrefixBytes // The 1 is for the slash after the served prefix.
}

// blockPlainPath blocks the dropped Exact or Prefix route with index i.
func (d *droppedPaths) blockPlainPath(i int, path string) {
	coverBytes, servedPrefixBytes := d.coverLength(model.Lower(path))
	if coverBytes == len(path) { // The cover would be as long as the path itself.
		d.blockedInFull[i] = struct{}{}
		return
	}
	// Prefer a Prefix route as the cover. A host with regexes needs a regex instead, because precedence there depends on the type of match.
	// For example, the cover text /api/v1/or is cut back to the Prefix /api/v1. With /api served, /api/ord cannot be cut, and needs a regex.
	lastSlash := strings.LastIndexByte(path[:coverBytes], '/')
	if lastSlash > servedPrefixBytes && !d.hasRegexes {
		d.addCover(i, model.PathMatch{Type: model.PathPrefix, Value: path[:lastSlash]})
		return
	}
	d.addTextCover(i, model.Lower(path[:coverBytes]))
}

// blockRegex blocks the regex route with index i if it is dropped, or if it could take the requests of a regex that was dropped.
func (d *droppedPaths) blockRegex(i int, p model.PathMatch) {
	literalPrefix, _ := model.LiteralStart(p.Value) // such as "/api/v" for the regex /api/v[0-9]+
	if literalPrefix == "" {
		literalPrefix = "/"
	}
	literalPrefix = literalPrefix[:min(len(literalPrefix), maxLiteralPrefix)]
	namespaceCovers := d.regexCovers[d.namespaceOf(i)]
	// Regexes are tried in the order of the length of their sortKey, longest first.
	if !d.dropped[i] && !namespaceCovers.mayShadow(literalPrefix, len(d.candidates[i].sortKey)) {
		return
	}
	d.dropped[i] = true
	// A short regex can block its own requests, unless it was dropped because the host has too many slow regexes.
	if _, slow := d.droppedRegexes[i]; !slow && len(p.Value) <= d.prefixLength {
		d.blockedInFull[i] = struct{}{}
		return
	}
	if namespaceCovers == nil {
		namespaceCovers = &coverSet{covers: map[string]struct{}{}, shortestByPrefix: map[string]int{}}
		d.regexCovers[d.namespaceOf(i)] = namespaceCovers
	}
	coverBytes, _ := d.coverLength(literalPrefix)
	namespaceCovers.add(literalPrefix[:coverBytes])
	d.addTextCover(i, literalPrefix[:coverBytes])
}

// addTextCover blocks all paths that start with the text, which must be in lower case.
func (d *droppedPaths) addTextCover(i int, text string) {
	// Under is the literal prefix of the regex. It makes the cover outrank shorter Prefix routes.
	d.addCover(i, model.PathMatch{Type: model.PathRegex, Value: regexp.QuoteMeta(text), Under: text})
}

// addCover records a cover for route i. If several routes share the cover, the oldest one is kept as its source.
func (d *droppedPaths) addCover(i int, p model.PathMatch) {
	if oldest, known := d.covers[p]; !known || compareCandidates(&d.candidates[i], &d.candidates[oldest]) < 0 {
		d.covers[p] = i
	}
}

func (s *coverSet) add(text string) {
	if _, known := s.covers[text]; known {
		return
	}
	s.covers[text] = struct{}{}
	for n := 1; n < len(text); n++ {
		if shortest, known := s.shortestByPrefix[text[:n]]; !known || len(text) < shortest {
			s.shortestByPrefix[text[:n]] = len(text)
		}
	}
}

// mayShadow reports whether a regex could take requests that a cover should block. That is the case if its literal prefix starts with
// a cover, or if a cover starts with that prefix and the regex is long enough to be tried first.
// For example, the cover /adm could lose requests to the regex /admin/.* (the first case), and to /a[a-z]+/list (the second case).
func (s *coverSet) mayShadow(literalPrefix string, regexLength int) bool {
	if s == nil {
		return false
	}
	for n := 1; n <= len(literalPrefix); n++ {
		if _, found := s.covers[literalPrefix[:n]]; found {
			return true
		}
	}
	shortest, found := s.shortestByPrefix[literalPrefix]
	return found && regexLength >= shortest
}

// minBytes returns a lower bound on the encoded size of the routes.
func (d *droppedPaths) minBytes() int64 {
	var sum int64
	for i, size := range d.sizes {
		if !d.dropped[i] {
			sum += size
		}
	}
	for i := range d.blockedInFull {
		sum += int64(len(d.routes[i].Match.Path.Value))
	}
	for p := range d.covers {
		sum += int64(len(p.Value) + len(p.Under))
	}
	return sum
}

// buildRoutes returns the served and the blocking routes of the host, in matching order.
func (d *droppedPaths) buildRoutes() []*model.Route {
	covers := make([]model.PathMatch, 0, len(d.covers))
	for p := range d.covers {
		covers = append(covers, p)
	}
	slices.SortFunc(covers, func(a, b model.PathMatch) int {
		return cmp.Or(cmp.Compare(len(b.Under), len(a.Under)), cmp.Compare(a.Value, b.Value)) // longest first
	})
	list := make([]*model.Route, 0, len(d.routes))
	for i, r := range d.routes {
		// Longer regexes are tried first, so insert the covers that are longer than this one.
		for r.Match.Path.Type == model.PathRegex && len(covers) > 0 && len(covers[0].Under) > len(d.candidates[i].sortKey) {
			longest := covers[0]
			routeIndex := d.covers[longest]
			list = append(list, d.blockingRoute(routeIndex, longest))
			covers = covers[1:]
		}
		if _, blockedInFull := d.blockedInFull[i]; blockedInFull {
			r = d.blockingRoute(i, r.Match.Path)
		} else if d.dropped[i] {
			continue
		}
		list = append(list, r)
	}
	for _, p := range covers {
		list = append(list, d.blockingRoute(d.covers[p], p))
	}
	return list
}

// blockingRoute returns a route with the given match that returns 503 in place of route i.
func (d *droppedPaths) blockingRoute(i int, p model.PathMatch) *model.Route {
	r := d.routes[i]
	return &model.Route{
		Match: model.Match{Path: p}, Unavailable: cmp.Or(r.Unavailable, routing.NoRoomInHost), Checks: r.Checks, Profile: d.DefaultProfile,
		Source: model.Source{Kind: r.Source.Kind, Namespace: r.Source.Namespace, Name: r.Source.Name},
	}
}
