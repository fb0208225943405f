package luastate

import "headgate/internal/sorted"

// section remembers the objects of one list of the model, one for each part.
type section[T any] struct {
	parts   []*T // the model's own list, which nobody modifies
	objects []*Object
}

// changes are what the sections have done to their objects.
type changes struct {
	replaced []replacement
	more     bool // replaced does not list all of it
}

// inPlace is how many parts of a list that kept its length are encoded where they stand. Of more it is likely that
// they were moved by one that came and one that went.
const inPlace = 64

// encode brings the section to a list, and notes what has changed. A part that is known by its pointer is not encoded
// again, unless the list is not sorted by name.
func (s *section[T]) encode(c *changes, parts []*T, before func(a, b *T) bool, encode func(*T) *Object) {
	if sorted.SameSlice(parts, s.parts) {
		return
	}
	if len(parts) == len(s.parts) {
		if places := s.differing(parts); len(places) <= inPlace {
			// A part whose name has changed moves its neighbours, which keep their objects.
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

// differing lists the places of parts that are not the remembered ones: at most inPlace of them and one more.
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
