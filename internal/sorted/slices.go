package sorted

import "slices"

// SameSlice reports in O(1) whether a and b have the same length and share their memory.
// For slices that are replaced instead of modified, such as the lists of Kubernetes objects, that proves that nothing has changed.
func SameSlice[T any](a, b []T) bool { return len(a) == len(b) && (len(a) == 0 || &a[0] == &b[0]) }

// EqualSlices is slices.Equal, but does not look at the elements if a and b are the same slice.
func EqualSlices[T comparable](a, b []T) bool { return SameSlice(a, b) || slices.Equal(a, b) }
