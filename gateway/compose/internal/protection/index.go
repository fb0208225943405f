package protection

import (
	"cmp"
	"maps"
	"slices"
	"strings"
)

// pathIndex finds the rules of a host that overlap a rule, without looking at the others.
type pathIndex struct {
	byPrefix map[string][]*Rule
	prefixes []string // the keys of byPrefix, sorted
}

func newPathIndex(rules []Rule) pathIndex {
	byPrefix := map[string][]*Rule{}
	for i := range rules {
		byPrefix[rules[i].literalPrefix] = append(byPrefix[rules[i].literalPrefix], &rules[i])
	}
	return pathIndex{byPrefix: byPrefix, prefixes: slices.Sorted(maps.Keys(byPrefix))}
}

// overlapping returns the rules in matching order, and the number of comparisons that finding them took.
func (x pathIndex) overlapping(r *Rule) (found []*Rule, comparisons int) {
	for length := range len(r.literalPrefix) {
		found = append(found, x.byPrefix[r.literalPrefix[:length]]...)
	}
	first, _ := slices.BinarySearch(x.prefixes, r.literalPrefix)
	for _, prefix := range x.prefixes[first:] {
		if !strings.HasPrefix(prefix, r.literalPrefix) {
			break
		}
		found = append(found, x.byPrefix[prefix]...)
	}
	comparisons = 1 + len(found)
	found = slices.DeleteFunc(found, func(other *Rule) bool { return !other.overlaps(r) })
	slices.SortFunc(found, func(a, b *Rule) int { return cmp.Compare(a.Index, b.Index) })
	return found, comparisons
}
