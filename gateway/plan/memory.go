package plan

import "headgate/gateway/luastate"

// MaxStateBytes bounds the dict (1 TiB). A larger estimate must be wrong.
const MaxStateBytes = int64(1) << 40

// needBytes estimates the dict that holds the desired state and, at the same time, the bodies that
// go away with it: the new ones are written before the old ones are dropped. A quarter is added for fragments of
// the slab, and for the old bodies of objects that are kept.
func needBytes(bodies map[string]int, state luastate.State, d Delta) int64 {
	sum := state.DictBytes()
	for _, hash := range d.Drop {
		sum += luastate.BodyBytes(bodies[hash])
	}
	return sum + sum/4
}

// HeldBytes is the size of a new dict for the state that a log holds (the length of each body by its
// hash): least, doubled until it fits.
func HeldBytes(pointers map[string]string, bodies map[string]int, least int64) int64 {
	var need int64
	for pointer := range pointers {
		need += luastate.PointerBytes(pointer)
	}
	for _, length := range bodies {
		need += luastate.BodyBytes(length)
	}
	need += need / 4
	size := max(least, luastate.SlabPageBytes)
	for size < need && size < MaxStateBytes {
		size *= 2
	}
	return size
}

// refusedGrowth bounds the growth after a refused push. A dict this many times larger than the estimate was not refused for its
// size, and doubling it forever would exhaust the host's memory.
const refusedGrowth = 8

// stateBytes returns the size that the dict should have: the current one, doubled until the state fits, and doubled once more if
// the proxy refused a push for lack of memory. It never shrinks.
func stateBytes(a Applied, d Desired, delta Delta) int64 {
	size := max(a.StateBytes, d.StateBytes, luastate.SlabPageBytes)
	need := needBytes(a.Bodies, d.State, delta)
	if a.MemoryRefused && size < refusedGrowth*need && size < MaxStateBytes {
		size *= 2
	}
	for size < need && size < MaxStateBytes {
		size *= 2
	}
	return size
}
