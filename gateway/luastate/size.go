package luastate

import (
	"crypto/sha256"

	"headgate/gateway/model"
)

// The daemon sends the routes of a host to the Lua code in nginx as JSON, and one such value may have at most MaxValueBytes.
// This file estimates in advance how much of that limit the routes will use.

const (
	// pathOverheadBytes is the JSON overhead of one path, such as its route number and punctuation.
	pathOverheadBytes = 16
	// MaxHostRouteBytes limits the total encoded size of a host's routes. It leaves 32 KiB for the hostname and the list of prefix lengths.
	MaxHostRouteBytes = MaxValueBytes - 32<<10
)

// RouteSizes returns upper bounds for the bytes that each route adds to its host's JSON. pathSizes covers the path, and routeSizes
// covers everything else. Equal routes are stored once, so routeSizes is 0 for all but the first of them.
func RouteSizes(h *model.Host, defaultProfile model.Profile) (pathSizes, routeSizes []int64) {
	// An encoded route names its profile: the set of nginx directives, such as buffer sizes, with which the route is proxied.
	names := newProfileNames(defaultProfile)
	// Remember only hashes, because the encoded routes together may be a thousand times larger than a host's limit.
	seen := map[[sha256.Size]byte]bool{}
	pathSizes = make([]int64, len(h.Routes))
	routeSizes = make([]int64, len(h.Routes))
	var j jsonWriter
	for i, r := range h.Routes {
		j.buf = j.buf[:0]
		encodeRoute(&j, r, names)
		if hash := sha256.Sum256(j.buf); !seen[hash] {
			routeSizes[i] = int64(len(j.buf))
			if i > 0 {
				routeSizes[i]++ // the comma that separates this route from the previous one
			}
			seen[hash] = true
		}
		j.buf = j.buf[:0]
		j.text(r.Match.Path.Value)
		j.text(r.Match.Path.Under) // the literal prefix of a regex, which is stored next to the pattern
		pathSizes[i] = int64(len(j.buf) + pathOverheadBytes)
	}
	return pathSizes, routeSizes
}

// FiltersSize returns an upper bound for the bytes that the filters of the routes add to their host's JSON.
func FiltersSize(routes []*model.Route) int {
	var j *jsonWriter
	sum := 0
	for _, r := range routes {
		if len(r.Filters) == 0 {
			continue
		}
		if j == nil { // allocate only if some route has filters
			j = &jsonWriter{buf: make([]byte, 0, 512)}
		}
		j.buf = j.buf[:0]
		j.object(func() { encodeFilters(j, r.Filters) })
		sum += len(j.buf)
	}
	return sum
}
