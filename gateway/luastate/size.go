package luastate

import "headgate/gateway/model"

const (
	// linkBytes is what leads from a path to its route, beside the text of the path.
	linkBytes = 16
	// HostRoom is how many bytes the routes of a host may take together: beside them stand its name and the lengths of its prefixes.
	HostRoom = MaxValueBytes - 32<<10
)

// RouteSizes says how many bytes of the host's body each of its routes takes at most, where inlined is Settings.DefaultProfile: one for its
// path, and one for all that is beside it. Of the latter, those that are the same stand there once: next is 0 for all but the first.
func RouteSizes(h *model.Host, inlined model.Profile) (paths, rests []int64) {
	routes := newRouteList(newProfileNames(inlined))
	paths, rests = make([]int64, len(h.Routes)), make([]int64, len(h.Routes))
	var j jsonWriter
	for i, r := range h.Routes {
		before := len(routes.buf)
		routes.add(r)
		j.buf = j.buf[:0]
		j.text(r.Match.Path.Value)
		j.text(r.Match.Path.Under)
		paths[i], rests[i] = int64(len(j.buf)+linkBytes), int64(len(routes.buf)-before)
	}
	return paths, rests
}

// StepsSize is how many bytes the steps of a route take of the host's body.
func StepsSize(steps []model.Step) int {
	if len(steps) == 0 {
		return 0
	}
	var j jsonWriter
	j.object(func() { encodeSteps(&j, steps) })
	return len(j.buf)
}
