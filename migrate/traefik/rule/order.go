package rule

import (
	"math"
	"slices"
)

// Two orders matter in this file. "Priority" is Traefik's order, and says which target should get a request. "Rank" is the order of Gateway
// API, and says which match would really get it. A match "steals" a request if it wins by rank although it loses by priority.
//
// A Match is a set of requests, given by host, path, method, headers and query. One match "covers" another if it contains all of
// the other's requests. A Path is the set of paths that satisfy all of its required matchers and none of its excluded matchers.

// Claim says that the requests of a match should go to a target, such as a Traefik router.
type Claim[T any] struct {
	Match
	Target T
	// StealsFrom is set by Order for a conflict that it cannot resolve: this claim would receive requests that belong to that target.
	StealsFrom *T

	position int // the index in Order's input; a lower index means a higher priority
}

// Order translates explicit priorities into the precedence of Gateway API, where the most specific match wins. It takes claims sorted
// by descending priority, and returns claims that send each request to the same target in Gateway API.
//
// A claim that would never receive a request is dropped. A claim that would steal requests is narrowed. If that is impossible, an extra
// claim gives the overlap to the target of higher priority. For example, "POST" goes to target A and has priority over "/api", which goes
// to B but ranks higher. Order then adds "POST /api" for A.
//
// interchangeable reports whether requests for the target first may go to the target second instead, as for two Traefik routers of equal
// priority. Order leaves the overlap of such targets alone.
func Order[T any](claims []Claim[T], interchangeable func(first, second T) bool) []Claim[T] {
	o := &ordering[T]{interchangeable: interchangeable}
	for i, c := range claims {
		c.position = i
		o.add(c)
	}
	// Suppose that Traefik sends the prefix /a/ to B, and / to A. The path /a, without the slash, then goes to A. But the prefix /a/ becomes
	// Gateway API's prefix /a, which also matches that bare path. So for each claim c with such a prefix, give the bare path back. In the
	// example, that adds the exact path /a for A.
	for _, c := range slices.Clone(o.claims) {
		if kind, text := c.Path.ToGatewayAPI(); kind == SegmentPrefix && !c.Path.Has(text) {
			// Describe the bare path as a claim of the lowest priority, so that every claim that really matches this path has priority over it.
			// addOverlapClaims then adds extra claims for their targets. barePath itself is never added.
			barePath := c
			barePath.Path = NewPath(Exact, text)
			barePath.position = math.MaxInt
			// In Gateway API, it is c that matches the bare path, so the extra claims must outrank c. They are needed even if the targets are
			// interchangeable, because c never gets this path in Traefik.
			neverInterchangeable := func(_, _ T) bool { return false }
			o.addOverlapClaims(&barePath, c.rank(), neverInterchangeable)
		}
	}
	slices.SortStableFunc(o.claims, func(a, b Claim[T]) int { return a.position - b.position })
	return o.claims
}

// ordering holds the claims that Order has produced so far.
type ordering[T any] struct {
	claims          []Claim[T]
	interchangeable func(first, second T) bool
}

// rank returns the match's precedence in headgate, for slices.Compare; the greater rank wins. The criteria are, in order: host, kind
// of path, length of the path, method, number of headers, and number of query parameters.
func (m Match) rank() []int {
	host := len(m.Host.Name)
	if m.Host.IsExact() {
		host = math.MaxInt
	}
	kind, text := m.Path.ToGatewayAPI()
	pathKind := slices.Index([]Kind{SegmentPrefix, Pattern, Exact}, kind) // an exact path ranks highest
	hasMethod := min(1, len(m.Method))                                    // 0 or 1
	return []int{host, pathKind, len(text), hasMethod, len(m.Headers), len(m.Query)}
}

// steals reports whether c, with the given rank, would take requests from a claim of higher priority. It also returns their overlap.
func steals[T any](c *Claim[T], rank []int, higher *Claim[T]) (Match, bool) {
	if higher.position >= c.position {
		return Match{}, false
	}
	overlap, found := higher.Intersect(c.Match)
	// Intersect compares hosts as Traefik does, and Includes as Gateway API does. The two can disagree. For example, the Traefik pattern
	// `.*example\.com` matches myexample.com, but its translation *.example.com does not. c cannot steal a request that its hostname does not
	// match in Gateway API.
	if !found || !c.Host.Includes(overlap.Host.Name) {
		return overlap, false
	}
	// c wins the overlap if it ranks higher, and may win on a tie. Whatever the ranks, c also wins if the higher claim does not match the
	// overlap's hostname at all in Gateway API.
	higherMissesHost := !higher.Host.Includes(overlap.Host.Name)
	return overlap, higherMissesHost || slices.Compare(rank, higher.rank()) >= 0
}

