package lossguard

import (
	"time"

	"headgate/gateway/snapshot"
)

// heldObject is the last version of an object that was deleted, or shrank, in a suspicious mass deletion. It stays in service for now,
// because the deletion may be an error of the API server.
type held struct {
	object snapshot.Object
	since  time.Time
}

// heldSet is the set of held objects of one kind.
type kept struct {
	kind snapshot.Kind
	held map[snapshot.Key]held
}

func keptOfEachKind() []kept {
	var all []kept
	for _, kind := range snapshot.Kinds() {
		all = append(all, kept{kind, map[snapshot.Key]held{}})
	}
	return all
}

// weight returns the size of an object, to detect a partial loss: the paths of an Ingress, or the endpoints of an EndpointSlice. Other
// objects can only be lost as a whole.
func weight(o snapshot.Object) int {
	switch o := o.(type) {
	case *snapshot.Ingress:
		return paths(o)
	case *snapshot.EndpointSlice:
		return endpoints(o)
	default:
		return 1
	}
}

// holdLost starts holding each object of the earlier snapshot that is missing or smaller in the current one.
func (k kept) lose(before, now *snapshot.Snapshot, at time.Time) {
	k.kind.EachChange(before, now, func(key snapshot.Key, old, next snapshot.Object) {
		if _, already := k.held[key]; already || old == nil {
			return
		}
		if next == nil || weight(next) < weight(old) {
			k.held[key] = held{old, at}
		}
	})
}

// release stops holding the objects that are back at full size, and the objects for which keep returns false. It counts both groups.
func (k kept) settle(now *snapshot.Snapshot, until func(since time.Time) bool) (back, over int) {
	for key, h := range k.held {
		switch found := k.kind.Find(now, key); {
		case found != nil && weight(found) >= weight(h.object):
			delete(k.held, key)
			back++
		case !until(h.since):
			delete(k.held, key)
			over++
		}
	}
	return back, over
}

// addTo adds the held objects to a snapshot under construction.
func (k kept) addTo(s *snapshot.Snapshot) {
	objects := make(map[snapshot.Key]snapshot.Object, len(k.held))
	for key, h := range k.held {
		objects[key] = h.object
	}
	k.kind.Patch(s, objects)
}

// extendTimeRange widens the range from first to last, so that it includes the time at which each object was lost.
func (k kept) times(first, last *time.Time) {
	for _, h := range k.held {
		if first.IsZero() || h.since.Before(*first) {
			*first = h.since
		}
		if h.since.After(*last) {
			*last = h.since
		}
	}
}
