// Package ordered has a set that remembers the order of insertion, for output that must be reproducible and free of duplicates.
package ordered

// Set keeps the first value of each key. The zero value is empty.
type Set[K comparable, V any] struct {
	values []V
	has    map[K]bool
}

// Add does nothing if the set has the key.
func (s *Set[K, V]) Add(key K, value V) {
	if s.has == nil {
		s.has = map[K]bool{}
	}
	if !s.has[key] {
		s.has[key], s.values = true, append(s.values, value)
	}
}

func (s *Set[K, V]) Has(key K) bool { return s.has[key] }

// Values returns the set's own slice, in the order of insertion.
func (s *Set[K, V]) Values() []V { return s.values }
