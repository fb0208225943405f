package snapshot

import (
	"cmp"
	"iter"

	discoveryv1 "k8s.io/api/discovery/v1"

	"headgate/internal/sorted"
)

// endpointSliceList implements List for EndpointSlices. EndpointSlices change far more often than other kinds, so they are stored in a
// sorted.List, which can be updated without copying the whole list.
type endpointSliceList struct {
	converter[discoveryv1.EndpointSlice, EndpointSlice, *EndpointSlice]
}

func newEndpointSliceList() List {
	var list endpointSliceList
	list.convert = convertEndpointSlice
	return list
}

func (endpointSliceList) All(s *Snapshot) iter.Seq[Object] {
	return func(yield func(Object) bool) {
		for slice := range s.EndpointSlices.All() {
			if !yield(slice) {
				return
			}
		}
	}
}

func (l endpointSliceList) Find(s *Snapshot, key Key) Object {
	return l.asObject(s.EndpointSlices.Find(key.SortKey()))
}

func (endpointSliceList) Patch(s *Snapshot, changes map[Key]Object) {
	typed := make(map[sorted.Key]*EndpointSlice, len(changes))
	for key, o := range changes {
		typed[key.SortKey()], _ = o.(*EndpointSlice)
	}
	s.EndpointSlices = s.EndpointSlices.Patch(typed)
}

func (endpointSliceList) Share(s, other *Snapshot) { s.EndpointSlices = other.EndpointSlices }

func (l endpointSliceList) EachChange(old, next *Snapshot, change func(Key, Object, Object)) {
	for before, after := range old.EndpointSlices.Changes(next.EndpointSlices) {
		change(cmp.Or(after, before).Key, l.asObject(before), l.asObject(after))
	}
}
