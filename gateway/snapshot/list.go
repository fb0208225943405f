package snapshot

import (
	"fmt"
	"iter"
	"maps"
	"slices"
)

// Object is a pointer to a trimmed copy of any kind. A type becomes one by embedding Meta.
type Object interface {
	Metadata() *Meta
}

// Metadata implements Object.
func (m *Meta) Metadata() *Meta { return m }

// List handles the objects of one kind for code that does not know their type.
type List interface {
	// New returns a pointer to an empty API object, to decode into.
	New() any
	// Trim converts an API object of the type that New returns. The result is nil for an unusable object; the error then says why,
	// if its author should know.
	Trim(api any) (Object, error)
	// All yields the objects in s.
	All(s *Snapshot) iter.Seq[Object]
	// Find returns the object of a key in s, or nil.
	Find(s *Snapshot, key Key) Object
	// Patch gives s, which is still being made, a new sorted list with the changes applied; nil removes a key.
	// It costs at most a copy of the pointers (240 KB at 30,000 objects), not a sort. The old list is left as it is.
	Patch(s *Snapshot, changes map[Key]Object)
	// EachChange calls back for each object that is not the same in both snapshots, with nil where it is missing.
	EachChange(old, next *Snapshot, change func(key Key, old, next Object))
}

type pointerTo[T any] interface {
	*T
	Object
}

// converter implements List.New and List.Trim for the trimmed type T of the type API.
type converter[API, T any, P pointerTo[T]] struct {
	convert func(*API) (*T, error)
}

func (converter[API, T, P]) New() any { return new(API) }

func (l converter[API, T, P]) Trim(api any) (Object, error) {
	in, ok := api.(*API)
	if !ok {
		return nil, fmt.Errorf("got a %T, want a %T", api, in)
	}
	out, err := l.convert(in)
	return l.object(out), err
}

// object turns a nil pointer into a nil interface.
func (converter[API, T, P]) object(o *T) Object {
	if o == nil {
		return nil
	}
	return P(o)
}

// typedList implements List for a field of Snapshot that is a slice.
type typedList[API, T any, P pointerTo[T]] struct {
	converter[API, T, P]
	field func(*Snapshot) *[]*T
}

func listOf[API, T any, P pointerTo[T]](convert func(*API) (*T, error), field func(*Snapshot) *[]*T) List {
	return typedList[API, T, P]{converter[API, T, P]{convert}, field}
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
	rest := *l.field(s)
	next := make([]*T, 0, len(rest)+len(changes))
	for _, key := range slices.SortedFunc(maps.Keys(changes), Key.Compare) {
		at, found := l.search(rest, key)
		next = append(next, rest[:at]...)
		if found {
			at++
		}
		rest = rest[at:]
		if o := changes[key]; o != nil {
			next = append(next, o.(P))
		}
	}
	*l.field(s) = slices.Clip(append(next, rest...))
}

func (l typedList[API, T, P]) EachChange(old, next *Snapshot, change func(Key, Object, Object)) {
	EachChange(*l.field(old), *l.field(next), l.key, func(key Key, old, next *T) { change(key, l.object(old), l.object(next)) })
}

func (l typedList[API, T, P]) search(list []*T, key Key) (at int, found bool) {
	return slices.BinarySearchFunc(list, key, func(o *T, key Key) int { return l.key(o).Compare(key) })
}

func (typedList[API, T, P]) key(o *T) Key { return P(o).Metadata().Key }
