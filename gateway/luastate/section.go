package luastate

import "headgate/internal/sorted"

// section caches the encoding of one list of the model, such as its hosts. objects[i] is the encoding of items[i].
type section[T any] struct {
	parts   []*T // the model's own list, which nobody modifies
	objects []*Object
}

// changes collects the changes of all sections while one model is encoded.
type changes struct {
	replaced []replacement
	more     bool // replaced is incomplete, for example because objects were added or removed
}

// maxInPlaceChanges limits the fast path for a list whose length is unchanged. If more items differ, they were probably
// just shifted by an insertion and a deletion.
const inPlace = 64

// encode updates the cache to a new list, and records the differences in c. Items are compared by pointer. An unchanged item is not
// encoded again, provided that the list is sorted by less.
func (s *section[T]) encode(c *changes, parts []*T, before func(a, b *T) bool, encode func(*T) *Object) {
	if sorted.SameSlice(parts, s.parts) {
		return
	}
	if len(parts) == len(s.parts) {
		if places := s.differing(parts); len(places) <= inPlace {
			// A renamed item shifts its neighbours. Reuse their objects at their new indexes.
			moved := make(map[*T]*Object, len(places))
			for _, i := range places {
				moved[s.parts[i]] = s.objects[i]
			}
			for _, i := range places {
				old := s.objects[i]
				if s.objects[i] = moved[parts[i]]; s.objects[i] == nil {
					s.objects[i] = encode(parts[i])
				}
				if old != s.objects[i] {
					c.replaced = append(c.replaced, replacement{old, s.objects[i]})
				}
			}
			s.parts = parts
			return
		}
	}
	// Walk through the old and the new list together, and reuse the objects of items that are in both.
	objects := make([]*Object, len(parts))
	at := 0
	for i, p := range parts {
		for at < len(s.parts) && s.parts[at] != p && before(s.parts[at], p) {
			at++
		}
		if at < len(s.parts) && s.parts[at] == p {
			objects[i] = s.objects[at]
			at++
		} else {
			objects[i] = encode(p)
		}
	}
	s.parts = parts
	s.objects = objects
	c.more = true
}

// changedIndexes lists the indexes at which items differs from the cached list. It stops after maxInPlaceChanges+1 indexes.
func (s *section[T]) differing(parts []*T) []int {
	var places []int
	for i, p := range parts {
		if p != s.parts[i] {
			places = append(places, i)
			if len(places) > inPlace {
				break
			}
		}
	}
	return places
}
