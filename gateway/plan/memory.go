package plan

import "headgate/gateway/luastate"

// This file chooses the size of the nginx shared dict into which the daemon pushes the routing configuration (the "state"). The dict has
// two entries for each object. The "pointer" maps the object's name, such as "host/shop.test", to a hash. The "body" is the object's JSON,
// stored under that hash. luastate.PointerBytes and luastate.BodyBytes return the memory that these entries take.

// MaxStateBytes limits the nginx shared dict that holds the routing configuration to 1 TiB. A larger estimate must be wrong.
const MaxStateBytes = int64(1) << 40

// estimateDictBytes estimates the dict memory that an update to the given state needs. New bodies are written before the old bodies
// (delta.DeleteBodies) are dropped, so both must fit. A quarter is added for fragmentation, and for old bodies that the proxy keeps.
// bodyLengthsByHash has the length of each body that is in the dict before the update.
func estimateDictBytes(bodyLengthsByHash map[string]int, state luastate.State, delta Delta) int64 {
	sum := state.DictBytes()
	for _, hash := range delta.DeleteBodies {
		sum += luastate.BodyBytes(bodyLengthsByHash[hash])
	}
	return sum + sum/4
}

// DictSizeFor returns the size of a new dict for a saved state: minBytes, doubled until the state fits.
// pointers maps each name to a hash, and bodies maps each hash to the length of its value.
func DictSizeFor(pointers map[string]string, bodies map[string]int, minBytes int64) int64 {
	var need int64
	for pointer := range pointers {
		need += luastate.PointerBytes(pointer)
	}
	for _, length := range bodies {
		need += luastate.BodyBytes(length)
	}
	need += need / 4                              // for fragmentation
	size := max(minBytes, luastate.SlabPageBytes) // at least one page, because doubling 0 would never end
	for size < need && size < MaxStateBytes {
		size *= 2
	}
	return size
}

// maxOversizeFactor limits growth after the proxy has rejected an update for lack of memory. If the dict is already this many times
// larger than the estimate, its size cannot be the cause, and doubling it forever would exhaust the host's memory.
const maxOversizeFactor = 8

// desiredDictBytes returns the size that the dict should have. It starts from the current size, so the dict never shrinks. It doubles that
// size once if the proxy has rejected a push for lack of memory, and then as often as the state needs.
//
// applied is what nginx holds now, desired is what it should hold, and delta is their difference. In applied and desired, StateBytes is the
// size of the dict.
func desiredDictBytes(applied Applied, desired Desired, delta Delta) int64 {
	size := max(applied.StateBytes, desired.StateBytes, luastate.SlabPageBytes)
	need := estimateDictBytes(applied.Bodies, desired.State, delta)
	if applied.DictWasFull && size < maxOversizeFactor*need && size < MaxStateBytes {
		size *= 2
	}
	for size < need && size < MaxStateBytes {
		size *= 2
	}
	return size
}
