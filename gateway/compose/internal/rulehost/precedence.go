package rulehost

import (
	"cmp"
	"slices"

	"headgate/gateway/claim"
	"headgate/gateway/model"
)

// rankedRoute is a route of a Gateway's listener with all that decides its precedence within a host name.
type rankedRoute struct {
	route *model.Route
	Part  *Part
	rank  matchRank
	place int // in its object
}

// matchRank is compared from left to right, and the greater wins: class of the path, its length, method, headers, query parameters.
type matchRank [5]int

// The classes of paths, the weakest first. Gateway API leaves the place of regexes open: behind prefixes, none would ever be reached
// beside "/". For gRPC it demands that a service (a prefix) goes before a method of any service (a regex).
const (
	classRoot = iota
	classGRPCRegex
	classPrefix
	classRegex
	classExact
)

func rankOf(m *claim.Match) matchRank {
	r := matchRank{classPrefix, len(m.Value)}
	switch {
	case m.Exact:
		r[0] = classExact
	case m.Regex && m.GRPC:
		r[0] = classGRPCRegex
	case m.Regex:
		r[0] = classRegex
	case m.Value == "/":
		r[0] = classRoot
	}
	if m.When != nil {
		r[2] = min(1, len(m.When.Method))
		r[3] = len(m.When.Headers)
		r[4] = len(m.When.Query)
	}
	if m.Unreadable != "" {
		r[2] = 2 // what is missing of it may have put it before all others of its path
	}
	return r
}

// comparePrecedence puts first the route that wins a request which both match.
func comparePrecedence(a, b *rankedRoute) int {
	if order := slices.Compare(b.rank[:], a.rank[:]); order != 0 {
		return order
	}
	return cmp.Or(compareParts(a.Part, b.Part), cmp.Compare(a.place, b.place))
}

// compareParts puts the oldest object first, then orders by "namespace/name".
func compareParts(a, b *Part) int {
	return cmp.Or(a.Version.Meta.Created.Compare(b.Version.Meta.Created), cmp.Compare(a.object, b.object))
}
