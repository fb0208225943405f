package gatewayapi

import (
	"maps"
	"slices"

	"headgate/gateway/claim"
	"headgate/gateway/snapshot"
)

// An evaluation reads objects, by kind and key, or one of these derived facts.
const (
	listedSecret    = "listed Secret"  // one that the watch need not be asked for
	grantsIn        = "grants in"      // a namespace, as the name of the key
	foreignIn       = "foreign in"     // likewise: the policies of other products
	policiesOf      = "policies of"    // a Service
	resolutionOf    = "resolution of"  // a DNS name, as the name of the key
	gatewaysOf      = "gateways of"    // a Service: those that route to it
	defaultGateways = "default ones"   // without a key
	regexVerdicts   = "regex verdicts" // without a key
	unreadKinds     = "unread kinds"   // without a key
	foreignObjects  = "foreign ones"   // without a key: all objects that mappings may name
	storedNames     = "stored names"   // without a key: the names that have a certificate in ACME's store
)

// relation maps a key to a set, and holds no empty set.
type relation[K, V comparable] map[K]map[V]struct{}

func (r relation[K, V]) add(key K, member V) {
	if r[key] == nil {
		r[key] = map[V]struct{}{}
	}
	r[key][member] = struct{}{}
}

func (r relation[K, V]) remove(key K, member V) {
	delete(r[key], member)
	if len(r[key]) == 0 {
		delete(r, key)
	}
}

// take removes a set and returns it.
func (r relation[K, V]) take(key K) map[V]struct{} {
	members := r[key]
	delete(r, key)
	return members
}

// dependencies knows which objects must be evaluated again.
type dependencies struct {
	reads   map[claim.Key][]claim.Key
	readers map[string]relation[snapshot.Key, claim.Key] // by the kind that is read
	stale   relation[string, snapshot.Key]               // by kind
	lists   map[string][]snapshot.Key                    // cache of keysRead
}

func newDependencies() dependencies {
	return dependencies{
		reads: map[claim.Key][]claim.Key{}, readers: map[string]relation[snapshot.Key, claim.Key]{},
		stale: relation[string, snapshot.Key]{}, lists: map[string][]snapshot.Key{},
	}
}

func (d *dependencies) record(reader, what claim.Key) {
	if d.readers[what.Kind] == nil {
		d.readers[what.Kind] = relation[snapshot.Key, claim.Key]{}
	}
	if _, known := d.readers[what.Kind][what.Key][reader]; !known {
		d.readers[what.Kind].add(what.Key, reader)
		d.reads[reader] = append(d.reads[reader], what)
		delete(d.lists, what.Kind)
	}
}

func (d *dependencies) forget(reader claim.Key) {
	for _, what := range d.reads[reader] {
		d.readers[what.Kind].remove(what.Key, reader)
		delete(d.lists, what.Kind)
	}
	delete(d.reads, reader)
}

// changed makes all who have read something stale.
func (d *dependencies) changed(kind string, key snapshot.Key) {
	for reader := range d.readers[kind][key] {
		d.stale.add(reader.Kind, reader.Key)
	}
}

// keysRead lists the objects of a kind that were asked for and can exist, sorted.
func (d *dependencies) keysRead(kind string) []snapshot.Key {
	list, known := d.lists[kind]
	if !known {
		list = slices.DeleteFunc(slices.SortedFunc(maps.Keys(d.readers[kind]), snapshot.Key.Compare), impossible)
		d.lists[kind] = list
	}
	return list
}
