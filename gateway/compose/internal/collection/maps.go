package collection

// Store sets a key, and creates the map first if it is nil. That saves memory, because most maps of a host stay empty.
func Store[K comparable, V any](m *map[K]V, key K, value V) {
	if *m == nil {
		*m = map[K]V{}
	}
	(*m)[key] = value
}

// PutOrDelete stores a value, or deletes the key if the value is nil.
func PutOrDelete[K comparable, T any](m map[K]*T, key K, value *T) {
	if value == nil {
		delete(m, key)
		return
	}
	m[key] = value
}

// Reset replaces a map that has entries. A cleared one would keep the size of the first build, and each later build would walk it.
func Reset[K comparable, V any](m *map[K]V) {
	if len(*m) > 0 {
		*m = map[K]V{}
	}
}

// Mark adds an element to a set, or removes it.
func Mark[T comparable](set map[T]struct{}, one T, in bool) { //nolint:revive // flag-parameter: in or out
	if in {
		set[one] = struct{}{}
	} else {
		delete(set, one)
	}
}

// Reserve replaces an empty map with one that has room for so many entries.
func Reserve[K comparable, V any](m *map[K]V, entries int) {
	if len(*m) == 0 {
		*m = make(map[K]V, entries)
	}
}

// Intersect reports whether two sets have an element in common. Pass the smaller one first.
func Intersect[K comparable](few, many map[K]struct{}) bool {
	for key := range few {
		if _, both := many[key]; both {
			return true
		}
	}
	return false
}
