package luastate

import (
	"slices"
	"strings"
)

// Object is one pointer and the body that it points to.
type Object struct {
	// Pointer is "host/<name>", "sni/<name>", "upstream/<id>", "cert/<id>" or "setting/<name>".
	Pointer string
	// Hash names the body: the first 128 bits of its SHA-256 as 32 hex digits; "" with Keep.
	Hash string
	// Body is JSON; nil with Keep. It may hold a private key: never log it.
	Body []byte
	// Keep says that whatever the proxy holds under Pointer stays; where it holds nothing, nothing is pushed.
	Keep bool
}

// TooLarge reports that no record can hold the object.
func (o *Object) TooLarge() bool { return len(o.Body) > MaxValueBytes || len(o.Pointer) > MaxKeyBytes }

// Kept reports that the object is not pushed, so that the proxy keeps what it has under the pointer.
func (o *Object) Kept() bool { return o.Keep || o.TooLarge() }

// State is everything that is pushed, sorted by pointer; a pointer occurs once. The zero value is empty. Neither a State nor
// its Objects are ever changed. The next State shares the runs of objects that stay, so that one changed object among 25,000
// costs 4 KB, and no look at the others.
type State struct {
	runs      []*run
	kept      []*Object
	dictBytes int64
}

// runLength is the number of objects in each run but the last.
const runLength = 256

type run struct {
	objects []*Object
	buckets [runLength]uint16 // of their hashes
	// occupied has a bit for each value in buckets, so that a search for a hash can skip most runs.
	occupied [1 << bucketBits / 8]byte
}

func (r *run) markOccupied() {
	for _, bucket := range r.buckets[:len(r.objects)] {
		r.occupied[bucket/8] |= 1 << (bucket % 8)
	}
}

func (r *run) isOccupied(bucket uint16) bool { return r.occupied[bucket/8]&(1<<(bucket%8)) != 0 }

// bucketBits makes one object in 4,000 share its bucket with another given one.
const bucketBits = 12

// bucketOf makes a number of the last three digits of a hash.
func bucketOf(hash string) (bucket uint16) {
	for _, digit := range []byte(hash[max(0, len(hash)-3):]) {
		bucket = bucket<<4 + uint16(digit&15+digit>>6*9)
	}
	return bucket % (1 << bucketBits)
}

// NewState makes a State of objects that are sorted by pointer.
func NewState(objects ...*Object) State {
	var s State
	for part := range slices.Chunk(objects, runLength) {
		r := &run{objects: slices.Clone(part)}
		for i, o := range part {
			r.buckets[i] = bucketOf(o.Hash)
			s.dictBytes += o.dictBytes()
			if o.Kept() {
				s.kept = append(s.kept, o)
			}
		}
		r.markOccupied()
		s.runs = append(s.runs, r)
	}
	return s
}

// Objects returns all objects, in a new list.
func (s State) Objects() []*Object { return s.without(State{}) }

// without lists the objects of the runs that another state does not share.
func (s State) without(other State) []*Object {
	var lists [][]*Object
	for i, r := range s.runs {
		if i >= len(other.runs) || other.runs[i] != r {
			lists = append(lists, r.objects)
		}
	}
	return slices.Concat(lists...)
}

// Empty reports that there is no object.
func (s State) Empty() bool { return len(s.runs) == 0 }

// Kept returns the objects that are Kept. The list must not be changed.
func (s State) Kept() []*Object { return s.kept }

// DictBytes is what the objects take in a shared dict. A body that several pointers share is counted for each.
func (s State) DictBytes() int64 { return s.dictBytes }

// Find returns the object of a pointer, or nil.
func (s State) Find(pointer string) *Object {
	if r, at, found := s.search(pointer); found {
		return s.runs[r].objects[at]
	}
	return nil
}

func comparePointer(o *Object, pointer string) int { return strings.Compare(o.Pointer, pointer) }

func (s State) search(pointer string) (r, at int, found bool) {
	r, _ = slices.BinarySearchFunc(s.runs, pointer, func(r *run, pointer string) int {
		return comparePointer(r.objects[len(r.objects)-1], pointer)
	})
	if r < len(s.runs) {
		at, found = slices.BinarySearchFunc(s.runs[r].objects, pointer, comparePointer)
	}
	return r, at, found
}

// EachChange calls change for each pointer that has another Object in next. One of the two is nil where its state lacks the pointer.
func (s State) EachChange(next State, change func(old, next *Object)) {
	before := s.without(next)
	after := next.without(s)
	for _, o := range after {
		for len(before) > 0 && before[0] != o && before[0].Pointer < o.Pointer {
			change(before[0], nil)
			before = before[1:]
		}
		var old *Object
		if len(before) > 0 && (before[0] == o || before[0].Pointer == o.Pointer) {
			old = before[0]
			before = before[1:]
		}
		if old != o {
			change(old, o)
		}
	}
	for _, old := range before {
		change(old, nil)
	}
}

// RemoveNamed removes from a set of hashes those that an object has, unless it is Kept.
func (s State) RemoveNamed(hashes map[string]struct{}) {
	var maybe [1 << bucketBits]bool
	var wanted []uint16
	for hash := range hashes {
		if bucket := bucketOf(hash); !maybe[bucket] {
			maybe[bucket] = true
			wanted = append(wanted, bucket)
		}
	}
	for _, r := range s.runs {
		if !slices.ContainsFunc(wanted, r.isOccupied) {
			continue
		}
		for i, bucket := range r.buckets[:len(r.objects)] {
			if maybe[bucket] && !r.objects[i].Kept() {
				delete(hashes, r.objects[i].Hash)
			}
		}
	}
}

// replacement is a new version of an object. One of the two may be nil.
type replacement struct{ old, next *Object }

// replace returns the state with new versions of its objects. It fails if pointers come or go, or an object is Kept.
func (s State) replace(list []replacement) (next State, ok bool) {
	if len(list) == 0 {
		return s, true
	}
	s.runs = slices.Clone(s.runs)
	for _, c := range list {
		if c.old == nil || c.next == nil || c.old.Pointer != c.next.Pointer || c.old.Kept() || c.next.Kept() {
			return State{}, false
		}
		r, at, found := s.search(c.old.Pointer)
		if !found || s.runs[r].objects[at] != c.old {
			return State{}, false
		}
		changed := &run{objects: slices.Clone(s.runs[r].objects), buckets: s.runs[r].buckets}
		changed.objects[at], changed.buckets[at] = c.next, bucketOf(c.next.Hash)
		changed.markOccupied()
		s.runs[r] = changed
		s.dictBytes += c.next.dictBytes() - c.old.dictBytes()
	}
	return s, true
}
