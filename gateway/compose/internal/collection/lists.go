package collection

import (
	"maps"
	"reflect"
	"slices"
)

// SortedUnique gives a copy that holds each value once, and no spare memory.
func SortedUnique[T comparable](list []T, compare func(a, b T) int) []T {
	slices.SortFunc(list, compare)
	return slices.Clone(slices.Compact(list)) // comparable values that compare as equal are equal
}

// AppendChanged appends a value unless the list ends with it: neighbouring paths mostly have the same backend.
func AppendChanged[T comparable](list []T, value T) []T {
	if len(list) > 0 && list[len(list)-1] == value {
		return list
	}
	return append(list, value)
}

// Merge gives the sorted list with changes applied: nil takes a value out. The list itself, which an
// earlier model may hold, stays as it is.
func Merge[K ordered[K], T any](list []*T, changes map[K]*T, key func(*T) K) []*T {
	if len(changes) == 0 {
		return list
	}
	return MergeSorted(list, slices.SortedFunc(maps.Keys(changes), K.Compare),
		func(v *T, k K) int { return key(v).Compare(k) },
		func(k K) (*T, bool) { return changes[k], changes[k] != nil })
}

// MergeSorted copies a sorted list, and replaces or removes the value of each of the sorted keys, as next says.
func MergeSorted[K, V any](list []V, keys []K, compare func(V, K) int, next func(K) (V, bool)) []V {
	out := make([]V, 0, len(list)+len(keys))
	for _, k := range keys {
		at, found := slices.BinarySearchFunc(list, k, compare)
		out = append(out, list[:at]...)
		list = list[at:]
		if found {
			list = list[1:]
		}
		if v, exists := next(k); exists {
			out = append(out, v)
		}
	}
	return append(out, list...)
}

type ordered[T any] interface {
	comparable
	Compare(T) int
}

// ReuseIfEqual keeps the pointer of what has not changed.
func ReuseIfEqual[T any](before, next *T) *T {
	if reflect.DeepEqual(before, next) {
		return before
	}
	return next
}

// Union merges two sorted lists.
func Union[K ordered[K]](a, b []K) []K {
	if len(b) == 0 {
		return a
	}
	if len(a) == 0 {
		return b
	}
	return MergeSorted(b, a, K.Compare, func(k K) (K, bool) { return k, true })
}
