package lossguard

import (
	"time"

	"headgate/gateway/snapshot"
)

// held is one object that the source has lost, or of which it has lost a part, and that is served all the same.
type held struct {
	object snapshot.Object
	since  time.Time
}

// kept are the held objects of one kind.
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

// weight is how much an object counts. Most can only be lost as a whole.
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

// lose begins to hold what is in before and not, or smaller, in now.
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

// settle lets go of what came back, and of what was held long enough.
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

// addTo puts the held objects into a snapshot that is being made.
func (k kept) addTo(s *snapshot.Snapshot) {
	objects := make(map[snapshot.Key]snapshot.Object, len(k.held))
	for key, h := range k.held {
		objects[key] = h.object
	}
	k.kind.Patch(s, objects)
}

// times widens [first, last] by when the objects began to be held.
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
