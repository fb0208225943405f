package plan

import "headgate/gateway/luastate"

// changes computes the same as Changes, faster. Few of 25,000 objects differ between two states, so it merges two sorted lists and
// compares pointers instead of looking up maps.
func (a Applied) changes(next luastate.State) Delta {
	if !a.Known || len(a.State.Objects) == 0 {
		return Changes(a.Pointers, a.Bodies, next)
	}
	s := merge{applied: a, loose: map[string]struct{}{}, added: map[string]struct{}{}}
	s.compare(next.Objects)
	s.drop(next.Objects)
	s.delta.sort()
	return s.delta
}

// merge holds the state of Applied.changes.
type merge struct {
	applied Applied
	delta   Delta
	added   map[string]struct{} // hashes of delta.Add
	loose   map[string]struct{} // hashes that a pointer named and does not any more
}

func (s *merge) compare(next []*luastate.Object) {
	last := s.applied.State.Objects
	for _, o := range next {
		for len(last) > 0 && last[0] != o && last[0].Pointer < o.Pointer {
			s.remove(last[0])
			last = last[1:]
		}
		same := false
		if len(last) > 0 && (last[0] == o || last[0].Pointer == o.Pointer) {
			same = last[0] == o || last[0].Hash == o.Hash && last[0].Keep == o.Keep
			last = last[1:]
		}
		if tooLarge(o) {
			s.delta.TooLarge = append(s.delta.TooLarge, o.Pointer)
		} else if !same && !o.Keep { // otherwise the old body stays
			s.set(o)
		}
	}
	for _, o := range last {
		s.remove(o)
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
	if have, ok := s.applied.Pointers[o.Pointer]; ok { // one that was to be kept may never have been there
		s.delta.Delete = append(s.delta.Delete, o.Pointer)
		s.loose[have] = struct{}{}
	}
}

// drop finds the bodies that no pointer names any more.
func (s *merge) drop(next []*luastate.Object) {
	if len(s.loose) == 0 {
		return
	}
	// A filter by bucket avoids a lookup for each hash of the state, which would take most of the time of a plan.
	var maybe [1 << 10]bool
	for hash := range s.loose {
		maybe[bucket(hash)%len(maybe)] = true
	}
	for _, o := range next {
		hash := o.Hash
		if o.Keep || tooLarge(o) {
			hash = s.applied.Pointers[o.Pointer]
		}
		if maybe[bucket(hash)%len(maybe)] {
			delete(s.loose, hash)
		}
	}
	for hash := range s.loose {
		if _, there := s.applied.Bodies[hash]; there {
			s.delta.Drop = append(s.delta.Drop, hash)
		}
	}
}

// bucket makes a number of the last digits of a hash.
func bucket(hash string) int {
	if n := len(hash); n >= 2 {
		return int(hash[n-2])<<5 + int(hash[n-1])
	}
	return 0
}
