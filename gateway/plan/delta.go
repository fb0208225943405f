package plan

import (
	"slices"
	"strconv"
	"strings"

	"headgate/gateway/luastate"
)

// Delta is an update of the configuration in nginx's shared dict. The dict holds bodies, which are JSON values stored under their hash,
// and pointers, which map a name such as "host/shop.example" to a hash. Each list is sorted, so equal updates encode to equal bytes.
type Delta struct {
	// AddBodies lists the bodies that the dict lacks, sorted by hash.
	Add []Body
	// SetPointers lists the pointers to write. Upstreams, certificates and settings come before the hosts and SNI names that reference them.
	Set []Pointer
	// DeletePointers lists the pointers to remove after the new revision is committed. Hosts and SNI names come first.
	Delete []string
	// DeleteBodies lists the hashes of the bodies that no pointer references any more.
	Drop []string
	// TooLarge lists the pointers whose body exceeds luastate.MaxValueBytes. The proxy keeps their old bodies, so they are no change.
	TooLarge []string
}

// Body is an immutable object under its hash.
type Body struct {
	Hash string
	Data []byte
}

// Pointer names a body.
type Pointer struct {
	Name, Hash string
}

// Empty reports that there is nothing to change.
func (d Delta) Empty() bool {
	return len(d.Add) == 0 && len(d.Set) == 0 && len(d.Delete) == 0 && len(d.Drop) == 0
}

// Changes computes the delta that brings a dict to the given state. pointers and bodies describe the dict's current content:
// the hash of each pointer, and the length of each body by hash.
//
// An object that has Keep set, or is too large, leaves its pointer unchanged. If that pointer does not exist, nothing is pushed.
func Changes(pointers map[string]string, bodies map[string]int, state luastate.State) Delta {
	var d Delta
	objects := state.Objects()
	usedHashes := make(map[string]struct{}, len(objects)) // hashes that stay
	remainingPointers := 0                                // pointers that stay
	for _, o := range objects {
		currentHash, ok := pointers[o.Pointer]
		if ok {
			remainingPointers++
		}
		hash := o.Hash
		keep := o.Keep
		if o.TooLarge() {
			d.TooLarge = append(d.TooLarge, o.Pointer)
			keep = true
		}
		if keep {
			hash = currentHash
		}
		if hash == "" { // the pointer should stay unchanged, but does not exist
			continue
		}
		// Add each missing body once, even if several pointers share it.
		if _, duplicate := usedHashes[hash]; !duplicate {
			usedHashes[hash] = struct{}{}
			if _, stored := bodies[hash]; !stored && !keep {
				d.Add = append(d.Add, Body{Hash: hash, Data: o.Body})
			}
		}
		if currentHash != hash {
			d.Set = append(d.Set, Pointer{Name: o.Pointer, Hash: hash})
		}
	}
	// Search for obsolete pointers only if the count shows that there are any.
	if remainingPointers < len(pointers) {
		d.Delete = obsoletePointers(pointers, objects)
	}
	for hash := range bodies {
		if _, ok := usedHashes[hash]; !ok {
			d.Drop = append(d.Drop, hash)
		}
	}
	d.sort()
	return d
}

func (d *Delta) sort() {
	slices.SortFunc(d.Add, func(a, b Body) int { return strings.Compare(a.Hash, b.Hash) })
	slices.SortFunc(d.Set, func(a, b Pointer) int { return comparePointers(a.Name, b.Name) })
	slices.SortFunc(d.Delete, func(a, b string) int { return comparePointers(b, a) })
	slices.Sort(d.Drop)
}

func obsoletePointers(pointers map[string]string, objects []*luastate.Object) []string {
	want := make(map[string]struct{}, len(objects))
	for _, o := range objects {
		want[o.Pointer] = struct{}{}
	}
	var names []string
	for name := range pointers {
		if _, ok := want[name]; !ok {
			names = append(names, name)
		}
	}
	return names
}

// comparePointers sorts referenced objects before the objects that reference them, and then by name.
func comparePointers(a, b string) int {
	if ra, rb := rank(a), rank(b); ra != rb {
		return ra - rb
	}
	return strings.Compare(a, b)
}

func rank(pointer string) int {
	if luastate.HasReferences(pointer) {
		return 1
	}
	return 0
}

// Records converts the delta into the operations that are sent to nginx. It adds the new entries, then commits the revision number,
// and only then deletes the old entries.
func (d Delta) Records(revision uint64) []luastate.Record {
	rs := make([]luastate.Record, 0, len(d.Add)+len(d.Set)+len(d.Delete)+len(d.Drop)+1)
	for _, b := range d.Add {
		rs = append(rs, luastate.Record{Op: luastate.OpBody, Key: b.Hash, Value: b.Data})
	}
	for _, p := range d.Set {
		rs = append(rs, luastate.Record{Op: luastate.OpPointer, Key: p.Name, Value: []byte(p.Hash)})
	}
	rs = append(rs, luastate.Record{Op: luastate.OpRevision, Value: strconv.AppendUint(nil, revision, 10)})
	for _, name := range d.Delete {
		rs = append(rs, luastate.Record{Op: luastate.OpDeletePointer, Key: name})
	}
	for _, hash := range d.Drop {
		rs = append(rs, luastate.Record{Op: luastate.OpDeleteBody, Key: hash})
	}
	return rs
}

// Apply updates the daemon's view of the dict in place. Call it after the proxy has acknowledged the delta.
func (d Delta) Apply(pointers map[string]string, bodies map[string]int) {
	for _, b := range d.Add {
		bodies[b.Hash] = len(b.Data)
	}
	for _, p := range d.Set {
		pointers[p.Name] = p.Hash
	}
	for _, name := range d.Delete {
		delete(pointers, name)
	}
	for _, hash := range d.Drop {
		delete(bodies, hash)
	}
}
