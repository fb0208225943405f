package luastate

import (
	"slices"
	"strings"
)

// Object is one entry of the configuration that the daemon pushes to nginx: a key and its JSON value (the body).
type Object struct {
	// Key is "host/<name>", "sni/<name>", "upstream/<id>", "cert/<id>" or "setting/<name>".
	Key string
	// Hash identifies the body. It is the first 128 bits of the body's SHA-256, as 32 hex digits. It is "" if Keep is set.
	Hash string
	// Body is the JSON, or nil if Keep is set. It may hold a private key, so never log it.
	Body []byte
	// Keep tells the proxy to keep its current value for the key, if it has one. Nothing is pushed.
	Keep bool
}

func (o *Object) TooLarge() bool { return len(o.Body) > MaxValueBytes || len(o.Key) > MaxKeyBytes }

func (o *Object) IsSkipped() bool { return o.Keep || o.TooLarge() }

// State is the immutable set of all objects, sorted by their unique keys. The zero value is empty.
// It is stored in chunks, and consecutive States share their unchanged chunks. So changing one of 25,000 objects allocates only 4 KB,
// and does not touch the other objects.
type State struct {
	chunks    []*chunk
	skipped   []*Object
	dictBytes int64 // the memory that all objects need in nginx's shared dict
}

const chunkLength = 256

// chunk holds consecutive objects of a State. It also has a small index of their hashes, so that a search for a hash need not look at every
// object. The index assigns each hash to a bucket by its last three digits.
type chunk struct {
	objects []*Object
	buckets [chunkLength]uint16 // buckets[i] is bucketOf(objects[i].Hash)
	// occupied is a bit set of the buckets that occur in this chunk. With it, a search for a hash can skip most chunks.
	occupied [bucketCount / 8]byte
}

func (c *chunk) markOccupied() {
	for _, bucket := range c.buckets[:len(c.objects)] {
		c.occupied[bucket/8] |= 1 << (bucket % 8)
	}
}

func (c *chunk) isOccupied(bucket uint16) bool { return c.occupied[bucket/8]&(1<<(bucket%8)) != 0 }

// Three hex digits give 4,096 buckets, so two given objects rarely share a bucket.
const (
	bucketBits  = 12
	bucketCount = 1 << bucketBits
)

func bucketOf(hash string) (bucket uint16) {
	lastDigits := hash[max(0, len(hash)-3):]
	for _, digit := range []byte(lastDigits) {
		// Convert the digit without a branch. In ASCII, '0'-'9' are 0x30-0x39, and 'a'-'f' are 0x61-0x66.
		lowBits := digit & 0x0f // 0-9 for a decimal digit, and 1-6 for a letter
		isLetter := digit >> 6
		value := lowBits + 9*isLetter
		bucket = bucket<<4 + uint16(value)
	}
	return bucket % bucketCount
}

// NewState makes a State of objects that are sorted by key.
func NewState(objects ...*Object) State {
	var s State
	for part := range slices.Chunk(objects, chunkLength) {
		current := &chunk{objects: slices.Clone(part)}
		for i, o := range part {
			current.buckets[i] = bucketOf(o.Hash)
			s.dictBytes += o.dictBytes()
			if o.IsSkipped() {
				s.skipped = append(s.skipped, o)
			}
		}
		current.markOccupied()
		s.chunks = append(s.chunks, current)
	}
	return s
}

func (s State) Objects() []*Object {
	return s.unsharedObjects(State{})
}

func (s State) unsharedObjects(other State) []*Object {
	var lists [][]*Object
	for i, current := range s.chunks {
		if i >= len(other.chunks) || other.chunks[i] != current {
			lists = append(lists, current.objects)
		}
	}
	return slices.Concat(lists...)
}

func (s State) Empty() bool { return len(s.chunks) == 0 }

// The returned list must not be changed.
func (s State) Skipped() []*Object { return s.skipped }

// DictBytes returns the memory that the objects need in nginx's shared dict. A body that several keys share counts each time.
func (s State) DictBytes() int64 { return s.dictBytes }

