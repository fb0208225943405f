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

// closing keeps closed what a host has no room to serve, and takes less room for it: a path is closed by its beginning, keep bytes
// more than the longest path that is served above it. So no request that was meant for it reaches that one. What other namespaces have
// below the beginning stays as it is.
type closing struct {
	*hostShare
	dropped []bool
	keep    int
	above   map[string]struct{}     // prefixes that are served, in lower case
	lengths []int                   // theirs, the longest first
	exactly map[int]struct{}        // closed as they are, by place
	covers  map[model.PathMatch]int // beginnings, and the place of the oldest path that each closes
	loose   map[string]*beginnings  // by namespace
}

// beginnings are those by which regular expressions of a namespace are closed.
type beginnings struct {
	whole map[string]struct{}
	parts map[string]int // what they begin with themselves, and the length of the shortest that does
}

// longestBeginning is how much of a regular expression is looked at to find out what it closes.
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
	for i, r := range s.routes { // in matching order: regular expressions are closed before others could take their requests
		if r.Match.Path.Type == model.PathRegex {
			c.closeRegex(i, r.Match.Path)
		} else if dropped[i] {
			c.closePlain(i, urlmatch.WithoutSlash(r.Match.Path.Value))
		}
	}
	return c
}

// end is how much of a text closes what begins with it.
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

func (c *closing) closePlain(i int, path string) {
	end, above := c.end(model.Lower(path))
	if end == len(path) {
		c.exactly[i] = struct{}{}
		return
	}
	// Beside regular expressions, who goes first depends on the kind.
	if cut := strings.LastIndexByte(path[:end], '/'); cut > above && !c.regex {
		c.cover(i, model.PathMatch{Type: model.PathPrefix, Value: path[:cut]})
		return
	}
	c.coverText(i, model.Lower(path[:end]))
}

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

// coverText closes whatever begins with a text, in lower case.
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

// before reports whether a regular expression could take requests that were meant for one that is closed by its beginning: it
// begins alike, and is long enough to go before that.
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

// atLeast is a lower bound of what the routes take.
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

// all gives the routes of the host, in matching order.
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

// closed gives the route that answers 503 in place of that of a candidate.
func (c *closing) closed(i int, p model.PathMatch) *model.Route {
	r := c.routes[i]
	return &model.Route{
		Match: model.Match{Path: p}, Unavailable: cmp.Or(r.Unavailable, routing.NoRoomInHost), Checks: r.Checks, Profile: c.DefaultProfile,
		Source: model.Source{Kind: r.Source.Kind, Namespace: r.Source.Namespace, Name: r.Source.Name},
	}
}
