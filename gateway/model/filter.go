package model

import (
	"slices"
	"strings"
)

// Filter is optional work on the requests of a route, such as CORS or authentication; its types are in gateway/filter. A route has at
// most one filter of each kind, and the proxy runs the kinds in a fixed order. Filters are never changed, so routes may share them.
//
// A filter may have two more methods, which count as false where they are missing:
//
//	Optional() bool    the route may be served without the filter until nginx has been reloaded for it
//	AnswersAll() bool  the filter responds to every request, so the route needs no backend
type Filter interface {
	// Kind is the name by which the proxy knows the filter.
	Kind() string
}

// FilterOf returns the filter of type F in a list.
func FilterOf[F Filter](filters []Filter) (f F, found bool) {
	for _, other := range filters {
		if match, ok := other.(F); ok {
			return match, true
		}
	}
	return f, false
}

// AllOptional reports whether each of the filters is optional.
func AllOptional(filters []Filter) bool {
	for _, f := range filters {
		o, implements := f.(interface{ Optional() bool })
		if !implements || !o.Optional() {
			return false
		}
	}
	return true
}

func respondsToAllRequests(f Filter) bool {
	a, implements := f.(interface{ AnswersAll() bool })
	return implements && a.AnswersAll()
}

// Shared is a value that filters reference by name, such as a list of users. It is sent to nginx only once, and may hold secrets.
type Shared struct {
	// Name ends in a hash of the content.
	Name  string
	Value any
}

// SharedWithPrefix returns the values of a sorted list whose names begin with a prefix.
func SharedWithPrefix(prefix string, sorted []*Shared) []*Shared {
	byName := func(s *Shared, name string) int { return strings.Compare(s.Name, name) }
	from, _ := slices.BinarySearchFunc(sorted, prefix, byName)
	to, _ := slices.BinarySearchFunc(sorted, prefix+"\xff", byName) // sorts after every name with the prefix
	return sorted[from:to]
}
