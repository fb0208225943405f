package sorted

import "slices"

// SameSlice reports whether a and b are the same slice, without looking at an element. For the lists of a snapshot or a model, which are
// replaced instead of modified, it means that nothing in them has changed.
func SameSlice[T any](a, b []T) bool { return len(a) == len(b) && (len(a) == 0 || &a[0] == &b[0]) }

// EqualSlices is slices.Equal, but does not look at the elements if a and b are the same slice.
func EqualSlices[T comparable](a, b []T) bool { return SameSlice(a, b) || slices.Equal(a, b) }
