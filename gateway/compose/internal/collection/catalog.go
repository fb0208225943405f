package collection

import (
	"cmp"
	"maps"
	"slices"
)

// Catalog holds values that several routes share, by the hash of their content, and counts their users.
type Catalog[K cmp.Ordered, T any] struct {
	parts map[K]*T
	users map[K]int
	list  []*T // nil when it must be made again
}

// Use adds a user to each of the parts.
func (c *Catalog[K, T]) Use(used map[K]*T) {
	for id, part := range used {
		if c.users[id] == 0 {
			c.parts[id] = part
			c.list = nil
		}
		c.users[id]++
	}
}

// Release undoes Use, and drops the parts that have no user left.
func (c *Catalog[K, T]) Release(used map[K]*T) {
	for id := range used {
		c.users[id]--
		if c.users[id] == 0 {
			delete(c.users, id)
			delete(c.parts, id)
			c.list = nil
		}
	}
}

// Sorted gives the parts in use by their hash. The slice is not changed later.
func (c *Catalog[K, T]) Sorted() []*T {
	if c.list == nil && len(c.parts) > 0 {
		for _, id := range slices.Sorted(maps.Keys(c.parts)) {
			c.list = append(c.list, c.parts[id])
		}
	}
	return c.list
}

// Get returns a part that is in use, or nil.
func (c *Catalog[K, T]) Get(id K) *T { return c.parts[id] }

// NewCatalog returns an empty Catalog.
func NewCatalog[K cmp.Ordered, T any]() Catalog[K, T] {
	return Catalog[K, T]{parts: map[K]*T{}, users: map[K]int{}}
}
