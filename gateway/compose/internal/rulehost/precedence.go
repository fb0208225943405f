package rulehost

import (
	"cmp"

	"headgate/gateway/claim"
	"headgate/gateway/model"
)

type rankedRoute struct {
	route *model.Route
	Part  *Part
	rank  uint64 // the inverted tier, followed by the specificity; the greater one wins
	index int    // the position within its object
}

// These are the classes of paths, lowest precedence first. Gateway API does not define the precedence of regexes. They rank above prefixes
// here, because a short prefix would otherwise hide them.
//
// gRPC is an exception. A match on a service is a prefix, and a match on a method of any service is a regex. The specification requires
// that the service wins, so classGRPCRegex ranks below classPrefix.
const (
	classRoot = iota // the prefix "/"
	classGRPCRegex
	classPrefix
	classRegex
	classExact
)

func rankOf(r *model.Route) uint64 { return uint64(^r.Match.Tier)<<32 | uint64(r.Specificity) }

// specificityOf packs the criteria of Gateway API into one number. Each field is wider than the largest value that the API allows.
func specificityOf(m *claim.Match) (specificity uint32) {
	class := classPrefix
	switch {
	case m.Exact:
		class = classExact
	case m.Regex && m.GRPC:
		class = classGRPCRegex
	case m.Regex:
		class = classRegex
	case m.Value == "/":
		class = classRoot
	}

	var methodRank, headers, queryParams int
	if m.When != nil {
		if len(m.When.Method) > 0 {
			methodRank = 1
		}
		headers = len(m.When.Headers)
		queryParams = len(m.When.Query)
	}
	if m.InvalidReason != "" {
		// The match is invalid, and its route rejects all requests. Its intended rank is unknown, so fail closed: the value 2 puts it ahead of
		// all valid matches with the same path, whose methodRank is 0 or 1.
		methodRank = 2
	}
	for _, field := range [...]struct{ value, bits int }{{class, 3}, {len(m.Value), 15}, {methodRank, 2}, {headers, 6}, {queryParams, 6}} {
		specificity = specificity<<field.bits | uint32(min(field.value, 1<<field.bits-1))
	}
	return specificity
}

// comparePrecedence sorts routes so that the first one that matches a request is the one that should get it.
func comparePrecedence(a, b *rankedRoute) int {
	if order := cmp.Compare(b.rank, a.rank); order != 0 { // b before a, because the greater rank comes first
		return order
	}
	return cmp.Or(compareParts(a.Part, b.Part), cmp.Compare(a.index, b.index))
}

func compareParts(a, b *Part) int {
	return cmp.Or(a.Version.Meta.Created.Compare(b.Version.Meta.Created), cmp.Compare(a.object, b.object))
}