func (s State) Find(key string) *Object {
	if chunkIndex, index, found := s.search(key); found {
		return s.chunks[chunkIndex].objects[index]
	}
	return nil
}

func compareObjectKey(o *Object, key string) int { return strings.Compare(o.Key, key) }

func (s State) search(key string) (chunkIndex, index int, found bool) {
	chunkIndex, _ = slices.BinarySearchFunc(s.chunks, key, func(c *chunk, key string) int {
		return compareObjectKey(c.objects[len(c.objects)-1], key)
	})
	if chunkIndex < len(s.chunks) {
		index, found = slices.BinarySearchFunc(s.chunks[chunkIndex].objects, key, compareObjectKey)
	}
	return chunkIndex, index, found
}

// The first argument of the callback is nil for an addition, and the second is nil for a deletion.
func (s State) EachChange(next State, change func(old, next *Object)) {
	before := s.unsharedObjects(next)
	after := next.unsharedObjects(s)
	// The shared chunks are unchanged, so only these two sorted lists need to be compared. An unchanged object is the same *Object in both
	// lists. The tests before[0] == o and before[0] != o only save string comparisons.
	for _, o := range after {
		for len(before) > 0 && before[0] != o && before[0].Key < o.Key {
			change(before[0], nil)
			before = before[1:]
		}
		var old *Object
		if len(before) > 0 {
			sameKey := before[0] == o || before[0].Key == o.Key
			if sameKey {
				old = before[0]
				before = before[1:]
			}
		}
		if old != o {
			change(old, o)
		}
	}
	for _, old := range before {
		change(old, nil)
	}
}

// RemoveUsedHashes deletes from the set every hash that a pushed object of this state has, leaving only unused hashes.
//
// The proxy stores each body once, under its hash, and several keys may share it. So when a host gets a new body, the old body can only be
// deleted if no other object has it.
func (s State) RemoveUsedHashes(hashes map[string]struct{}) {
	// Only an object in the same bucket as one of the given hashes can have such a hash.
	var isCandidate [bucketCount]bool
	var candidateBuckets []uint16
	for hash := range hashes {
		if bucket := bucketOf(hash); !isCandidate[bucket] {
			isCandidate[bucket] = true
			candidateBuckets = append(candidateBuckets, bucket)
		}
	}
	for _, current := range s.chunks {
		if !slices.ContainsFunc(candidateBuckets, current.isOccupied) {
			continue
		}
		for i, bucket := range current.buckets[:len(current.objects)] {
			if isCandidate[bucket] && !current.objects[i].IsSkipped() {
				delete(hashes, current.objects[i].Hash)
			}
		}
	}
}

// old is nil for an addition, and next is nil for a deletion.
type replacement struct{ old, next *Object }

// ok is false if a replacement adds or removes a key, or involves an object that is not pushed. The caller must then build a new State.
func (s State) replace(list []replacement) (next State, ok bool) {
	if len(list) == 0 {
		return s, true
	}
	shared := s.chunks
	s.chunks = slices.Clone(shared)
	for _, change := range list {
		if change.old == nil || change.next == nil || change.old.Key != change.next.Key {
			return State{}, false
		}
		if change.old.IsSkipped() || change.next.IsSkipped() {
			return State{}, false
		}
		chunkIndex, index, found := s.search(change.old.Key)
		if !found || s.chunks[chunkIndex].objects[index] != change.old {
			return State{}, false
		}
		// Copy a chunk before its first change, because older States share it.
		if old := shared[chunkIndex]; s.chunks[chunkIndex] == old {
			s.chunks[chunkIndex] = &chunk{objects: slices.Clone(old.objects), buckets: old.buckets}
		}
		s.chunks[chunkIndex].objects[index] = change.next
		s.chunks[chunkIndex].buckets[index] = bucketOf(change.next.Hash)
		s.dictBytes += change.next.dictBytes() - change.old.dictBytes()
	}
	for i, current := range s.chunks {
		if current != shared[i] {
			current.markOccupied()
		}
	}
	return s, true
}
