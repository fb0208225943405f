package luastate

import (
	"cmp"
	"slices"

	"headgate/gateway/model"
	"headgate/internal/sorted"
)

// upstreamSection caches the encoded JSON objects of all upstreams, so that only changed upstreams are encoded again.
type upstreamSection struct {
	upstreams sorted.List[*model.Upstream]
	objects   []*Object // sorted by the key under which they are pushed to nginx, "upstream/<ID>"
}

// encode updates the cache to a new list of upstreams, and records the differences in c. The caller keeps a combined list of all objects,
// including hosts and certificates. It can update that list in place with the pairs in c.replaced, unless c.needsRebuild is set.
func (s *upstreamSection) encode(c *changes, upstreams sorted.List[*model.Upstream]) {
	// Changes yields the old and the new version of each upstream that differs. One of them is nil for an addition or a deletion.
	for old, next := range s.upstreams.Changes(upstreams) {
		key := "upstream/" + string(cmp.Or(next, old).ID)
		at, _ := slices.BinarySearchFunc(s.objects, key, compareObjectKey)
		switch {
		case next == nil: // deleted
			s.objects = slices.Delete(s.objects, at, at+1)
			c.needsRebuild = true
		case old == nil: // added
			s.objects = slices.Insert(s.objects, at, newObject(key, encodeUpstream(next)))
			c.needsRebuild = true
		default: // modified
			object := newObject(key, encodeUpstream(next))
			c.replaced = append(c.replaced, replacement{s.objects[at], object})
			s.objects[at] = object
		}
	}
	s.upstreams = upstreams
}
