package lossguard

import (
	"iter"
	"time"

	"headgate/gateway/snapshot"
)

// heldObject is the last version of an object that was deleted, or shrank, in a suspicious mass deletion. It stays in service for now,
// because the deletion may be an error of the API server.
type heldObject struct {
	object snapshot.Object
	since  time.Time // when the object was lost
}

// heldSet is the set of held objects of one kind.
type heldSet struct {
	kind    snapshot.Kind
	objects map[snapshot.Key]heldObject
}

func newHeldSets() []heldSet {
	var all []heldSet
	for _, kind := range snapshot.Kinds() {
		all = append(all, heldSet{kind: kind, objects: map[snapshot.Key]heldObject{}})
	}
	return all
}

// objectSize returns the size of an object, to detect a partial loss. That is the number of paths of an Ingress, or the number of endpoints
// of an EndpointSlice. Other objects can only be lost as a whole, and have the size 1.
func objectSize(o snapshot.Object) int {
	switch o := o.(type) {
	case *snapshot.Ingress:
		return countPaths(o)
	case *snapshot.EndpointSlice:
		return countEndpoints(o)
	default:
		return 1
	}
}

// holdLost starts holding each object of the earlier snapshot that is missing or smaller in the current one.
func (hs heldSet) holdLost(before, current *snapshot.Snapshot, at time.Time) {
	// old is nil for an object that was created, and next is nil for an object that was deleted.
	hs.kind.EachChange(before, current, func(key snapshot.Key, old, next snapshot.Object) {
		if _, already := hs.objects[key]; already || old == nil {
			return
		}
		if next == nil || objectSize(next) < objectSize(old) {
			hs.objects[key] = heldObject{object: old, since: at}
		}
	})
}

// release stops holding an object if it is back at full size in current, and counts it as returned. It also stops holding an object if
// shouldKeep returns false for the time at which the object was lost, and counts it as dropped.
func (hs heldSet) release(current *snapshot.Snapshot, shouldKeep func(since time.Time) bool) (returned, dropped int) {
	for key, h := range hs.objects {
		switch found := hs.kind.Find(current, key); {
		case found != nil && objectSize(found) >= objectSize(h.object):
			delete(hs.objects, key)
			returned++
		case !shouldKeep(h.since):
			delete(hs.objects, key)
			dropped++
		}
	}
	return returned, dropped
}

// endpointSlices yields the held EndpointSlices. It yields nothing if the set holds objects of another kind.
func (hs heldSet) endpointSlices() iter.Seq2[snapshot.Key, *snapshot.EndpointSlice] {
	return func(yield func(snapshot.Key, *snapshot.EndpointSlice) bool) {
		for key, h := range hs.objects {
			slice, isSlice := h.object.(*snapshot.EndpointSlice)
			if !isSlice || !yield(key, slice) {
				return
			}
		}
	}
}

// replaceEndpoints holds a copy of a held slice with other endpoints. The slice itself must not change, because earlier snapshots share it.
func (hs heldSet) replaceEndpoints(key snapshot.Key, slice *snapshot.EndpointSlice, endpoints []snapshot.Endpoint) {
	changed := *slice
	changed.Endpoints = endpoints
	hs.objects[key] = heldObject{object: &changed, since: hs.objects[key].since}
}

// addTo adds the held objects to a snapshot under construction.
func (hs heldSet) addTo(s *snapshot.Snapshot) {
	objects := make(map[snapshot.Key]snapshot.Object, len(hs.objects))
	for key, h := range hs.objects {
		objects[key] = h.object
	}
	hs.kind.Patch(s, objects)
}

// extendTimeRange widens the range from first to last, so that it includes the time at which each object was lost.
func (hs heldSet) extendTimeRange(first, last *time.Time) {
	for _, h := range hs.objects {
		if first.IsZero() || h.since.Before(*first) {
			*first = h.since
		}
		if h.since.After(*last) {
			*last = h.since
		}
	}
}
