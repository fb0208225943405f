package snapshot

import (
	"fmt"
	"iter"
	"maps"
	"slices"
)

// Object is any Kubernetes object in a Snapshot.
type Object interface {
	Metadata() *Meta
}

func (m *Meta) Metadata() *Meta { return m }

// List handles the objects of one kind for code that does not know their type.
type List interface {
	New() any
	// Trim converts an API object of the type that New returns. It returns nil for an unusable object, with an error if the object's
	// author should be told why.
	Trim(api any) (Object, error)
	All(s *Snapshot) iter.Seq[Object]
	Find(s *Snapshot, key Key) Object
	// Patch replaces this kind's list in s by a copy with the changes applied, where a nil object deletes its key. s must not be
	// published yet. Patch copies the pointers (240 KB for 30,000 objects), but does not sort the list again.
	Patch(s *Snapshot, changes map[Key]Object)
	// Share makes s use the same list of this kind as other. s must not be published yet.
	Share(s, other *Snapshot)
	EachChange(old, next *Snapshot, change func(key Key, old, next Object))
}

// pointerTo is a constraint that only *T satisfies, and only if *T is an Object. Go cannot call a method of *T through the type parameter T
// alone.
type pointerTo[T any] interface {
	*T
	Object
}

// converter implements List.New and List.Trim. API is the Kubernetes type, T is its trimmed type, and P is *T.
type converter[API, T any, P pointerTo[T]] struct {
	convert func(*API) (*T, error)
}

func (converter[API, T, P]) New() any { return new(API) }

func (c converter[API, T, P]) Trim(api any) (Object, error) {
	in, ok := api.(*API)
	if !ok {
		return nil, fmt.Errorf("got a %T, want a %T", api, in)
	}
	out, err := c.convert(in)
	return c.asObject(out), err
}

func (converter[API, T, P]) asObject(o *T) Object {
	if o == nil {
		return nil
	}
	return P(o)
}

type typedList[API, T any, P pointerTo[T]] struct {
	converter[API, T, P]
	field func(*Snapshot) *[]*T
}

func listOf[API, T any, P pointerTo[T]](convert func(*API) (*T, error), field func(*Snapshot) *[]*T) List {
	return typedList[API, T, P]{converter: converter[API, T, P]{convert: convert}, field: field}
}

func (l typedList[API, T, P]) All(s *Snapshot) iter.Seq[Object] {
	return func(yield func(Object) bool) {
		for _, o := range *l.field(s) {
			if !yield(P(o)) {
				return
			}
		}
	}
}

func (l typedList[API, T, P]) Find(s *Snapshot, key Key) Object {
	list := *l.field(s)
	if at, found := l.search(list, key); found {
		return P(list[at])
	}
	return nil
}

func (l typedList[API, T, P]) Patch(s *Snapshot, changes map[Key]Object) {
	if len(changes) == 0 {
		return
	}
	uncopied := *l.field(s)
	next := make([]*T, 0, len(uncopied)+len(changes))
	for _, key := range slices.SortedFunc(maps.Keys(changes), Key.Compare) {
		at, found := l.search(uncopied, key)
		next = append(next, uncopied[:at]...)
		if found {
			at++
		}
		uncopied = uncopied[at:]
		if o := changes[key]; o != nil {
			next = append(next, o.(P))
		}
	}
	*l.field(s) = slices.Clip(append(next, uncopied...))
}

func (l typedList[API, T, P]) Share(s, other *Snapshot) { *l.field(s) = *l.field(other) }

func (l typedList[API, T, P]) EachChange(old, next *Snapshot, change func(Key, Object, Object)) {
	EachChange(*l.field(old), *l.field(next), l.keyOf, func(key Key, before, after *T) {
		change(key, l.asObject(before), l.asObject(after))
	})
}

func (l typedList[API, T, P]) search(list []*T, key Key) (at int, found bool) {
	return slices.BinarySearchFunc(list, key, func(o *T, key Key) int { return l.keyOf(o).Compare(key) })
}

func (typedList[API, T, P]) keyOf(o *T) Key { return P(o).Metadata().Key }
