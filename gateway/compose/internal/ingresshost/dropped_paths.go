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
type closing struct {
	*hostShare
	dropped []bool // by route index
	keep    int
	above   map[string]struct{}     // in lower case
	lengths []int                   // the distinct lengths of servedPrefixes, longest first
	exactly map[int]struct{}        // indexes of the routes that are short enough to need no cover
	covers  map[model.PathMatch]int // each cover, with the index of the oldest route that it blocks
	loose   map[string]*beginnings  // by namespace
}

// coverSet holds the literal prefixes that block the dropped regexes of one namespace.
type beginnings struct {
	whole map[string]struct{} // the covers
	parts map[string]int      // each proper prefix of a cover, with the length of the shortest cover that starts with it
}

// maxLiteralPrefix limits how many bytes of a regex's literal prefix are used.
const longestBeginning = 1024

func newClosing(s *hostShare, dropped []bool, keep int) *closing {
	c := &closing{
		hostShare: s, dropped: dropped, keep: keep, above: map[string]struct{}{},
		exactly: map[int]struct{}{}, covers: map[model.PathMatch]int{}, loose: map[string]*beginnings{},
	}
	for i, r := range s.routes {
		if text := model.Lower(urlmatch.WithoutSlash(r.Match.Path.Value)); !dropped[i] && r.Match.Path.Type == model.PathPrefix && text != "/" {
			c.above[text] = struct{}{}
			c.lengths = append(c.lengths, len(text))
		}
	}
	slices.SortFunc(c.lengths, func(a, b int) int { return cmp.Compare(b, a) })
	c.lengths = slices.Compact(c.lengths)
	// The routes are in matching order, so a dropped regex is blocked before the later regexes that could take its requests are examined.
	for i, r := range s.routes {
		if r.Match.Path.Type == model.PathRegex {
			c.closeRegex(i, r.Match.Path)
		} else if dropped[i] {
			c.closePlain(i, urlmatch.WithoutSlash(r.Match.Path.Value))
		}
	}
	return c
}

// coverLength returns the length of the cover for a path, and the length of the longest served prefix above the path.
func (c *closing) end(text string) (end, above int) {
	for _, n := range c.lengths {
		if n > len(text) || n < len(text) && text[n] != '/' {
			continue
		}
		if _, served := c.above[text[:n]]; served {
			above = n
			break
		}
	}
	return min(len(text), above+1+c.keep), above
}

// blockPlainPath blocks the dropped Exact or Prefix route with index i.
func (c *closing) closePlain(i int, path string) {
	end, above := c.end(model.Lower(path))
	if end == len(path) {
		c.exactly[i] = struct{}{}
		return
	}
	// Prefer a Prefix route as the cover. A host with regexes needs a regex instead, because precedence there depends on the type of match.
	if cut := strings.LastIndexByte(path[:end], '/'); cut > above && !c.regex {
		c.cover(i, model.PathMatch{Type: model.PathPrefix, Value: path[:cut]})
		return
	}
	c.coverText(i, model.Lower(path[:end]))
}

// blockRegex blocks the regex route with index i if it is dropped, or if it could take the requests of a regex that was dropped.
func (c *closing) closeRegex(i int, p model.PathMatch) {
	text, _ := model.LiteralStart(p.Value)
	if text == "" {
		text = "/"
	}
	text = text[:min(len(text), longestBeginning)]
	b := c.loose[c.owner(i)]
	if !c.dropped[i] && !b.before(text, len(c.candidates[i].text)) {
		return
	}
	c.dropped[i] = true
	if _, slow := c.slow[i]; !slow && len(p.Value) <= c.keep {
		c.exactly[i] = struct{}{}
		return
	}
	if b == nil {
		b = &beginnings{whole: map[string]struct{}{}, parts: map[string]int{}}
		c.loose[c.owner(i)] = b
	}
	end, _ := c.end(text)
	b.add(text[:end])
	c.coverText(i, text[:end])
}

// addTextCover blocks all paths that start with the text, which must be in lower case.
func (c *closing) coverText(i int, text string) {
	c.cover(i, model.PathMatch{Type: model.PathRegex, Value: regexp.QuoteMeta(text), Under: text})
}

func (c *closing) cover(i int, p model.PathMatch) {
	if oldest, known := c.covers[p]; !known || compareCandidates(&c.candidates[i], &c.candidates[oldest]) < 0 {
		c.covers[p] = i
	}
}

func (b *beginnings) add(text string) {
	if _, known := b.whole[text]; known {
		return
	}
	b.whole[text] = struct{}{}
	for n := 1; n < len(text); n++ {
		if shortest, known := b.parts[text[:n]]; !known || len(text) < shortest {
			b.parts[text[:n]] = len(text)
		}
	}
}

// mayShadow reports whether a regex could take requests that a cover should block. That is the case if its literal prefix starts with
// a cover, or if a cover starts with that prefix and the regex is long enough to be tried first.
func (b *beginnings) before(text string, length int) bool {
	if b == nil {
		return false
	}
	for n := 1; n <= len(text); n++ {
		if _, closed := b.whole[text[:n]]; closed {
			return true
		}
	}
	shortest, closed := b.parts[text]
	return closed && length >= shortest
}

// minBytes returns a lower bound on the encoded size of the routes.
func (c *closing) atLeast() int64 {
	var sum int64
	for i, size := range c.sizes {
		if !c.dropped[i] {
			sum += size
		}
	}
	for i := range c.exactly {
		sum += int64(len(c.routes[i].Match.Path.Value))
	}
	for p := range c.covers {
		sum += int64(len(p.Value) + len(p.Under))
	}
	return sum
}

// buildRoutes returns the served and the blocking routes of the host, in matching order.
func (c *closing) all() []*model.Route {
	covers := make([]model.PathMatch, 0, len(c.covers))
	for p := range c.covers {
		covers = append(covers, p)
	}
	slices.SortFunc(covers, func(a, b model.PathMatch) int {
		return cmp.Or(cmp.Compare(len(b.Under), len(a.Under)), cmp.Compare(a.Value, b.Value))
	})
	list := make([]*model.Route, 0, len(c.routes))
	for i, r := range c.routes {
		// Longer regexes are tried first, so insert the covers that are longer than this one.
		for r.Match.Path.Type == model.PathRegex && len(covers) > 0 && len(covers[0].Under) > len(c.candidates[i].text) {
			list = append(list, c.closed(c.covers[covers[0]], covers[0]))
			covers = covers[1:]
		}
		if _, exactly := c.exactly[i]; exactly {
			r = c.closed(i, r.Match.Path)
		} else if c.dropped[i] {
			continue
		}
		list = append(list, r)
	}
	for _, p := range covers {
		list = append(list, c.closed(c.covers[p], p))
	}
	return list
}

// blockingRoute returns a route with the given match that returns 503 in place of route i.
func (c *closing) closed(i int, p model.PathMatch) *model.Route {
	r := c.routes[i]
	return &model.Route{
		Match: model.Match{Path: p}, Unavailable: cmp.Or(r.Unavailable, routing.NoRoomInHost), Checks: r.Checks, Profile: c.DefaultProfile,
		Source: model.Source{Kind: r.Source.Kind, Namespace: r.Source.Namespace, Name: r.Source.Name},
	}
}
