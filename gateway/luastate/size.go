package luastate

import (
	"crypto/sha256"

	"headgate/gateway/model"
)

const (
	// linkBytes is what leads from a path to its route, beside the text of the path.
	linkBytes = 16
	// HostRoom is how many bytes the routes of a host may take together: beside them stand its name and the lengths of its prefixes.
	HostRoom = MaxValueBytes - 32<<10
)

// RouteSizes says how many bytes of the host's body each of its routes takes at most, where inlined is Settings.DefaultProfile: one for its
// path, and one for all that is beside it. Of the latter, those that are the same stand there once: next is 0 for all but the first.
func RouteSizes(h *model.Host, inlined model.Profile) (paths, rests []int64) {
	// Only hashes are kept: the routes together may be a thousand times what fits into a host.
	names := newProfileNames(inlined)
	seen := map[[sha256.Size]byte]bool{}
	paths = make([]int64, len(h.Routes))
	rests = make([]int64, len(h.Routes))
	var j jsonWriter
	for i, r := range h.Routes {
		j.buf = j.buf[:0]
		encodeRoute(&j, r, names)
		if hash := sha256.Sum256(j.buf); !seen[hash] {
			rests[i] = int64(len(j.buf) + min(i, len(",")))
			seen[hash] = true
		}
		j.buf = j.buf[:0]
		j.text(r.Match.Path.Value)
		j.text(r.Match.Path.Under)
		paths[i] = int64(len(j.buf) + linkBytes)
	}
	return paths, rests
}

// FiltersSize is an upper bound of what the filters of some routes take of their host's body.
func FiltersSize(routes []*model.Route) int {
	var j *jsonWriter
	sum := 0
	for _, r := range routes {
		if len(r.Filters) == 0 {
			continue
		}
		if j == nil {
			j = &jsonWriter{buf: make([]byte, 0, 512)}
		}
		j.buf = j.buf[:0]
		j.object(func() { encodeFilters(j, r.Filters) })
		sum += len(j.buf)
	}
	return sum
}
