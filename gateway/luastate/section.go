package luastate

import "headgate/internal/sorted"

// section caches the encoding of one list of the model, such as its hosts. objects[i] is the encoding of items[i]: the key and the
// JSON value that the daemon pushes to nginx. The model reuses the pointer of an unchanged item, so after an edit of one host among
// thousands, only that host is encoded again.
type section[T any] struct {
	items   []*T // the model's own list, which nobody modifies
	objects []*Object
}

// changes collects the changes of all sections while one model is encoded.
type changes struct {
	replaced []replacement // the old and the new version of each changed object
	// needsRebuild is set if replaced is incomplete, for example because objects were added or removed. The caller then cannot patch
	// its previous result, and must assemble a new one from all sections.
	needsRebuild bool
}

// maxInPlaceChanges is the largest number of changed items for which encode uses its fast path. If more items differ in a list of the same
// length, they were probably just shifted by an insertion and a deletion.
const maxInPlaceChanges = 64

// encode updates the cache to a new list, and records the differences in delta. Items are compared by pointer. An unchanged item is
// not encoded again, provided that the list is sorted by less.
func (s *section[T]) encode(delta *changes, items []*T, less func(a, b *T) bool, encodeItem func(*T) *Object) {
	if sorted.SameSlice(items, s.items) { // The model has reused the whole list.
		return
	}
	// Fast path: if the length is the same and few items differ, replace their objects in place.
	if len(items) == len(s.items) {
		if indexes := s.changedIndexes(items); len(indexes) <= maxInPlaceChanges {
			// A renamed item sorts to another place, and shifts the items in between. Those items have only moved, so reuse their objects.
			oldObjectsByItem := make(map[*T]*Object, len(indexes))
			for _, i := range indexes {
				oldObjectsByItem[s.items[i]] = s.objects[i]
			}
			for _, i := range indexes {
				old := s.objects[i]
				s.objects[i] = oldObjectsByItem[items[i]]
				if s.objects[i] == nil {
					s.objects[i] = encodeItem(items[i])
				}
				if old != s.objects[i] {
					delta.replaced = append(delta.replaced, replacement{old, s.objects[i]})
				}
			}
			s.items = items
			return
		}
	}
	// Walk through the old and the new list together, and reuse the objects of items that are in both.
	objects := make([]*Object, len(items))
	oldIndex := 0
	for i, item := range items {
		// Skip the old items that sort before this item. They have been deleted.
		for oldIndex < len(s.items) && s.items[oldIndex] != item && less(s.items[oldIndex], item) {
			oldIndex++
		}
		if oldIndex < len(s.items) && s.items[oldIndex] == item {
			objects[i] = s.objects[oldIndex]
			oldIndex++
		} else {
			objects[i] = encodeItem(item)
		}
	}
	s.items = items
	s.objects = objects
	delta.needsRebuild = true
}

// changedIndexes lists the indexes at which items differs from the cached list. It stops after maxInPlaceChanges+1 indexes.
func (s *section[T]) changedIndexes(items []*T) []int {
	var indexes []int
	for i, item := range items {
		if item != s.items[i] {
			indexes = append(indexes, i)
			if len(indexes) > maxInPlaceChanges {
				break
			}
		}
	}
	return indexes
}
