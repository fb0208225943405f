package rule

import (
	"math"
	"slices"
)

// Claim gives the requests of a match to a target.
type Claim[T any] struct {
	Match
	Target T
	// Takes is set if the claim gets requests that belong to this other target, because no match of Gateway API can go before it.
	Takes *T

	place int
}

// Order takes claims with the highest priority first. It returns claims that give each request to the same target under the
// precedence of Gateway API. A claim that gets no request is dropped. Where a claim would go before one of higher priority, it is
// narrowed, or their common requests get a claim of their own. That is not done for targets of which alike says that either will do.
func Order[T any](claims []Claim[T], alike func(first, second T) bool) []Claim[T] {
	o := &ordering[T]{alike: alike}
	for i, c := range claims {
		c.place = i
		o.add(c)
	}
	// Gateway API reads /a/ as /a, so that path is given back to those who have it.
	for _, c := range slices.Clone(o.claims) {
		if kind, text := c.Path.Written(); kind == Element && !c.Path.Has(text) {
			extra := c
			extra.Path = NewPath(Exact, text)
			extra.place = math.MaxInt
			o.separate(&extra, c.rank(), nil)
		}
	}
	slices.SortStableFunc(o.claims, func(a, b Claim[T]) int { return a.place - b.place })
	return o.claims
}

type ordering[T any] struct {
	claims []Claim[T]
	alike  func(first, second T) bool
}

// rank orders matches as headgate does: the greater one wins.
func (m Match) rank() []int {
	host := len(m.Host.Name)
	if m.Host.IsExact() {
		host = math.MaxInt
	}
	kind, text := m.Path.Written()
	return []int{host, slices.Index([]Kind{Element, Pattern, Exact}, kind), len(text), min(1, len(m.Method)), len(m.Headers), len(m.Query)}
}

// steals returns the requests that c, at this rank, would take from an earlier claim.
func steals[T any](c *Claim[T], rank []int, first *Claim[T]) (Match, bool) {
	if first.place >= c.place {
		return Match{}, false
	}
	common, found := first.Meet(c.Match)
	return common, found && c.Host.Includes(common.Host.Name) && (!first.Host.Includes(common.Host.Name) || slices.Compare(rank, first.rank()) >= 0)
}

func (o *ordering[T]) add(c Claim[T]) {
	// Narrowing makes a pattern longer, so it may then go before claims that it has passed.
	for i := 0; i < len(o.claims); i++ {
		first := &o.claims[i]
		if first.place > c.place || !first.coversBesidePath(c.Match) {
			continue
		}
		alike := o.alike(first.Target, c.Target)
		if first.Covers(c.Match) && (first.place == c.place && slices.Compare(first.rank(), c.rank()) >= 0 || first.place < c.place && (!alike || c.Covers(first.Match))) {
			return
		}
		if _, stolen := steals(&c, c.rank(), first); stolen && !alike {
			if rest, done := c.Path.without(first.Path); done && !rest.covers(c.Path) {
				c.Path = rest
				i = -1
			}
		}
	}
	o.separate(&c, c.rank(), o.alike)
	o.claims = append(o.claims, c)
}

// separate adds a claim that goes before c for all that c would take from others.
func (o *ordering[T]) separate(c *Claim[T], rank []int, alike func(first, second T) bool) {
	for i := range len(o.claims) {
		common, stolen := steals(c, rank, &o.claims[i])
		if !stolen || alike != nil && alike(o.claims[i].Target, c.Target) {
			continue
		}
		first := o.claims[i]
		if kind, _ := c.Path.Written(); kind != Exact && slices.Compare(common.rank(), rank) <= 0 {
			// A pattern goes before a prefix, and before a shorter pattern.
			common.Path = Path{slices.Concat(first.Path.in, c.Path.in), slices.Concat(first.Path.not, c.Path.not)}
			common.Path.in = append(common.Path.in, atom{kind: Start, text: "/", lead: "/"})
		}
		if slices.Compare(common.rank(), rank) <= 0 || len(o.claims) > maxClaims {
			c.Takes = &first.Target
			continue
		}
		first.Match = common
		o.add(first)
	}
}

// maxClaims ends the search where rules overlap in too many ways.
const maxClaims = 50_000