// add adds a claim, unless an existing claim makes it redundant. It resolves conflicts by narrowing the claim's path if possible, and
// otherwise with extra claims.
func (o *ordering[T]) add(c Claim[T]) {
	for i := range o.claims {
		existing := &o.claims[i]
		// Skip a claim of lower priority. Also skip one whose host, method, headers or query do not cover those of c. Neither can make c
		// redundant, or narrow its path.
		if existing.position > c.position || !existing.coversIgnoringPath(c.Match) {
			continue
		}
		if o.makesRedundant(existing, &c) {
			return
		}
		if _, stolen := steals(&c, c.rank(), existing); !stolen || o.interchangeable(existing.Target, c.Target) {
			continue
		}
		// c steals from the existing claim, so exclude that claim's paths from c. If this really makes c smaller, start over with the narrowed
		// claim, because its longer regular expression may outrank claims that were already checked.
		if narrowed, ok := c.Path.subtract(existing.Path); ok && !narrowed.covers(c.Path) {
			c.Path = narrowed
			o.add(c)
			return
		}
	}
	o.addOverlapClaims(&c, c.rank(), o.interchangeable)
	o.claims = append(o.claims, c)
}

// makesRedundant reports whether c can be dropped because of an existing claim of the same or a higher priority.
func (o *ordering[T]) makesRedundant(existing, c *Claim[T]) bool {
	if !existing.Covers(c.Match) {
		return false
	}
	if existing.position == c.position {
		// Both have the same priority and target, because an extra claim inherits these from an input claim. c only helps if it ranks higher.
		return slices.Compare(existing.rank(), c.rank()) >= 0
	}
	// By priority, the existing claim gets all requests of c, so c is normally dropped. The exception is a c that is more specific, and whose
	// target may get the requests instead. For example, /a/b is kept beside /a if both routers have the same priority in Traefik.
	hasSameRequests := c.Covers(existing.Match)
	return hasSameRequests || !o.interchangeable(existing.Target, c.Target)
}

// addOverlapClaims protects each higher-priority claim from c, by adding a claim for their overlap that outranks c. If that is
// impossible, it sets c.StealsFrom. rank is the rank with which c competes.
func (o *ordering[T]) addOverlapClaims(c *Claim[T], rank []int, interchangeable func(first, second T) bool) {
	outranksClaim := func(m Match) bool { return slices.Compare(m.rank(), rank) > 0 }
	for i := range len(o.claims) {
		overlap, stolen := steals(c, rank, &o.claims[i])
		if !stolen || interchangeable(o.claims[i].Target, c.Target) {
			continue
		}
		higher := o.claims[i]
		// The extra claim must outrank c. If it does not, write its path as a long regular expression, which outranks a prefix and any shorter
		// regular expression. That is pointless if c has an exact path, which always ranks higher.
		if kind, _ := c.Path.ToGatewayAPI(); kind != Exact && !outranksClaim(overlap) {
			overlap.Path = intersectionAsLongPattern(higher.Path, c.Path)
		}
		if !outranksClaim(overlap) || len(o.claims) > maxClaims {
			c.StealsFrom = &higher.Target
			continue
		}
		overlapClaim := higher // the same target and priority
		overlapClaim.Match = overlap
		o.add(overlapClaim)
	}
}

// intersectionAsLongPattern returns the paths that are in both sets. It keeps all redundant matchers on purpose, so that the result is
// written as a long regular expression.
func intersectionAsLongPattern(a, b Path) Path {
	matchesEveryPath := pathMatcher{kind: StringPrefix, text: "/", literalPrefix: "/"}
	return Path{
		required: append(slices.Concat(a.required, b.required), matchesEveryPath),
		excluded: slices.Concat(a.excluded, b.excluded),
	}
}

// maxClaims is the number of claims beyond which no extra claims are added. It matters only if the rules overlap in very many ways.
const maxClaims = 50_000
