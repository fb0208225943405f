package rulehost

import (
	"cmp"
	"slices"

	"headgate/gateway/claim"
	"headgate/gateway/model"
)

// rankedRoute is a route on a Gateway listener, with the data that determines its precedence among the routes of its hostname.
type rankedRoute struct {
	route *model.Route
	Part  *Part
	rank  matchRank
	index int // the position within its object
}

// matchRank holds the class of the path, the path's length, whether there is a method, the number of headers, and the number of query
// parameters. Ranks are compared from left to right, and the greater one wins.
type matchRank [5]int

// These are the classes of paths, lowest precedence first. Gateway API does not define the precedence of regexes. They rank above
// prefixes here, because a prefix "/" would otherwise hide them all. gRPC is an exception: the specification requires that a service
// (a prefix) wins over a method of any service (a regex).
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
		r[2] = min(1, len(m.When.Method)) // 1 if the match has a method
		r[3] = len(m.When.Headers)
		r[4] = len(m.When.Query)
	}
	if m.Unreadable != "" {
		r[2] = 2 // The invalid part of the match might have outranked all others for this path, so assume that it does.
	}
	return r
}

// comparePrecedence sorts routes so that the first one that matches a request is the one that should get it.
func comparePrecedence(a, b *rankedRoute) int {
	if order := slices.Compare(b.rank[:], a.rank[:]); order != 0 {
		return order
	}
	return cmp.Or(compareParts(a.Part, b.Part), cmp.Compare(a.index, b.index))
}

// compareParts puts the oldest object first, then orders by "namespace/name".
func compareParts(a, b *Part) int {
	return cmp.Or(a.Version.Meta.Created.Compare(b.Version.Meta.Created), cmp.Compare(a.object, b.object))
}
