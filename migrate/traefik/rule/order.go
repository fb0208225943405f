package rule

import (
	"math"
	"slices"

	"headgate/migrate/overlap"
)

// Two orders matter in this file. "Priority" is Traefik's order, and says which target should get a request. "Rank" is the order of Gateway
// API, and says which match would really get it. A match "steals" a request if it wins by rank although it loses by priority.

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
// interchangeable reports whether requests for the intended target may go to the substitute instead, as for two Traefik routers of equal
// priority. Order leaves the overlap of such targets alone.
func Order[T any](claims []Claim[T], interchangeable func(intended, substitute T) bool) []Claim[T] {
	o := &ordering[T]{interchangeable: interchangeable}
	for i, c := range claims {
		c.position = i
		o.add(c)
	}
	for _, c := range slices.Clone(o.claims) {
		o.giveBackBarePath(c)
	}
	slices.SortStableFunc(o.claims, func(a, b Claim[T]) int { return a.position - b.position })
	return o.claims
}

type ordering[T any] struct {
	claims          []Claim[T]
	index           overlap.Index // of claims
	interchangeable func(intended, substitute T) bool
}

// giveBackBarePath handles a prefix that ends in a slash, which matches one more path in Gateway API than in Traefik.
//
// For example, Traefik sends the prefix /a/ to B, and the prefix / to A. So the "bare path" /a goes to A. But in Gateway API, the prefix
// /a/ matches /a too. For the claim of B, giveBackBarePath therefore adds a claim that sends the exact path /a to A.
func (o *ordering[T]) giveBackBarePath(c Claim[T]) {
	kind, barePath := c.Path.ToGatewayAPI()
	if kind != SegmentPrefix || c.Path.Has(barePath) {
		return
	}
	// c has no right to the bare path. So treat that part of c as a claim with the lowest priority, which steals from every other claim.
	stolenPart := c
	stolenPart.Path = NewPath(Exact, barePath)
	stolenPart.position = math.MaxInt
	neverInterchangeable := func(_, _ T) bool { return false } // Traefik never sends the bare path to c, not even on a tie.
	o.addOverlapClaims(&stolenPart, c.rank(), neverInterchangeable)
	namesBarePath := func(at int) bool {
		otherKind, path := o.claims[at].Path.ToGatewayAPI()
		return otherKind == Exact && path == barePath
	}
	// Beside a protected exact /a, the proxy serves /a/ only if a rule names it exactly.
	if c.Path.Has(barePath+"/") && slices.ContainsFunc(o.index.Find(stolenPart.Area()), namesBarePath) {
		c.Path = NewPath(Exact, barePath+"/")
		o.add(c)
	}
}

// rank returns the match's precedence in Gateway API, for slices.Compare; the greater rank wins.
func (m Match) rank() []int {
	host := len(m.Host.Name)
	if m.Host.IsExact() {
		host = math.MaxInt
	}
	kind, text := m.Path.ToGatewayAPI()
	pathKind := slices.Index([]Kind{SegmentPrefix, Pattern, Exact}, kind)
	hasMethod := min(1, len(m.Method))
	return []int{host, pathKind, len(text), hasMethod, len(m.Headers), len(m.Query)}
}

func steals[T any](c *Claim[T], rank []int, victim *Claim[T]) (Match, bool) {
	if victim.position >= c.position {
		return Match{}, false
	}
	both, found := victim.Intersect(c.Match)
	if !found {
		return both, false
	}
	// Both claims match the overlap in Traefik, but a translated hostname can be narrower. For example, the Traefik pattern `.*example\.com`
	// matches myexample.com, and its translation *.example.com does not. Includes tests the translation.
	if !c.Host.Includes(both.Host.Name) {
		return both, false
	}
	if !victim.Host.Includes(both.Host.Name) {
		return both, true
	}
	return both, slices.Compare(rank, victim.rank()) >= 0 // On a tie, c may win too.
}

func (o *ordering[T]) add(c Claim[T]) {
	for _, i := range o.index.Find(c.Area()) {
		existing := &o.claims[i]
		// Only a claim that covers c's host, method, headers and query can make c redundant, or narrow its path.
		cHasPriority := c.position < existing.position
		if cHasPriority || !existing.coversIgnoringPath(c.Match) {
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
		narrowed, ok := c.Path.subtract(existing.Path)
		isSmaller := ok && !narrowed.covers(c.Path)
		if isSmaller {
			c.Path = narrowed
			o.add(c)
			return
		}
	}
	o.addOverlapClaims(&c, c.rank(), o.interchangeable)
	o.index.Add(c.Area(), len(o.claims))
	o.claims = append(o.claims, c)
}

func (o *ordering[T]) makesRedundant(existing, c *Claim[T]) bool {
	if !existing.Covers(c.Match) {
		return false
	}
	if existing.position == c.position {
		// Both have the same priority and target, because an extra claim inherits these from an input claim. c only helps if it ranks higher.
		return slices.Compare(existing.rank(), c.rank()) >= 0
	}
	// The existing claim has priority, and matches all requests of c. So c is only kept if it is more specific and Traefik could choose
	// either target.
	isMoreSpecific := !c.Covers(existing.Match)
	keep := isMoreSpecific && o.interchangeable(existing.Target, c.Target)
	return !keep
}

// addOverlapClaims protects each higher-priority claim from c, by adding a claim for their overlap that outranks c. If that is
// impossible, it sets c.StealsFrom. rank is c.rank(), unless c is only a part of a claim. It is then the rank of the whole claim.
func (o *ordering[T]) addOverlapClaims(c *Claim[T], rank []int, interchangeable func(intended, substitute T) bool) {
	outranksC := func(m Match) bool { return slices.Compare(m.rank(), rank) > 0 }
	for _, i := range o.index.Find(c.Area()) {
		both, stolen := steals(c, rank, &o.claims[i])
		if !stolen || interchangeable(o.claims[i].Target, c.Target) {
			continue
		}
		victim := o.claims[i]
		// The extra claim must outrank c. If it does not, write its path as a long regular expression, which outranks a prefix and any shorter
		// regular expression. That is pointless if c has an exact path, which always ranks higher.
		if kind, _ := c.Path.ToGatewayAPI(); kind != Exact && !outranksC(both) {
			both.Path = intersectionAsLongPattern(victim.Path, c.Path)
		}
		if !outranksC(both) || len(o.claims) > maxClaims {
			c.StealsFrom = &victim.Target
			continue
		}
		overlapClaim := victim
		overlapClaim.Match = both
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
