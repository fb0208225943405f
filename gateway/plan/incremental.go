package plan

import "headgate/gateway/luastate"

// changes computes the same Delta as the function Changes, but examines only the objects that differ from the previous state.
// Typically those are a few out of 25,000.
func (a Applied) changes(next luastate.State) Delta {
	if !a.Known || a.State.Empty() {
		return Changes(a.Pointers, a.Bodies, next)
	}
	s := merge{applied: a, loose: map[string]struct{}{}, added: map[string]struct{}{}}
	a.State.EachChange(next, s.change)
	for _, o := range next.Kept() {
		if o.TooLarge() {
			s.delta.TooLarge = append(s.delta.TooLarge, o.Pointer)
		}
	}
	s.drop(next)
	s.delta.sort()
	return s.delta
}

// deltaBuilder collects the updates for nginx's shared dict, in which a pointer (a name) leads to the hash of a JSON body.
type merge struct {
	applied Applied
	delta   Delta
	added   map[string]struct{} // hashes of delta.Add
	loose   map[string]struct{} // hashes that have lost a pointer
}

func (s *merge) change(old, next *luastate.Object) {
	switch {
	case next == nil:
		s.remove(old)
	case !next.Kept(): // otherwise the old body stays
		s.set(next)
	}
}

func (s *merge) set(o *luastate.Object) {
	if _, there := s.applied.Bodies[o.Hash]; !there {
		if _, twice := s.added[o.Hash]; !twice {
			s.added[o.Hash] = struct{}{}
			s.delta.Add = append(s.delta.Add, Body{Hash: o.Hash, Data: o.Body})
		}
	}
	have, ok := s.applied.Pointers[o.Pointer]
	if have == o.Hash {
		return
	}
	s.delta.Set = append(s.delta.Set, Pointer{Name: o.Pointer, Hash: o.Hash})
	if ok {
		s.loose[have] = struct{}{}
	}
}

func (s *merge) remove(o *luastate.Object) {
	if have, ok := s.applied.Pointers[o.Pointer]; ok { // an object with Keep may never have been pushed
		s.delta.Delete = append(s.delta.Delete, o.Pointer)
		s.loose[have] = struct{}{}
	}
}

// dropUnusedBodies adds to the delta the bodies that no pointer references any more.
func (s *merge) drop(next luastate.State) {
	if len(s.loose) == 0 {
		return
	}
	next.RemoveNamed(s.loose)
	for _, o := range next.Kept() {
		delete(s.loose, s.applied.Pointers[o.Pointer])
	}
	for hash := range s.loose {
		if _, there := s.applied.Bodies[hash]; there {
			s.delta.Drop = append(s.delta.Drop, hash)
		}
	}
}
